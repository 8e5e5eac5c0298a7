//! `RangeStream`, chunk by chunk.

use xebec_proto::etcdserverpb::{
    RangeRequest,
    kv_client::KvClient,
    range_request::{SortOrder, SortTarget},
};

use crate::differential::caller::{Caller, all};
use crate::differential::step::brief;
use crate::processes::{get, put};

/// Keys enough for chunks of 10, of 20, and a last one.
const KEYS: usize = 35;

pub async fn ranges(caller: &mut Caller) {
    if caller.etcd < (3, 7) {
        return;
    }

    for number in 0..KEYS {
        caller.call(put(format!("k/{number:02}").as_bytes(), b"v")).await;
    }
    let last = caller.revision;

    let keys = || RangeRequest { range_end: "k0".into(), ..get(b"k/") };
    let requests = [
        keys(),
        RangeRequest { limit: 7, ..keys() },
        RangeRequest { limit: 30, ..keys() },
        RangeRequest { keys_only: true, ..keys() },
        RangeRequest { count_only: true, ..keys() },
        RangeRequest { serializable: true, ..keys() },
        RangeRequest { revision: last - 3, ..keys() },
        RangeRequest { revision: last + 1, ..keys() },
        RangeRequest { revision: 1, ..keys() },
        RangeRequest { sort_order: SortOrder::Ascend.into(), ..keys() },
        RangeRequest { sort_order: SortOrder::Descend.into(), ..keys() },
        RangeRequest { sort_order: SortOrder::Ascend.into(), sort_target: SortTarget::Value.into(), ..keys() },
        RangeRequest { sort_target: 9, ..keys() },
        RangeRequest { min_mod_revision: last, ..keys() },
        get(b"k/01"),
        get(b"nothing"),
        get(b""),
    ];

    for request in requests {
        let call = brief(&format!("RangeStream of {request:?}"));
        let opened = KvClient::new(caller.channel.clone()).range_stream(caller.signed(request)).await;
        caller.note(&call, all(opened).await);
    }
}
