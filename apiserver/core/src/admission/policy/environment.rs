//! The variables that admission expressions see, and their types (apiserver `pkg/admission/plugin/cel/compile.go`).

use std::sync::LazyLock;

use xebec_api::schema::{self, Container, Element, Scalar, built_in_schema};

use crate::cel::{Environment, Type};

static BASE: LazyLock<Environment> = LazyLock::new(|| {
    let namespace = built_in_schema().by_name("core.v1.Namespace").map_or(Type::Dyn, built_in_type);
    Environment::default().variable("request", request_type()).variable("namespaceObject", namespace)
});

/// The environment without `authorizer` and `variables`. `params` is `None` if there is no `paramKind`.
pub(super) fn environment(object: &Type, params: Option<&Type>) -> Environment {
    let environment = BASE.clone().variable("object", object.clone()).variable("oldObject", object.clone());
    params.into_iter().fold(environment, |environment, params| environment.variable("params", params.clone()))
}

pub(super) fn with_authorizer(environment: Environment) -> Environment {
    environment.variable("authorizer", Type::AUTHORIZER)
}

fn request_type() -> Type {
    let strings = |name: &str, fields: [&str; 3]| Type::object(name, fields.map(|field| (field, Type::String)));
    let kind = strings("kubernetes.GroupVersionKind", ["group", "version", "kind"]);
    let resource = strings("kubernetes.GroupVersionResource", ["group", "version", "resource"]);
    let user = [
        ("username", Type::String),
        ("uid", Type::String),
        ("groups", Type::list(Type::String)),
        ("extra", Type::map(Type::String, Type::list(Type::String))),
    ];

    let fields = [
        ("kind", kind.clone()),
        ("resource", resource.clone()),
        ("requestKind", kind),
        ("requestResource", resource),
        ("userInfo", Type::object("kubernetes.UserInfo", user)),
        ("dryRun", Type::Bool),
        ("options", Type::Dyn),
    ];
    let texts = ["subResource", "requestSubResource", "name", "namespace", "operation"];
    Type::object("kubernetes.AdmissionRequest", fields.into_iter().chain(texts.map(|field| (field, Type::String))))
}

/// The type of a built-in object, as its JSON has it.
pub(super) fn built_in_type(of: &'static schema::Type) -> Type {
    struct_type(of, &mut Vec::new())
}

/// `enclosing` names the structs around this one; a struct within itself is `dyn`.
fn struct_type(of: &'static schema::Type, enclosing: &mut Vec<&'static str>) -> Type {
    if of.special.is_some() || enclosing.contains(&of.name) {
        return Type::Dyn;
    }

    enclosing.push(of.name);
    let fields = of.json_fields().into_iter().map(|field| {
        let element = match field.element {
            Element::Type(id) => struct_type(built_in_schema().get(id), enclosing),
            Element::Scalar(Scalar::String) => Type::String,
            Element::Scalar(Scalar::Bool) => Type::Bool,
            Element::Scalar(Scalar::Int32 | Scalar::Int64 | Scalar::Uint32 | Scalar::Uint64) => Type::Int,
            Element::Scalar(Scalar::Double | Scalar::Bytes | Scalar::Any) => Type::Dyn,
        };
        let declared = match field.container {
            Container::One | Container::Pointer => element,
            Container::List => Type::list(element),
            Container::Map => Type::map(Type::String, element),
        };
        (field.name, declared)
    });

    let object = Type::object(of.name, fields);
    enclosing.pop();
    object
}
