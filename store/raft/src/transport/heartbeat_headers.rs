//! What heartbeats carry beside openraft's message. These are headers, so that members of release 0.3 can ignore them.

use std::time::Duration;

use tonic::metadata::MetadataMap;

/// The leader's measured election timeout, in microseconds.
const ELECTION_TIMEOUT_KEY: &str = "x-xebec-election-timeout";
/// Present if no quorum has answered the leader for an election timeout.
const NO_QUORUM_KEY: &str = "x-xebec-no-quorum";
/// How long a quorum's syncs take, and in a response the follower's; in microseconds.
const SYNC_KEY: &str = "x-xebec-sync";

/// The headers of a request. Absent ones read as zero and `false`.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct LeaderHeaders {
    pub election_timeout: Duration,
    pub quorum_sync: Duration,
    pub lacks_quorum: bool,
}

impl LeaderHeaders {
    pub fn write(&self, metadata: &mut MetadataMap) {
        write_time(metadata, ELECTION_TIMEOUT_KEY, self.election_timeout);
        write_time(metadata, SYNC_KEY, self.quorum_sync);
        if self.lacks_quorum {
            metadata.insert(NO_QUORUM_KEY, 1.into());
        }
    }

    pub fn read(metadata: &MetadataMap) -> Self {
        Self {
            election_timeout: read_time(metadata, ELECTION_TIMEOUT_KEY),
            quorum_sync: read_time(metadata, SYNC_KEY),
            lacks_quorum: metadata.contains_key(NO_QUORUM_KEY),
        }
    }
}

/// The headers of a response.
pub(crate) struct FollowerHeaders {
    pub sync: Duration,
}

impl FollowerHeaders {
    pub fn write(&self, metadata: &mut MetadataMap) {
        write_time(metadata, SYNC_KEY, self.sync);
    }

    pub fn read(metadata: &MetadataMap) -> Self {
        Self { sync: read_time(metadata, SYNC_KEY) }
    }
}

fn write_time(metadata: &mut MetadataMap, key: &'static str, time: Duration) {
    metadata.insert(key, u64::try_from(time.as_micros()).unwrap_or(u64::MAX).into());
}

fn read_time(metadata: &MetadataMap, key: &str) -> Duration {
    let micros = metadata.get(key).and_then(|value| value.to_str().ok()?.parse().ok());
    Duration::from_micros(micros.unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_leader_without_headers_has_a_quorum() {
        let mut metadata = MetadataMap::new();
        let absent =
            LeaderHeaders { election_timeout: Duration::ZERO, quorum_sync: Duration::ZERO, lacks_quorum: false };
        assert_eq!(LeaderHeaders::read(&metadata), absent);

        let headers = LeaderHeaders {
            election_timeout: Duration::from_secs(2),
            quorum_sync: Duration::from_millis(1),
            lacks_quorum: true,
        };
        headers.write(&mut metadata);
        assert_eq!(LeaderHeaders::read(&metadata), headers);
    }
}
