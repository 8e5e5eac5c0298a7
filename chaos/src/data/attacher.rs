//! Carries out the VolumeAttachments of the run's disks, as external-attacher does.

use std::time::Duration;

use anyhow::Result;
use serde_json::{Value, json};
use xebec_api::typed::csi::attachment_name;

use super::disks::{DRIVER, Disks};
use crate::api::{ApiClient, Outcome};

const ATTACHMENTS: &str = "/apis/storage.k8s.io/v1/volumeattachments";
const FINALIZER: &str = "chaos.xebec.io/attacher";
/// The attacher lists and does not watch, so that it has no cache that could be blamed.
const LIST_INTERVAL: Duration = Duration::from_millis(300);

/// Ends only if the history cannot be written. A request that fails is made again after the next list.
pub(super) async fn run(client: &ApiClient, disks: &Disks) -> Result<()> {
    loop {
        tokio::time::sleep(LIST_INTERVAL).await;
        let Outcome::Done(list) = client.get(ATTACHMENTS).await else { continue };

        for handle in disks.handles() {
            // A PersistentVolume's name may have passed to another disk, but an attachment's own name cannot.
            let is_of_disk = |attachment: &&Value| {
                attachment["metadata"]["name"] == attachment_name(DRIVER, &handle, node(attachment))
            };
            let attachments: Vec<&Value> = list["items"].as_array().into_iter().flatten().filter(is_of_disk).collect();

            disks.set_requested(&handle, attachments.iter().map(|attachment| node(attachment).to_owned()).collect())?;
            for attachment in attachments {
                reconcile(client, disks, &handle, attachment).await?;
            }
        }
    }
}

fn node(attachment: &Value) -> &str {
    attachment["spec"]["nodeName"].as_str().unwrap_or_default()
}

async fn reconcile(client: &ApiClient, disks: &Disks, handle: &str, attachment: &Value) -> Result<()> {
    let metadata = &attachment["metadata"];
    let path = format!("{ATTACHMENTS}/{}", metadata["name"].as_str().unwrap_or_default());
    let version = &metadata["resourceVersion"];

    if !metadata["deletionTimestamp"].is_null() {
        disks.detach(handle, node(attachment))?;
        client.patch(&path, &json!({"metadata": {"resourceVersion": version, "finalizers": null}})).await;
    } else if metadata["finalizers"].is_null() {
        client.patch(&path, &json!({"metadata": {"resourceVersion": version, "finalizers": [FINALIZER]}})).await;
    } else if disks.attach(handle, node(attachment))? && attachment["status"]["attached"] != true {
        let attached = json!({"metadata": {"resourceVersion": version}, "status": {"attached": true}});
        client.patch(&format!("{path}/status"), &attached).await;
    }
    Ok(())
}
