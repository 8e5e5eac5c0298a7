//! Answers of the etcd by which a cluster's first members find each other.

use anyhow::Result;
use prost::Message;
use xebec_proto::{
    etcdserverpb::{RangeResponse, ResponseHeader},
    mvccpb::KeyValue,
};
use xebec_store::fuzzing::read_discovery;

use super::{Target, outcome};
use crate::input::{Input, Part};

/// Two messages: what is found under the size's key, and the members that are registered.
pub struct Discovery;

/// The key of the member that reads.
const OWN_KEY: &str = "m/1";

fn answer(found: &[(&'static str, &'static str)]) -> Part {
    let kv = |(revision, (key, value)): (i64, &(&'static str, &'static str))| KeyValue {
        key: (*key).into(),
        value: (*value).into(),
        create_revision: revision,
        ..KeyValue::default()
    };
    let header = Some(ResponseHeader { revision: 9, ..ResponseHeader::default() });
    let kvs = (2..).zip(found).map(kv).collect();
    Part::new(0, RangeResponse { header, kvs, ..RangeResponse::default() }.encode_to_vec())
}

impl Target for Discovery {
    fn seeds(&self) -> Result<Vec<Input>> {
        let registered = [(OWN_KEY, "a=http://a:2380"), ("m/2", "b=http://b:2380,b=http://[::1]:2380"), ("m/3", "")];
        let asks = |size| Input { parts: vec![answer(&[("size", size)]), answer(&registered)] };
        Ok(["1", "2", " 3\n", "4", "0", "x"].map(asks).into())
    }

    fn run(&mut self, input: &Input) -> u64 {
        let bytes = |place: usize| input.parts.get(place).map_or(&[][..], |part| &part.bytes);
        match read_discovery(bytes(0), bytes(1), OWN_KEY) {
            Ok(is_complete) => 1 + u64::from(is_complete),
            Err(reason) => outcome(&reason),
        }
    }

    fn words(&self) -> &'static [&'static [u8]] {
        &[
            b"1",
            b"18446744073709551615",
            b"-1",
            b" ",
            b"=",
            b",",
            b"http://",
            b"https://",
            b"unix://",
            b"[::1]",
            b":0",
            b"m/1",
        ]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn seeds_are_complete_incomplete_and_wrong() {
        let outcomes: Vec<u64> = Discovery.seeds().unwrap().iter().map(|seed| Discovery.run(seed)).collect();
        assert_eq!(outcomes[..4], [2, 2, 2, 1]);
        assert!(outcomes[4..].iter().all(|outcome| *outcome > 2));
    }
}
