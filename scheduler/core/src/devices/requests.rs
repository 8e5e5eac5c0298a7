//! What a pod's unallocated claims ask for, with their classes looked up.

use std::{
    cell::{OnceCell, RefCell},
    collections::BTreeMap,
    rc::Rc,
    sync::Arc,
};

use k8s_openapi::api::resource::v1::{
    Device, DeviceClass, DeviceRequest, DeviceSelector, DeviceToleration, ResourceClaim,
};
use serde_json::Value;

use super::{DeviceInventory, capacity::CapacityRequests, extended::OwnRequest, pools::PoolDevice};

/// Devices in one claim's allocation, as the API allows.
pub(super) const DEVICES_PER_CLAIM_MAX: usize = 32;
/// Devices that are allocated for one pod. It bounds the depth of the search.
pub(super) const DEVICES_PER_POD_MAX: usize = 256;

/// Why claims get no devices.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum AllocationError {
    #[error("request {request}: device class {class} does not exist")]
    MissingClass { request: String, class: String },
    #[error("cannot allocate all claims")]
    NoDevices,
    /// As `NoDevices`, where the devices of an invalid pool might have helped.
    #[error("invalid resource pools were encountered")]
    InvalidPools,
    #[error("timed out trying to allocate devices")]
    SearchTooLong,
    /// Stops the pod's scheduling on every node, so that a mistake in a claim does not go unnoticed.
    #[error("{0}")]
    Invalid(String),
}

impl From<AllocationError> for crate::reason::Reason {
    fn from(error: AllocationError) -> Self {
        match error {
            AllocationError::Invalid(what) => Self::DeviceError(what),
            AllocationError::SearchTooLong => Self::SearchTooLong,
            other => Self::Devices(other.to_string()),
        }
    }
}

/// One entry of a claim's `spec.devices.requests`.
pub(super) struct Request<'a> {
    pub(super) claim: Arc<ResourceClaim>,
    pub(super) name: String,
    /// For a request of the scheduler's own claim, its extended resource.
    pub(super) resource: Option<String>,
    /// Its `exactly`, or its `firstAvailable` in the order of preference.
    pub(super) alternatives: Vec<Alternative<'a>>,
}

pub(super) struct Alternative<'a> {
    /// `REQUEST` or `REQUEST/SUBREQUEST`.
    pub(super) name: String,
    pub(super) class: &'a DeviceClass,
    /// `None` asks for all devices that match.
    pub(super) count: Option<usize>,
    pub(super) admin_access: bool,
    pub(super) tolerations: &'a [DeviceToleration],
    pub(super) capacity: Option<&'a CapacityRequests>,
    /// The class's, then its own.
    pub(super) selectors: Vec<Rc<Selector<'a>>>,
}

/// A CEL expression, compiled when it first meets a device.
pub(super) struct Selector<'a> {
    expression: &'a str,
    compiled: OnceCell<Result<xebec_cel::DeviceSelector, xebec_cel::CompileError>>,
    /// By the device's address. A pool that many nodes reach is evaluated once in an attempt.
    results: RefCell<BTreeMap<*const Device, bool>>,
}

impl Request<'_> {
    pub(super) fn is_of(&self, claim: &ResourceClaim) -> bool {
        std::ptr::eq(&*self.claim, claim)
    }

    /// Whether a constraint or a configuration with this list of `requests` applies to an alternative.
    pub(super) fn is_listed(&self, alternative: &Alternative<'_>, listed: Option<&Vec<String>>) -> bool {
        listed.is_none_or(|names| {
            names.is_empty() || names.iter().any(|name| *name == self.name || *name == alternative.name)
        })
    }

    pub(super) fn invalid(&self, problem: &str) -> AllocationError {
        let namespace = self.claim.metadata.namespace.as_deref().unwrap_or_default();
        let name = self.claim.metadata.name.as_deref().unwrap_or_default();
        AllocationError::Invalid(format!("claim {namespace}/{name}, request {}: {problem}", self.name))
    }

    /// Whether a selector matches a device, and the CEL cost of finding out. `json` caches the device's.
    pub(super) fn evaluate(
        &self,
        selector: &Selector<'_>,
        device: PoolDevice<'_>,
        json: &OnceCell<Value>,
    ) -> (Result<bool, AllocationError>, u64) {
        let address = std::ptr::from_ref(device.device);
        if let Some(matches) = selector.results.borrow().get(&address) {
            return (Ok(*matches), 1);
        }

        let json = json.get_or_init(|| serde_json::json!(device.device));
        let compile_cost = if selector.compiled.get().is_none() { selector.expression.len() as u64 } else { 0 };
        match selector.compiled.get_or_init(|| xebec_cel::DeviceSelector::compile(selector.expression)) {
            Ok(compiled) => {
                let (matches, cost) = compiled.matches_with_cost(&device.slice.driver, json);
                if let Ok(matches) = matches {
                    selector.results.borrow_mut().insert(address, matches);
                }
                (matches.map_err(|error| self.invalid(&format!("CEL runtime error: {error}"))), compile_cost + cost)
            }
            Err(error) => (Err(self.invalid(&format!("CEL compile error: {error}"))), compile_cost),
        }
    }

    fn devices_min(&self) -> usize {
        self.alternatives.iter().map(|alternative| alternative.count.unwrap_or(1)).min().unwrap_or(1)
    }
}

/// Looks up the classes of one pod's requests.
pub(super) struct Resolver<'a> {
    inventory: &'a DeviceInventory,
    /// By expression, so that a class's selector is compiled once.
    selectors: BTreeMap<&'a str, Rc<Selector<'a>>>,
}

impl<'a> Resolver<'a> {
    pub(super) fn new(inventory: &'a DeviceInventory) -> Self {
        Self { inventory, selectors: BTreeMap::new() }
    }

    /// The requests of these claims, in order.
    pub(super) fn requests(
        &mut self,
        claims: impl Iterator<Item = &'a Arc<ResourceClaim>>,
    ) -> Result<Vec<Request<'a>>, AllocationError> {
        let mut requests = Vec::new();
        let mut of_pod = 0_usize;

        for claim in claims {
            let mut of_claim = 0_usize;
            for entry in claim.spec.devices.iter().flat_map(|devices| devices.requests.iter().flatten()) {
                let alternatives = self.alternatives(entry)?;
                let request =
                    Request { claim: Arc::clone(claim), name: entry.name.clone(), resource: None, alternatives };
                of_claim = of_claim.saturating_add(request.devices_min());
                of_pod = of_pod.saturating_add(request.devices_min());
                if of_claim > DEVICES_PER_CLAIM_MAX || of_pod > DEVICES_PER_POD_MAX {
                    let limits = format!(
                        "the limit is {DEVICES_PER_CLAIM_MAX} devices for a claim and {DEVICES_PER_POD_MAX} for a pod"
                    );
                    return Err(request.invalid(&limits));
                }
                requests.push(request);
            }
        }
        Ok(requests)
    }

    /// A request of the scheduler's own claim. Too large a count is no error: a device plugin may have as many.
    pub(super) fn own_request(
        &mut self,
        claim: &Arc<ResourceClaim>,
        own: &OwnRequest,
    ) -> Result<Request<'a>, AllocationError> {
        let only = self.alternative(own.name.clone(), &own.class, None, count(None, Some(own.count))?)?;
        let resource = Some(own.resource.clone());
        Ok(Request { claim: Arc::clone(claim), name: own.name.clone(), resource, alternatives: vec![only] })
    }

    fn alternatives(&mut self, entry: &'a DeviceRequest) -> Result<Vec<Alternative<'a>>, AllocationError> {
        if let Some(exact) = &entry.exactly {
            let count = count(exact.allocation_mode.as_deref(), exact.count)?;
            return Ok(vec![Alternative {
                admin_access: exact.admin_access == Some(true),
                tolerations: exact.tolerations.as_deref().unwrap_or_default(),
                capacity: exact.capacity.as_ref().and_then(|capacity| capacity.requests.as_ref()),
                ..self.alternative(entry.name.clone(), &exact.device_class_name, exact.selectors.as_ref(), count)?
            }]);
        }

        let mut alternatives = Vec::new();
        for option in entry.first_available.iter().flatten() {
            let name = format!("{}/{}", entry.name, option.name);
            let count = count(option.allocation_mode.as_deref(), option.count)?;
            alternatives.push(Alternative {
                tolerations: option.tolerations.as_deref().unwrap_or_default(),
                capacity: option.capacity.as_ref().and_then(|capacity| capacity.requests.as_ref()),
                ..self.alternative(name, &option.device_class_name, option.selectors.as_ref(), count)?
            });
        }
        Ok(alternatives)
    }

    fn alternative(
        &mut self,
        name: String,
        class: &str,
        own_selectors: Option<&'a Vec<DeviceSelector>>,
        count: Option<usize>,
    ) -> Result<Alternative<'a>, AllocationError> {
        let Some(class) = self.inventory.classes.get(class) else {
            return Err(AllocationError::MissingClass { request: name, class: class.to_owned() });
        };

        let mut selectors = Vec::new();
        for selector in class.spec.selectors.iter().chain(own_selectors).flatten() {
            // A selector of a type that is unknown here fails to compile, and so selects nothing.
            let expression = selector.cel.as_ref().map_or("", |cel| &cel.expression);
            let shared = self.selectors.entry(expression).or_insert_with(|| {
                Rc::new(Selector { expression, compiled: OnceCell::new(), results: RefCell::default() })
            });
            selectors.push(Rc::clone(shared));
        }
        Ok(Alternative { name, class, count, admin_access: false, tolerations: &[], capacity: None, selectors })
    }
}

fn count(mode: Option<&str>, count: Option<i64>) -> Result<Option<usize>, AllocationError> {
    match mode {
        None | Some("ExactCount") => Ok(Some(usize::try_from(count.unwrap_or(1).max(1)).unwrap_or(usize::MAX))),
        Some("All") => Ok(None),
        Some(other) => Err(AllocationError::Invalid(format!("unsupported allocationMode {other:?}"))),
    }
}
