//! Functions that the crate `kube-cel` implements: URLs, IP addresses, CIDRs, semantic versions, math and base64.
//!
//! They take scalars, and their time and result are linear in their arguments, so they can be charged beforehand.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::{Arc, LazyLock};

use kube_cel::KubeCelExt as _;
use kube_cel::cel::common::ast::{CallExpr, Expr};
use kube_cel::cel::objects::Key as ForeignKey;
use kube_cel::cel::{Context, ExecutionError, IdedExpr, Value as ForeignValue};

use crate::budget::UNIT;
use crate::compare::length;
use crate::error::excerpt;
use crate::value::{Key, Outcome};
use crate::{Budget, Error, Value};

pub(super) const DECLARATIONS: &str = "
    url(string) kubernetes.URL
    isURL isIP isIPv4 isIPv6 ip.isCanonical isCIDR isCIDRv4 isCIDRv6 isSemver(string) bool
    getScheme getHost getHostname getPort getEscapedPath(kubernetes.URL) string
    getQuery(kubernetes.URL) map<string,list<string>>
    ip(string) net.IP
    ip(net.CIDR) net.IP
    family(net.IP) int
    isUnspecified isLoopback isLinkLocalMulticast isLinkLocalUnicast isGlobalUnicast(net.IP) bool
    cidr(string) net.CIDR
    containsIP(net.CIDR, net.IP) bool
    containsCIDR(net.CIDR, net.CIDR) bool
    containsIP containsCIDR(net.CIDR, string) bool
    masked(net.CIDR) net.CIDR
    prefixLength(net.CIDR) int
    string(net.IP) string
    string(net.CIDR) string
    semver(string) kubernetes.Semver
    semver(string, bool) kubernetes.Semver
    isSemver(string, bool) bool
    major minor patch(kubernetes.Semver) int
    isGreaterThan isLessThan(kubernetes.Semver, kubernetes.Semver) bool
    compareTo(kubernetes.Semver, kubernetes.Semver) int
    math.ceil math.floor math.round math.trunc math.sqrt(double) double
    math.isInf math.isNaN math.isFinite(double) bool
    math.abs math.sign(number) dyn
    math.bitAnd math.bitOr math.bitXor math.bitShiftLeft math.bitShiftRight(int, int) int
    math.bitNot(int) int
    math.greatest math.least(number...) dyn
    math.greatest math.least(list<number>) dyn
    base64.encode(bytes) string
    base64.decode(string) bytes
";

const TYPES: [&str; 4] = ["kubernetes.URL", "net.IP", "net.CIDR", "kubernetes.Semver"];
/// Ticks for passing one argument or list item to the crate.
const ARGUMENT_TICKS: usize = 3 * UNIT;
/// Ticks for each byte of the arguments: percent-encoding triples a URL.
const BYTE_TICKS: usize = 3;
/// Ticks for each byte of a URL whose query is split: two bytes can make a string and a map entry.
const QUERY_BYTE_TICKS: usize = 5 * UNIT;

static FUNCTIONS: LazyLock<Context<'static>> = LazyLock::new(|| Context::default().with_all());

/// A value of one of the crate's own types.
#[derive(Debug)]
pub struct Foreign {
    pub(crate) type_name: &'static str,
    value: ForeignValue,
    /// The length of the text that it was parsed from.
    bytes: usize,
}

impl Foreign {
    pub(crate) fn equals(&self, other: &Self, budget: &Budget) -> Result<bool, Error> {
        budget.charge(self.bytes.min(other.bytes))?;
        Ok(self.value == other.value)
    }
}

pub(super) fn call<'a>(name: &str, args: &[Value<'a>], budget: &Budget) -> Outcome<'a> {
    let size = |arg: &Value<'_>| if let Value::Foreign(foreign) = arg { foreign.bytes } else { length(arg) };
    let bytes: usize = args.iter().map(size).sum();
    budget.charge(bytes * if name == "getQuery" { QUERY_BYTE_TICKS } else { BYTE_TICKS })?;

    let mut scope = FUNCTIONS.new_inner_scope();
    let mut names = Vec::new();
    for (index, arg) in args.iter().enumerate() {
        let variable = format!("arg{index}");
        scope.add_variable_from_value(variable.as_str(), export(arg, budget)?);
        names.push(IdedExpr { id: 0, expr: Expr::Ident(variable) });
    }

    // The crate's functions take a receiver where the first argument is one of its types; `semver` and `isSemver`
    // read the first argument as a receiver too.
    let has_receiver = matches!(args.first(), Some(Value::Foreign(_))) || name.ends_with("emver");
    let target = has_receiver.then(|| Box::new(names.remove(0)));
    let call = IdedExpr { id: 0, expr: Expr::Call(CallExpr { func_name: name.to_owned(), target, args: names }) };
    match scope.resolve(&call) {
        Ok(result) => import(&result, bytes, budget),
        Err(ExecutionError::FunctionError { message, .. }) => Err(Error::new(excerpt(&message))),
        Err(_) => Err(Error::NoSuchOverload),
    }
}

fn export(value: &Value<'_>, budget: &Budget) -> Result<ForeignValue, Error> {
    budget.charge(ARGUMENT_TICKS)?;
    Ok(match value {
        Value::Bool(flag) => ForeignValue::Bool(*flag),
        Value::Int(number) => ForeignValue::Int(*number),
        Value::Uint(number) => ForeignValue::UInt(*number),
        Value::Double(number) => ForeignValue::Float(*number),
        Value::String(text) => ForeignValue::from(&**text),
        Value::Bytes(bytes) => ForeignValue::Bytes(Arc::new(bytes.to_vec())),
        Value::Foreign(foreign) => foreign.value.clone(),
        Value::List(list) => {
            let number = |item: Outcome<'_>| match item? {
                item @ (Value::Int(_) | Value::Uint(_) | Value::Double(_)) => export(&item, budget),
                _ => Err(Error::NoSuchOverload),
            };
            ForeignValue::List(Arc::new(list.iter(budget).map(number).collect::<Result<_, _>>()?))
        }
        _ => return Err(Error::NoSuchOverload),
    })
}

fn import<'a>(value: &ForeignValue, bytes: usize, budget: &Budget) -> Outcome<'a> {
    match value {
        ForeignValue::Bool(flag) => Ok(Value::Bool(*flag)),
        ForeignValue::Int(number) => Ok(Value::Int(*number)),
        ForeignValue::UInt(number) => Ok(Value::Uint(*number)),
        ForeignValue::Float(number) => Ok(Value::Double(*number)),
        ForeignValue::String(text) => Value::string(text, budget),
        ForeignValue::Bytes(content) => Ok(Value::Bytes(content.as_slice().into())),
        ForeignValue::List(items) => Value::list(items.iter().map(|item| import(item, bytes, budget)), budget),
        ForeignValue::Map(map) => {
            let mut entries = BTreeMap::new();
            for (key, value) in map.map.iter() {
                let ForeignKey::String(key) = key else { return Err(Error::NoSuchOverload) };
                Key::insert(&mut entries, &Value::string(key, budget)?, import(value, bytes, budget)?, budget)?;
            }
            Value::map(entries, budget)
        }
        ForeignValue::Opaque(opaque) => {
            let type_name = TYPES.into_iter().find(|name| *name == opaque.runtime_type_name());
            let type_name = type_name.ok_or(Error::NoSuchOverload)?;
            Ok(Value::Foreign(Rc::new(Foreign { type_name, value: value.clone(), bytes })))
        }
        _ => Err(Error::NoSuchOverload),
    }
}
