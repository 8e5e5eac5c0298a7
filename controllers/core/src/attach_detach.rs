//! VolumeAttachments for the CSI volumes of a node's pods (upstream `pkg/controller/volume/attachdetach`). The drivers'
//! attachers do the work.
//!
//! The key is a node. An attachment is created when a pod there needs the volume, listed in `status.volumesAttached`
//! once the attacher reports it attached, and deleted when no pod needs it.
//!
//! - A disk is known by its driver and handle, from which an attachment's name is computed. Its PersistentVolume may be absent,
//!   or one of several. An attachment that a pod's unresolved claim may mean stays.
//! - The Node's status is written before any deletion, so that the kubelet does not mount a volume being detached.
//! - A volume in `status.volumesInUse` may still be mounted. It stays attached to a ready node, and for
//!   `UNMOUNT_WAIT_MAX` to one that is not ready or deleted, or of which nothing is known.
//!   The `out-of-service` taint ends the wait.
//! - A disk goes to a second node only if its PersistentVolumes there and on the first both have a `*Many` access mode.
//! - Attachments have no owner, so only those whose name has this controller's form are deleted.

use std::{sync::Arc, time::Duration};

use k8s_openapi::api::{
    core::v1::{AttachedVolume, Node, PersistentVolume},
    storage::v1::{VolumeAttachment, VolumeAttachmentSource, VolumeAttachmentSpec},
};
use serde_json::json;
use xebec_api::typed::{
    csi,
    enums::{ConditionStatus, NodeConditionType},
};
use xebec_cached_pod::{CachedPod, ContainerState};

use crate::{action::Action, meta};

/// Time for which a node that is not ready may keep a volume that no pod needs there (upstream's `maxWaitForUnmountDuration`).
const UNMOUNT_WAIT_MAX: Duration = Duration::from_secs(6 * 60);
/// Time between two looks at a disk that another PersistentVolume holds. That one may be deleted, and the attachment alone does not
/// tell whom to wake.
const OTHER_VOLUME_RECHECK: Duration = Duration::from_secs(10);
const OUT_OF_SERVICE: &str = "node.kubernetes.io/out-of-service";

/// A volume that a pod on the node needs attached.
#[derive(Clone, Debug)]
pub struct Needed {
    /// The pod that mounts the volume, and gets the Events.
    pub pod: Arc<CachedPod>,
    /// The volume that the pod's claim is bound to.
    pub volume: Arc<PersistentVolume>,
    /// Whether its disk has an attachment to another node.
    pub is_attached_elsewhere: bool,
    /// Whether that attachment is not known to be this PersistentVolume's.
    pub is_held_by_other_volume: bool,
    /// Whether the PersistentVolume of such an attachment is exclusive, or unknown.
    pub is_held_exclusively: bool,
}

/// A claim of a pod on the node that leads to no volume: one of the two is missing, or they do not name each other.
#[derive(Clone, Debug)]
pub struct Unresolved {
    /// The pod's namespace.
    pub namespace: String,
    /// The claim's name.
    pub claim: String,
    /// The volume that the claim names, if it exists and names one.
    pub volume_name: Option<String>,
}

impl Unresolved {
    /// Whether this may be the attachment of the claim's disk.
    #[must_use]
    pub fn may_mean(&self, attached: &Attached) -> bool {
        if self.volume_name.is_some() {
            return self.volume_name == attached.attachment.spec.source.persistent_volume_name;
        }

        let Some(volume) = &attached.volume else { return true };
        volume.spec.as_ref().and_then(|spec| spec.claim_ref.as_ref()).is_some_and(|claim| {
            claim.namespace.as_ref() == Some(&self.namespace) && claim.name.as_ref() == Some(&self.claim)
        })
    }
}

/// An attachment to the node.
#[derive(Clone, Debug)]
pub struct Attached {
    /// The cached VolumeAttachment, which may be terminating.
    pub attachment: Arc<VolumeAttachment>,
    /// Its volume, unless that is deleted.
    pub volume: Option<Arc<PersistentVolume>>,
    /// For how long no pod on the node has needed it.
    pub unneeded_for: Duration,
}

/// What is seen of one node.
#[derive(Debug)]
pub struct Observed {
    /// The node's name, known even after the Node is deleted.
    pub name: String,
    /// The Node, unless it is deleted.
    pub node: Option<Arc<Node>>,
    /// The Node as it was last seen. Once it is deleted, this tells which volumes its machine may still have mounted.
    pub last_seen: Option<Arc<Node>>,
    /// What its pods need.
    pub needed: Vec<Needed>,
    /// What else they may need.
    pub unresolved: Vec<Unresolved>,
    /// The VolumeAttachments that name the node.
    pub attached: Vec<Attached>,
}

/// Whether the node's kubelet leaves attaching to the controller.
#[must_use]
pub fn is_managed(node: &Node) -> bool {
    meta::annotation(node, "volumes.kubernetes.io/controller-managed-attach-detach") == Some("true")
}

/// Whether a pod runs or may yet run containers (upstream's `IsPodTerminated` for volumes, negated).
#[must_use]
pub fn needs_volumes(pod: &CachedPod) -> bool {
    let lists = [&pod.status.init_containers, &pod.status.containers, &pod.status.ephemeral_containers];
    let mut states = lists.into_iter().flatten().map(|container| container.state);
    let may_be_running = states.any(|state| matches!(state, ContainerState::Unreported | ContainerState::Running));
    !pod.is_terminated() && (may_be_running || !meta::is_deleting(pod))
}

/// The name of the volume's attachment to a node, if it is a CSI volume.
#[must_use]
pub fn attachment_name(volume: &PersistentVolume, node: &str) -> Option<String> {
    volume.spec.as_ref()?.csi.as_ref().map(|source| csi::attachment_name(&source.driver, &source.volume_handle, node))
}

/// The name of a CSI volume's disk, as in a Node's status.
#[must_use]
pub fn unique_name(volume: &PersistentVolume) -> Option<String> {
    volume.spec.as_ref()?.csi.as_ref().map(|source| csi::unique_name(&source.driver, &source.volume_handle))
}

/// Whether the volume's access modes allow only one node.
#[must_use]
pub fn is_exclusive(volume: &PersistentVolume) -> bool {
    !volume.spec.iter().flat_map(|spec| spec.access_modes.iter().flatten()).any(|mode| mode.ends_with("Many"))
}

/// Whether the attachment is that of the disk with this unique name.
fn is_of_disk(attachment: &VolumeAttachment, disk: &str) -> bool {
    let spec = &attachment.spec;
    let handle = disk.strip_prefix(&csi::unique_name(&spec.attacher, ""));
    handle.is_some_and(|handle| csi::attachment_name(&spec.attacher, handle, &spec.node_name) == meta::name(attachment))
}

/// The unique name of an attachment's disk, from whichever object still has it.
fn disk_of(attached: &Attached, users: &[&Needed], node: Option<&Node>) -> Option<String> {
    let volumes = attached.volume.iter().chain(users.iter().map(|needed| &needed.volume));
    let status = node.and_then(|node| node.status.as_ref());
    let reported = status.into_iter().flat_map(|status| status.volumes_attached.iter().flatten());

    let mut known = volumes.filter_map(|volume| unique_name(volume)).chain(reported.map(|volume| volume.name.clone()));
    known.find(|disk| is_of_disk(&attached.attachment, disk))
}

/// VolumeAttachments have no owner, so only the name tells the controller's from another client's. Its form decides, because
/// the volume from which it was computed may be deleted.
fn is_own(attachment: &VolumeAttachment) -> bool {
    csi::is_attachment_name(meta::name(attachment))
}

/// The Node stops reporting a volume as attached before its attachment is deleted.
#[must_use]
pub fn reconcile(observed: &Observed) -> Vec<Action> {
    let mut reported = Vec::new();
    let mut actions = Vec::new();
    let own = observed.attached.iter().filter(|attached| is_own(&attached.attachment));
    for attached in own.filter(|attached| !meta::is_deleting(&*attached.attachment)) {
        let attachment = &*attached.attachment;
        let users = observed.needed.iter().filter(|needed| {
            attachment_name(&needed.volume, &observed.name).as_deref() == Some(meta::name(attachment))
        });
        let users: Vec<_> = users.collect();
        let status = attachment.status.clone().unwrap_or_default();
        if users.is_empty() && !observed.unresolved.iter().any(|claim| claim.may_mean(attached)) {
            let Some(wait) = detach_wait(observed.node.as_deref(), observed.last_seen.as_deref(), attached) else {
                actions.push(Action::delete(attachment));
                continue;
            };
            actions.push(Action::Wake { after: wait });
        }

        if let Some(message) = status.attach_error.and_then(|error| error.message) {
            let message = |needed: &Needed| {
                format!("AttachVolume.Attach failed for volume {:?} : {message}", meta::name(&*needed.volume))
            };
            actions.extend(
                users.iter().map(|needed| Action::warning(&*needed.pod, "FailedAttachVolume", message(needed))),
            );
        }

        let name = if status.attached { disk_of(attached, &users, observed.node.as_deref()) } else { None };
        if let (Some(node), Some(name)) = (&observed.node, &name)
            && !is_reported(node, name)
        {
            for needed in &users {
                let message = format!("AttachVolume.Attach succeeded for volume {:?} ", meta::name(&*needed.volume));
                actions.push(Action::normal(&*needed.pod, "SuccessfulAttachVolume", message));
            }
        }
        reported.extend(name.map(|name| AttachedVolume { name, device_path: String::new() }));
    }

    let mut known: Vec<String> =
        observed.attached.iter().map(|attached| meta::name(&*attached.attachment).to_owned()).collect();
    for needed in &observed.needed {
        if let Some(name) = attachment_name(&needed.volume, &observed.name).filter(|name| !known.contains(name)) {
            actions.extend(attach(&observed.name, needed, &name));
            known.push(name);
        }
    }

    // The status is written first, so that the kubelet does not mount a volume that is being detached.
    reported.sort_by(|a, b| a.name.cmp(&b.name));
    let node = observed.node.as_deref().filter(|node| is_managed(node));
    let outdated = node.filter(|node| {
        node.status.as_ref().and_then(|status| status.volumes_attached.as_deref()).unwrap_or_default() != reported
    });
    if let Some(node) = outdated {
        actions.insert(0, Action::patch_status(node, json!({"volumesAttached": reported})));
    }
    actions
}

fn is_reported(node: &Node, name: &str) -> bool {
    node.status.iter().flat_map(|status| status.volumes_attached.iter().flatten()).any(|volume| volume.name == name)
}

/// `None` if a volume that no pod needs may be detached now; otherwise when to look again.
fn detach_wait(present: Option<&Node>, last_seen: Option<&Node>, attached: &Attached) -> Option<Duration> {
    let rest_of_wait = UNMOUNT_WAIT_MAX.checked_sub(attached.unneeded_for);
    // The Node was deleted before this leader's term, and its machine may still be writing.
    let Some(node) = present.or(last_seen) else { return rest_of_wait };
    let status = node.status.as_ref();

    let is_ready = status
        .into_iter()
        .flat_map(|status| status.conditions.iter().flatten())
        .any(|condition| NodeConditionType::Ready.is(&condition.type_) && ConditionStatus::True.is(&condition.status));
    let is_out_of_service =
        node.spec.iter().flat_map(|spec| spec.taints.iter().flatten()).any(|taint| taint.key == OUT_OF_SERVICE);

    // A Node that was created again, as from a manifest, knows nothing of its machine's mounts until the agent reports.
    let created =
        node.metadata.creation_timestamp.as_ref().zip(attached.attachment.metadata.creation_timestamp.as_ref());
    let is_unknown = !is_ready && created.is_some_and(|(node, attachment)| node.0 > attachment.0);
    let mut listed = status.into_iter().flat_map(|status| status.volumes_in_use.iter().flatten());
    let is_in_use = is_unknown || listed.any(|disk| is_of_disk(&attached.attachment, disk));
    match is_in_use && !is_out_of_service {
        true if is_ready && present.is_some() => Some(UNMOUNT_WAIT_MAX),
        true => rest_of_wait,
        false => None,
    }
}

fn attach(node: &str, needed: &Needed, name: &str) -> Vec<Action> {
    let Needed { pod, volume, is_attached_elsewhere, is_held_by_other_volume, is_held_exclusively } = needed;
    let Some(disk) = volume.spec.as_ref().and_then(|spec| spec.csi.as_ref()) else { return Vec::new() };
    if *is_attached_elsewhere && (is_exclusive(volume) || *is_held_exclusively) {
        let message = format!(
            "Multi-Attach error for volume {:?} Volume is already exclusively attached to one node and can't be attached to another",
            meta::name(&**volume)
        );
        let recheck = is_held_by_other_volume.then_some(Action::Wake { after: OTHER_VOLUME_RECHECK });
        return [Action::warning(&**pod, "FailedAttachVolume", message)].into_iter().chain(recheck).collect();
    }

    let source =
        VolumeAttachmentSource { persistent_volume_name: volume.metadata.name.clone(), inline_volume_spec: None };
    let spec = VolumeAttachmentSpec { attacher: disk.driver.clone(), node_name: node.to_owned(), source };
    let mut attachment = VolumeAttachment { spec, ..VolumeAttachment::default() };
    attachment.metadata.name = Some(name.to_owned());
    vec![Action::create(&attachment)]
}

#[cfg(test)]
mod tests {
    use super::*;

    fn volume() -> Arc<PersistentVolume> {
        let spec = json!({"accessModes": ["ReadWriteOnce"], "csi": {"driver": "d", "volumeHandle": "h"}});
        serde_json::from_value(json!({"metadata": {"name": "v"}, "spec": spec})).unwrap()
    }

    fn attachment(name: &str) -> Arc<VolumeAttachment> {
        let spec = json!({"attacher": "d", "nodeName": "n", "source": {"persistentVolumeName": "v"}});
        serde_json::from_value(json!({"metadata": {"name": name}, "spec": spec, "status": {"attached": true}})).unwrap()
    }

    fn verbs(node: serde_json::Value, needed: Vec<Needed>, attached: Vec<Attached>) -> Vec<String> {
        verbs_of(&Observed { needed, ..observed(node, attached) })
    }

    fn observed(node: serde_json::Value, attached: Vec<Attached>) -> Observed {
        let node = serde_json::from_value(node).unwrap();
        Observed { name: "n".into(), node, last_seen: None, needed: Vec::new(), unresolved: Vec::new(), attached }
    }

    fn verbs_of(observed: &Observed) -> Vec<String> {
        reconcile(observed).iter().map(|action| action.to_string().split(' ').next().unwrap().to_owned()).collect()
    }

    fn needed(is_attached_elsewhere: bool) -> Needed {
        Needed {
            pod: Arc::default(),
            volume: volume(),
            is_attached_elsewhere,
            is_held_by_other_volume: false,
            is_held_exclusively: false,
        }
    }

    fn unneeded(volume: Option<Arc<PersistentVolume>>, unneeded_for: Duration) -> Vec<Attached> {
        vec![Attached { attachment: attachment(&csi::attachment_name("d", "h", "n")), volume, unneeded_for }]
    }

    #[test]
    fn a_mounted_disk_stays_attached_and_reported_whatever_became_of_its_volume() {
        let disk = "kubernetes.io/csi/d^h";
        let node = json!({
            "metadata": {"annotations": {"volumes.kubernetes.io/controller-managed-attach-detach": "true"}},
            "status": {"conditions": [{"type": "Ready", "status": "True"}], "volumesInUse": [disk],
                "volumesAttached": [{"name": disk, "devicePath": ""}]},
        });
        let of_another_disk = json!({"spec": {"csi": {"driver": "d", "volumeHandle": "other"}}});

        for volume in [None, serde_json::from_value(of_another_disk).unwrap()] {
            assert_eq!(verbs(node.clone(), Vec::new(), unneeded(volume, 2 * UNMOUNT_WAIT_MAX)), ["wake"]);
        }
    }

    #[test]
    fn an_attachment_that_an_unresolved_claim_may_mean_stays() {
        let of_claim = |name: &str| {
            serde_json::from_value(json!({"spec": {"claimRef": {"namespace": "a", "name": name}}})).unwrap()
        };

        for (volume_name, volume, stays) in [
            (Some("v"), None, true),
            (Some("other"), None, false),
            (None, None, true),
            (None, of_claim("c"), true),
            (None, of_claim("other"), false),
        ] {
            let claim =
                Unresolved { namespace: "a".into(), claim: "c".into(), volume_name: volume_name.map(str::to_owned) };
            let seen = Observed { unresolved: vec![claim], ..observed(json!({}), unneeded(volume, Duration::ZERO)) };
            assert_eq!(verbs_of(&seen).is_empty(), stays, "{seen:?}");
        }
    }

    #[test]
    fn a_node_that_this_leader_never_saw_keeps_its_disks_for_six_minutes() {
        let after = |wait| verbs(json!(null), Vec::new(), unneeded(Some(volume()), wait));
        assert_eq!(after(Duration::ZERO), ["wake"]);
        assert_eq!(after(2 * UNMOUNT_WAIT_MAX), ["delete"]);
    }

    #[test]
    fn a_deleted_pod_needs_its_volumes_while_a_container_runs() {
        for (state, is_needed) in [("running", true), ("waiting", false), ("terminated", false)] {
            let status = json!({"containerStatuses": [{"state": {state: {}}}]});
            let pod = json!({"metadata": {"deletionTimestamp": "2026-01-01T00:00:00Z"}, "status": status});
            assert_eq!(needs_volumes(&serde_json::from_value(pod).unwrap()), is_needed);
        }
    }

    #[test]
    fn a_new_attachment_is_announced_once() {
        for (reported, events) in [(json!([]), 1), (json!([{"name": "kubernetes.io/csi/d^h"}]), 0)] {
            let attachment = attachment(&csi::attachment_name("d", "h", "n"));
            let attached = Attached { attachment, volume: Some(volume()), unneeded_for: Duration::ZERO };
            let node = json!({"status": {"volumesAttached": reported}});
            assert_eq!(verbs(node, vec![needed(false)], vec![attached]), vec!["event"; events]);
        }
    }

    #[test]
    fn an_exclusive_volume_is_attached_to_one_node_at_a_time() {
        assert_eq!(verbs(json!({}), vec![needed(false), needed(false)], Vec::new()), ["create"]);
        assert_eq!(verbs(json!({}), vec![needed(true)], Vec::new()), ["event"]);

        let held = Needed { is_held_by_other_volume: true, ..needed(true) };
        assert_eq!(verbs(json!({}), vec![held], Vec::new()), ["event", "wake"]);
    }

    #[test]
    fn a_shared_volume_waits_for_an_exclusive_one_of_its_disk() {
        let mut shared = PersistentVolume::clone(&volume());
        shared.spec.as_mut().unwrap().access_modes = Some(vec!["ReadOnlyMany".to_owned()]);
        let beside_shared = Needed { volume: Arc::new(shared), is_held_by_other_volume: true, ..needed(true) };
        let beside_exclusive = Needed { is_held_exclusively: true, ..beside_shared.clone() };

        assert_eq!(verbs(json!({}), vec![beside_shared], Vec::new()), ["create"]);
        assert_eq!(verbs(json!({}), vec![beside_exclusive], Vec::new()), ["event", "wake"]);
    }

    #[test]
    fn an_attachment_of_another_client_is_neither_deleted_nor_reported() {
        let unneeded = |name: &str, volume| {
            let annotations = json!({"volumes.kubernetes.io/controller-managed-attach-detach": "true"});
            let attached = Attached { attachment: attachment(name), volume, unneeded_for: UNMOUNT_WAIT_MAX };
            verbs(json!({"metadata": {"annotations": annotations}}), Vec::new(), vec![attached])
        };
        for volume in [Some(volume()), None] {
            assert_eq!(unneeded(&csi::attachment_name("d", "h", "n"), volume.clone()), ["delete"]);
            for name in ["backup", "csi-backup", "csi-0a", &format!("csi-{}", "z".repeat(64))] {
                assert_eq!(unneeded(name, volume.clone()), Vec::<String>::new(), "{name}");
            }
        }
    }

    #[test]
    fn a_mounted_volume_is_detached_only_from_a_node_that_has_been_lost_for_long() {
        let detach = |ready: &str, in_use: &[&str], seconds| {
            let node = json!({"status": {"conditions": [{"type": "Ready", "status": ready}], "volumesInUse": in_use}});
            verbs(
                node,
                Vec::new(),
                vec![Attached {
                    attachment: attachment(&csi::attachment_name("d", "h", "n")),
                    volume: Some(volume()),
                    unneeded_for: Duration::from_secs(seconds),
                }],
            )
        };
        let mounted = ["kubernetes.io/csi/d^h"];
        assert_eq!(detach("True", &[], 0), ["delete"]);
        assert_eq!(detach("True", &mounted, 9999), ["wake"]);
        assert_eq!(detach("Unknown", &mounted, 300), ["wake"]);
        assert_eq!(detach("Unknown", &mounted, 361), ["delete"]);
    }

    #[test]
    fn a_node_that_is_newer_than_an_attachment_keeps_it_until_its_agent_has_reported() {
        let mut attachment = VolumeAttachment::clone(&attachment(&csi::attachment_name("d", "h", "n")));
        attachment.metadata.creation_timestamp = serde_json::from_value(json!("2001-01-01T00:00:00Z")).unwrap();
        let attached = Attached { attachment: Arc::new(attachment), volume: None, unneeded_for: Duration::ZERO };
        let wait = |created: &str, status: serde_json::Value| {
            let node =
                json!({"metadata": {"creationTimestamp": format!("{created}-01-01T00:00:00Z")}, "status": status});
            detach_wait(Some(&serde_json::from_value(node).unwrap()), None, &attached)
        };

        assert_eq!(wait("2002", json!(null)), Some(UNMOUNT_WAIT_MAX));
        assert_eq!(wait("2002", json!({"conditions": [{"type": "Ready", "status": "True"}]})), None);
        assert_eq!(wait("2000", json!(null)), None);
    }

    #[test]
    fn a_deleted_node_keeps_what_it_had_mounted_for_six_minutes() {
        let mounted = "kubernetes.io/csi/d^h";
        for (in_use, taint, seconds, wait) in [
            (mounted, "other", 60, Some(300)),
            (mounted, "other", 361, None),
            (mounted, OUT_OF_SERVICE, 0, None),
            ("other", "other", 0, None),
        ] {
            let status = json!({"conditions": [{"type": "Ready", "status": "True"}], "volumesInUse": [in_use]});
            let node: Node =
                serde_json::from_value(json!({"spec": {"taints": [{"key": taint}]}, "status": status})).unwrap();
            let attached = Attached {
                attachment: attachment(&csi::attachment_name("d", "h", "n")),
                volume: Some(volume()),
                unneeded_for: Duration::from_secs(seconds),
            };

            assert_eq!(detach_wait(None, Some(&node), &attached), wait.map(Duration::from_secs));
        }
    }
}
