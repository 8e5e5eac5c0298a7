//! What a store member has measured of its disk and its links. It travels as gRPC metadata, since etcd's messages have no field
//! for it and other clients must see etcd's responses.

use std::{collections::BTreeMap, time::Duration};

use tonic::metadata::{MetadataMap, MetadataValue};

const ELECTION_TIMEOUT_KEY: &str = "x-xebec-election-timeout-micros";
const SYNC_KEY: &str = "x-xebec-sync-micros";
const QUORUM_SYNC_KEY: &str = "x-xebec-quorum-sync-micros";
/// Repeated, as `MEMBER=MICROSECONDS` with the member's ID in hex.
const ROUND_TRIP_KEY: &str = "x-xebec-round-trip-micros";

/// A member's recent latencies.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Latencies {
    /// The election timeout in effect. It exceeds the configured one while links or CPUs are slow.
    pub election_timeout: Duration,
    /// A typical sync of the Raft log, or the one in flight if that has taken longer.
    pub sync: Duration,
    /// The same of the slowest member that a commit waits for. One member's slow disk does not change it.
    pub quorum_sync: Duration,
    /// A typical heartbeat to each follower. Only the leader has any.
    pub round_trips: BTreeMap<u64, Duration>,
}

impl Latencies {
    pub fn write(&self, metadata: &mut MetadataMap) {
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        metadata.insert(ELECTION_TIMEOUT_KEY, micros(self.election_timeout).into());
        metadata.insert(SYNC_KEY, micros(self.sync).into());
        metadata.insert(QUORUM_SYNC_KEY, micros(self.quorum_sync).into());

        for (member, time) in &self.round_trips {
            let value = MetadataValue::try_from(format!("{member:x}={}", micros(*time))).expect("it is ASCII");
            metadata.append(ROUND_TRIP_KEY, value);
        }
    }

    /// `None` from etcd, and from a member of release 0.3 or earlier.
    pub fn read(metadata: &MetadataMap) -> Option<Self> {
        let time = |text: &str| text.parse().ok().map(Duration::from_micros);
        let time_at = |key: &str| time(metadata.get(key)?.to_str().ok()?);

        let round_trips = metadata.get_all(ROUND_TRIP_KEY).into_iter().filter_map(|value| {
            let (member, micros) = value.to_str().ok()?.split_once('=')?;
            Some((u64::from_str_radix(member, 16).ok()?, time(micros)?))
        });
        Some(Self {
            election_timeout: time_at(ELECTION_TIMEOUT_KEY)?,
            sync: time_at(SYNC_KEY)?,
            quorum_sync: time_at(QUORUM_SYNC_KEY)?,
            round_trips: round_trips.collect(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn latencies_are_read_as_written_and_are_absent_from_etcds_responses() {
        let millis = Duration::from_millis;
        let round_trips = [(0xab, millis(300)), (7, millis(1))].into();
        let latencies =
            Latencies { election_timeout: millis(400), sync: millis(2), quorum_sync: millis(3), round_trips };
        let mut metadata = MetadataMap::new();
        assert_eq!(Latencies::read(&metadata), None);

        latencies.write(&mut metadata);
        assert_eq!(Latencies::read(&metadata), Some(latencies));
    }
}
