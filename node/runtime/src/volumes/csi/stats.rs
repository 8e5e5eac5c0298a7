//! A driver's own figures for a volume. `statfs` would show the whole of a shared file system, and not the volume's quota.

use std::{io, path::Path};

use http::uri::PathAndQuery;
use tonic::{Request, Status, client::Grpc};
use tonic_prost::ProstCodec;

use super::{Drivers, call, publish::text};
use crate::{
    proto::csi_stats::{self as rpc, usage::Unit},
    stats::host::{DiskUsage, FileSystem},
    volumes::records::CsiVolume,
};

const PATH: &str = "/csi.v1.Node/NodeGetVolumeStats";

/// A published volume whose driver has the capability `GET_VOLUME_STATS`.
#[derive(Clone)]
pub(crate) struct DriverStats {
    drivers: Drivers,
    driver: String,
    request: rpc::Request,
}

impl DriverStats {
    pub(super) fn new(drivers: Drivers, volume: &CsiVolume, target: &Path) -> Self {
        let request = rpc::Request { volume_id: volume.handle.clone(), volume_path: text(target) };
        Self { drivers, driver: volume.driver.clone(), request }
    }

    pub(crate) async fn measure(&self) -> io::Result<FileSystem> {
        let mut grpc = Grpc::new(self.drivers.channel(&self.driver)?);
        let response = async {
            grpc.ready().await.map_err(|error| Status::unavailable(error.to_string()))?;
            grpc.unary(Request::new(self.request.clone()), PathAndQuery::from_static(PATH), ProstCodec::default()).await
        };
        file_system(&call("NodeGetVolumeStats", response).await?)
    }
}

fn file_system(response: &rpc::Response) -> io::Result<FileSystem> {
    if response.usage.is_empty() {
        return Err(io::Error::other("NodeGetVolumeStats: the response has no usage"));
    }

    let both = |field: fn(&rpc::Usage) -> i64| {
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
        let bytes = rpc::Usage { available: -1, total: 10, used: 4, unit: Unit::Bytes.into() };
        let found = file_system(&rpc::Response { usage: vec![bytes] }).unwrap();

        assert_eq!([found.capacity.bytes, found.used.bytes, found.available.bytes, found.used.inodes], [10, 4, 0, 0]);
        file_system(&rpc::Response::default()).unwrap_err();
    }
}
