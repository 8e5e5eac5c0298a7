//! A driver's own figures for a volume. `statfs` would show the whole of a shared file system, and not the volume's quota.

use std::{io, path::Path};

use xebec_proto::csi::v1::{self as rpc, node_client::NodeClient, volume_usage::Unit};

use super::{Drivers, call, publish::text};
use crate::{
    stats::host::{DiskUsage, FileSystem},
    volumes::records::CsiVolume,
};

/// A published volume whose driver has the capability `GET_VOLUME_STATS`.
#[derive(Clone)]
pub(crate) struct DriverStats {
    drivers: Drivers,
    driver: String,
    request: rpc::NodeGetVolumeStatsRequest,
}

impl DriverStats {
    pub(super) fn new(drivers: Drivers, volume: &CsiVolume, target: &Path) -> Self {
        let request = rpc::NodeGetVolumeStatsRequest { volume_id: volume.handle.clone(), volume_path: text(target) };
        Self { drivers, driver: volume.driver.clone(), request }
    }

    pub(crate) async fn measure(&self) -> io::Result<FileSystem> {
        let mut node = NodeClient::new(self.drivers.channel(&self.driver)?);
        let response = node.node_get_volume_stats(self.request.clone());
        file_system(&call("NodeGetVolumeStats", response).await?)
    }
}

fn file_system(response: &rpc::NodeGetVolumeStatsResponse) -> io::Result<FileSystem> {
    if response.usage.is_empty() {
        return Err(io::Error::other("NodeGetVolumeStats: the response has no usage"));
    }

    let both = |field: fn(&rpc::VolumeUsage) -> i64| {
        let [bytes, inodes] = [Unit::Bytes, Unit::Inodes].map(|unit| {
            let usage = response.usage.iter().find(|usage| usage.unit() == unit);
            usage.and_then(|usage| u64::try_from(field(usage)).ok()).unwrap_or(0)
        });
        DiskUsage { bytes, inodes }
    };
    Ok(FileSystem {
        id: 0,
        capacity: both(|usage| usage.total),
        used: both(|usage| usage.used),
        available: both(|usage| usage.available),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_driver_may_report_only_bytes_but_must_report_something() {
        let bytes = rpc::VolumeUsage { available: -1, total: 10, used: 4, unit: Unit::Bytes.into() };
        let found = file_system(&rpc::NodeGetVolumeStatsResponse { usage: vec![bytes] }).unwrap();

        assert_eq!([found.capacity.bytes, found.used.bytes, found.available.bytes, found.used.inodes], [10, 4, 0, 0]);
        file_system(&rpc::NodeGetVolumeStatsResponse::default()).unwrap_err();
    }
}
