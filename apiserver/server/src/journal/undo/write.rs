//! One step's part of a transaction. It passes no admission and calls no webhook, since either may be what is being undone.
//!
//! A version that the store has held is written as it was. One that is made by reverting edits is validated as an update.

use super::Undo;
use super::planning::Case;
use crate::registry::ServedResource;
use crate::services::{Allocations, give_up_taken};
use crate::store::{Compare, Txn};
use bytes::Bytes;
use serde_json::Value;
use std::sync::Arc;
use xebec_api::{Status, codec, meta};
use xebec_apiserver_core::registry::write::WriteRules;
use xebec_apiserver_core::request::Verb;
use xebec_apiserver_core::service::{held_ports, wants_health_check, wants_node_ports};
use xebec_journal_core::ObjectRef;
use xebec_journal_core::documents::{LossReason, StepAction};
use xebec_journal_core::undo::{Effect, History, Plan, PlannedStep, Role, bind_again, rename_owners};

/// Why a step is not written.
pub(super) enum StepError {
    /// It never will be. The others go on.
    Rejected(String),
    /// The request fails, and can be sent again.
    Unavailable(Status),
}

impl From<Status> for StepError {
    fn from(status: Status) -> Self {
        if matches!(status.code, 429 | 503 | 504) { Self::Unavailable(status) } else { Self::Rejected(status.message) }
    }
}

/// What a step adds to a transaction.
#[derive(Default)]
pub(super) struct Part {
    pub(super) txn: Txn,
    pub(super) losses: Vec<LossReason>,
    /// Why an object returns with its edits.
    pub(super) unreverted: Option<String>,
    /// Whether `allocations` may have the turn at the node ports.
    pub(super) holds_node_ports: bool,
    allocations: Allocations,
}

/// The CRD that was read last, for the steps of one transaction.
#[derive(Default)]
pub(super) struct Definitions(Option<Value>);

impl Case {
    /// Whether its write may need the turn at the node ports.
    pub(super) fn touches_node_ports(&self) -> bool {
        let written = self.decision.write.iter().flat_map(|write| write.edited.iter().chain([&write.base]));
        let has_ports = |it: &Value| wants_node_ports(it) || wants_health_check(it) || !held_ports(it).is_empty();
        self.history.object.is("", "services") && written.chain(&self.live).any(has_ports)
    }
}

/// The nonce tells this write from the one that first stored the same object, and from another server's for the same undo.
fn put(txn: &mut Txn, key: &str, mod_revision: i64, encoded: &[u8]) {
    txn.checks.push(Compare::Unchanged { key: key.to_owned(), mod_revision });
    txn.puts.push((key.to_owned(), codec::append_write_nonce(encoded, rand::random()).into()));
}

fn version_of(object: &Value) -> &str {
    meta::api_version(object).rsplit('/').next().unwrap_or_default()
}

impl Undo<'_> {
    pub(super) fn definition_key(&self, object: &ObjectRef) -> String {
        let objects = &self.pipeline.objects;
        objects.key(objects.definitions(), "", &object.qualified_resource())
    }

    /// `None` if the step is no longer what its object needs.
    pub(super) async fn prepare(
        &self,
        step: &PlannedStep,
        case: Case,
        plan: &Plan,
        definitions: &mut Definitions,
    ) -> Result<Option<Part>, StepError> {
        let mut part = Part { holds_node_ports: case.touches_node_ports(), ..Part::default() };
        let Case { history, live, revision, decision } = case;
        let Some(write) = decision.write.filter(|write| write.action == step.action && write.replaces.is_none()) else {
            return Ok(None);
        };

        let mut value = write.base;
        if let Some(edited) = write.edited {
            match self.validated(&history, edited, &value).await {
                Ok(valid) => value = valid,
                Err(StepError::Rejected(message)) if step.action != StepAction::Revert => {
                    part.unreverted = Some(message)
                }
                Err(error) => return Err(error),
            }
        }
        rename_owners(&mut value, &plan.new_uids);
        meta::set_resource_version(&mut value, 0);

        let object = &step.object;
        let encoded = match self.built_in(&step.key) {
            Some(served) => {
                if object.is("", "services") && !self.allocate(served, &mut value, live.as_ref(), &mut part).await? {
                    return Ok(None);
                }
                served.encode(&value)?
            }
            None => {
                if step.action == StepAction::Restore {
                    self.fit_to_definition(object, &mut value, definitions).await?;
                }
                Bytes::from(value.to_string())
            }
        };

        put(&mut part.txn, &step.key, revision, &encoded);
        part.allocations.join(&mut part.txn)?;
        if step.action == StepAction::Restore {
            self.require_containers(&history, &mut part.txn)?;
        }
        if step.action != StepAction::Revert && object.is("", "persistentvolumeclaims") {
            self.hold_volume(&value, plan, &mut part.txn).await?;
        }
        Ok(Some(part))
    }

    /// `new` as an update of `old` would store it.
    async fn validated(&self, history: &History, mut new: Value, old: &Value) -> Result<Value, StepError> {
        let objects = &self.pipeline.objects;
        let served = match self.built_in(&history.key) {
            Some(served) => Arc::clone(served),
            None => self.custom_resource(history, old).await?,
        };

        let rules = WriteRules::new(&served.descriptor, objects.registry.features());
        rules.default(&mut new);
        match rules.before_update(&mut new, old, "") {
            Ok(()) => Ok(new),
            // A message may quote the value.
            Err(status) if history.object.is("", "secrets") => {
                let causes = status.details.into_iter().flat_map(|details| details.causes);
                let fields: Vec<String> = causes.map(|cause| cause.field).collect();
                Err(StepError::Rejected(format!(
                    "these fields would be invalid, or are immutable: {}",
                    fields.join(", ")
                )))
            }
            Err(status) => Err(status.into()),
        }
    }

    /// The resource of a custom object, in the version in which it is stored.
    async fn custom_resource(&self, history: &History, stored: &Value) -> Result<Arc<ServedResource>, StepError> {
        let version = version_of(stored);
        let registry = self.pipeline.objects.current_crd_registry().await;
        let Some(served) = registry.version(&history.object.qualified_resource(), version).cloned() else {
            return Err(StepError::Rejected(format!("its CRD has no version {version}")));
        };

        // Without a webhook, all versions have the same fields.
        let edits = history.changes.iter().filter(|it| it.effect == Effect::Edited && it.role != Role::Other);
        let mut versions = edits.flat_map(|it| [&it.before, &it.after]).filter(|it| !it.is_null()).map(version_of);
        if served.conversion_webhook().is_some()
            && let Some(other) = versions.find(|other| *other != version)
        {
            return Err(StepError::Rejected(format!(
                "it was edited in the version {other}, and is stored in {version}"
            )));
        }
        Ok(served)
    }

    /// An object must be stored in one of its CRD's `storedVersions`, or a later change of the CRD makes it unreadable.
    async fn fit_to_definition(
        &self,
        object: &ObjectRef,
        value: &mut Value,
        Definitions(last): &mut Definitions,
    ) -> Result<(), StepError> {
        let objects = &self.pipeline.objects;
        let name = object.qualified_resource();
        if last.as_ref().is_none_or(|last| meta::name(last) != name) {
            *last = objects.get(objects.definitions(), "", &name).await?.map(|stored| stored.object);
        }
        // Without a CRD, the transaction fails.
        let Some(definition) = last.as_ref() else { return Ok(()) };

        if (definition["spec"]["scope"] == "Namespaced") == object.namespace.is_empty() {
            return Err(StepError::Rejected("its CRD has another scope now".to_owned()));
        }
        let version = version_of(value);
        if meta::list_at(definition, &["status", "storedVersions"]).iter().any(|stored| stored == version) {
            return Ok(());
        }
        if definition["spec"]["conversion"]["strategy"] == "Webhook" {
            return Err(StepError::Rejected(format!("its CRD no longer stores the version {version}")));
        }

        let storage =
            meta::list_at(definition, &["spec", "versions"]).iter().find(|version| version["storage"] == true);
        let storage = storage.map_or("", |version| meta::str_at(version, &["name"]));
        value["apiVersion"] = format!("{}/{storage}", object.group).into();
        Ok(())
    }

    /// Claims a Service's addresses and ports. `false`: another Service has just taken a port.
    async fn allocate(
        &self,
        served: &Arc<ServedResource>,
        service: &mut Value,
        live: Option<&Value>,
        part: &mut Part,
    ) -> Result<bool, Status> {
        let allocator = &self.pipeline.allocator;
        part.losses = give_up_taken(allocator, &self.pipeline.objects, service, live).await?;

        let request = self.pipeline.own_request(served, Verb::Update, meta::namespace(service), meta::name(service));
        let chosen = match live {
            Some(live) => Allocations::for_update(allocator, &request, service, live).await,
            None => Allocations::for_create(allocator, &request, service).await,
        };
        part.allocations = chosen?;
        part.allocations.claim_ports(allocator, &request, service).await
    }

    /// A Namespace and a CRD outlive their objects.
    fn require_containers(&self, history: &History, txn: &mut Txn) -> Result<(), Status> {
        let objects = &self.pipeline.objects;
        let object = &history.object;
        if !object.namespace.is_empty() {
            txn.checks
                .push(Compare::Present { key: objects.key(objects.served("", "namespaces")?, "", &object.namespace) });
        }
        if history.is_custom {
            txn.checks.push(Compare::Present { key: self.definition_key(object) });
        }
        Ok(())
    }

    /// Writes the volume of a claim that returns, unless it has a step of its own. The binder may have just found the claim
    /// gone, and releases the volume at the version that it has seen.
    async fn hold_volume(&self, claim: &Value, plan: &Plan, txn: &mut Txn) -> Result<(), Status> {
        let objects = &self.pipeline.objects;
        let served = objects.served("", "persistentvolumes")?;
        let name = meta::str_at(claim, &["spec", "volumeName"]);
        let key = objects.key(served, "", name);
        if name.is_empty() || plan.steps.iter().any(|step| step.key == key) {
            return Ok(());
        }

        let Some(mut volume) = objects.get(served, "", name).await? else { return Ok(()) };
        let is_its = meta::str_at(&volume.object, &["spec", "claimRef", "uid"]) == meta::uid(claim);
        if is_its && meta::deletion_timestamp(&volume.object).is_none() {
            bind_again(&mut volume.object, None);
            put(txn, &key, volume.revision, &served.encode(&volume.object)?);
        }
        Ok(())
    }
}
