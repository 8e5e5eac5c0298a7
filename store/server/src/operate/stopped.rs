//! `xebec store inspect` and `export`, which read the data directory of a stopped member.

use std::{io::BufWriter, path::Path};

use serde_json::json;
use xebec_store_core::ReadView as _;
use xebec_store_raft::StoppedMember;

use super::{OperateError, save::Unfinished};

fn open(data_dir: &Path) -> Result<StoppedMember, OperateError> {
    Ok(StoppedMember::open(data_dir).map_err(crate::Error::from)?)
}

pub(super) fn inspect(data_dir: &Path) -> Result<(), OperateError> {
    let stopped = open(data_dir)?;
    let view = stopped.view();
    let members = stopped.members().members().iter().map(|member| {
        json!({"id": member.id, "name": member.name, "peerUrls": member.peer_urls, "isLearner": member.is_learner})
    });

    let summary = json!({
        "clusterId": stopped.identity().cluster,
        "memberId": stopped.identity().member,
        "isRemoved": stopped.is_removed(),
        "lastIndex": view.position().map_or(0, |position| position.index),
        "revision": view.current_revision().0,
        "members": members.collect::<Vec<_>>(),
    });
    println!("{summary:#}");
    Ok(())
}

pub(super) fn export(data_dir: &Path, path: &Path) -> Result<(), OperateError> {
    let stopped = open(data_dir)?;

    let (unfinished, file) = Unfinished::create(path)?;
    crate::snapshot::write_file(stopped.members(), &stopped.view(), &mut BufWriter::new(&file))?;
    unfinished.finish(file, path)?;

    println!("Snapshot saved at {}", path.display());
    Ok(())
}
