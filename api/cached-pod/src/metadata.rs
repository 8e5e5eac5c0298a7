//! A pod's metadata from protobuf.

use k8s_openapi::apimachinery::pkg::apis::meta::v1::{ObjectMeta, Time};
use xebec_api::codec::{
    Error,
    protobuf_fields::{Member, Message},
};

pub(crate) fn read(message: Message<'_>) -> Result<ObjectMeta, Error> {
    let mut meta = ObjectMeta::default();
    message.for_each(|member| {
        match member.name() {
            "name" => meta.name = nonempty_text(member)?,
            "generateName" => meta.generate_name = nonempty_text(member)?,
            "namespace" => meta.namespace = nonempty_text(member)?,
            "uid" => meta.uid = nonempty_text(member)?,
            "resourceVersion" => meta.resource_version = nonempty_text(member)?,
            "generation" => meta.generation = Some(member.integer()?).filter(|generation| *generation != 0),
            "creationTimestamp" => meta.creation_timestamp = member.time()?.map(Time),
            "deletionTimestamp" => meta.deletion_timestamp = member.time()?.map(Time),
            "deletionGracePeriodSeconds" => meta.deletion_grace_period_seconds = Some(member.integer()?),
            "labels" => meta.labels.get_or_insert_default().extend([member.entry()?]),
            "annotations" => meta.annotations.get_or_insert_default().extend([member.entry()?]),
            "ownerReferences" => push(&mut meta.owner_references, member.message()?.decode()?),
            "finalizers" => push(&mut meta.finalizers, member.text()?.into_owned()),
            _ => {}
        }
        Ok(())
    })?;
    Ok(meta)
}

/// These lists nearly always have one item, where a `Vec` would reserve four.
fn push<T>(list: &mut Option<Vec<T>>, item: T) {
    list.get_or_insert_with(|| Vec::with_capacity(1)).push(item);
}

/// Go writes a string that is not set as an empty one.
pub(crate) fn nonempty_text(member: Member<'_>) -> Result<Option<String>, Error> {
    let text = member.text()?;
    Ok((!text.is_empty()).then(|| text.into_owned()))
}
