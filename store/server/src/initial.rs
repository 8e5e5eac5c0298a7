//! Bootstrap and membership flags, and the member configuration derived from them (etcd `server/embed/config.go`,
//! `server/config/config.go`).

use std::{
    collections::{BTreeMap, BTreeSet},
    net::{SocketAddr, ToSocketAddrs as _},
    time::Duration,
};

use clap::{ArgAction, Args};
use xebec_store_raft::{Dialer, MemberConfig, ReconfigurationLimits, is_initialized, place_log};

use crate::{
    DiscoveryFlags, Flags,
    endpoint::{Endpoint, Place},
    run::Error,
};

/// Default of `--max-learners` (etcd `membership.DefaultMaxLearners`).
const LEARNERS_MAX_DEFAULT: usize = 1;
/// Minimum connection time for a member to count in the strict reconfiguration check (etcd `HealthInterval`).
const CONTACT_MIN: Duration = Duration::from_secs(5);

/// Flags about membership.
#[derive(Debug, Clone, Args)]
pub struct MembershipFlags {
    /// Reject membership changes that would cost the quorum.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_value_t = true, default_missing_value = "true")]
    pub strict_reconfig_check: bool,
    /// Maximum number of learners in the cluster.
    #[arg(long, default_value_t = LEARNERS_MAX_DEFAULT)]
    pub max_learners: usize,
    /// Remove all other members and continue as a single-member cluster. Only for recovery from a lost quorum; takes
    /// effect once.
    #[arg(long, action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_value_t = false, default_missing_value = "true")]
    pub force_new_cluster: bool,
    #[command(flatten)]
    pub discovery: DiscoveryFlags,
}

/// Builds the member's configuration. The bootstrap flags apply only while the data directory is uninitialized.
pub(crate) fn member_config(flags: &Flags, dialer: Dialer) -> Result<MemberConfig, Error> {
    let data_dir = flags.data_dir();
    let initial_cluster = if is_initialized(&data_dir)? {
        tracing::info!("data directory is already initialized; ignoring the --initial-cluster flags");
        BTreeMap::new()
    } else {
        first_members(flags)?
    };

    if let Some(wal_dir) = &flags.wal_dir {
        place_log(&data_dir, wal_dir)?;
    }

    Ok(MemberConfig {
        name: flags.name.clone(),
        data_dir,
        initial_cluster,
        is_new_cluster: flags.initial_cluster_state == "new",
        force_new_cluster: flags.membership.force_new_cluster,
        limits: ReconfigurationLimits {
            is_strict: flags.membership.strict_reconfig_check,
            contact_min: CONTACT_MIN,
            learners_max: flags.membership.max_learners,
        },
        token: flags.initial_cluster_token.clone(),
        heartbeat_millis: flags.heartbeat_interval,
        election_millis: flags.election_timeout,
        dialer,
    })
}

fn first_members(flags: &Flags) -> Result<BTreeMap<String, Vec<String>>, Error> {
    let initial_cluster = match &flags.initial_cluster {
        Some(text) => parse_cluster(text)?,
        None => BTreeMap::from([(flags.name.clone(), flags.initial_advertise_peer_urls.clone())]),
    };

    let mut own = initial_cluster
        .get(&flags.name)
        .cloned()
        .ok_or_else(|| Error::Flag(format!("couldn't find local name {:?} in the initial cluster", flags.name)))?;
    let mut advertised = flags.initial_advertise_peer_urls.clone();
    own.sort();
    advertised.sort();
    if own != advertised && !are_same_places(&own, &advertised) {
        return Err(Error::Flag(format!(
            "--initial-cluster has {} for {}, but --initial-advertise-peer-urls is {}",
            own.join(","),
            flags.name,
            advertised.join(",")
        )));
    }

    let mut seen = BTreeSet::new();
    if let Some(twice) = initial_cluster.values().flatten().find(|url| !seen.insert(url.as_str())) {
        return Err(Error::Flag(format!("--initial-cluster has duplicate url {twice}")));
    }

    Ok(initial_cluster)
}

/// Whether two URL lists resolve to the same addresses (etcd `pkg/netutil/netutil.go`, `URLStringsEqual`).
fn are_same_places(some: &[String], others: &[String]) -> bool {
    some.len() == others.len() && some.iter().all(|url| others.iter().any(|other| is_same_place(url, other)))
}

/// Whether two URLs have the same scheme and resolve to a common address. May block on DNS.
pub(crate) fn is_same_place(url: &str, other: &str) -> bool {
    let addresses = |url: &str| -> BTreeSet<(bool, SocketAddr)> {
        match Endpoint::parse(url) {
            Ok(Endpoint { place: Place::Tcp(address), is_tls }) => {
                let found = address.to_socket_addrs().into_iter().flatten();
                found.map(|address| (is_tls, address)).collect()
            }
            _ => BTreeSet::new(),
        }
    };
    !addresses(url).is_disjoint(&addresses(other))
}

/// Reads `name=url,name=url`; a name may come several times.
pub(crate) fn parse_cluster(text: &str) -> Result<BTreeMap<String, Vec<String>>, Error> {
    let mut cluster: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for part in text.split(',').map(str::trim).filter(|part| !part.is_empty()) {
        let (name, url) =
            part.split_once('=').ok_or_else(|| Error::Flag(format!("--initial-cluster: {part} is not name=URL")))?;
        Endpoint::parse(url)?;
        cluster.entry(name.to_owned()).or_default().push(url.to_owned());
    }
    Ok(cluster)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_are_equal_if_they_resolve_to_the_same_address() {
        assert!(is_same_place("http://localhost:2380", "http://127.0.0.1:2380"));
        for other in ["https://127.0.0.1:2380", "http://127.0.0.1:2381", "http://127.0.0.2:2380", "unix://x"] {
            assert!(!is_same_place("http://127.0.0.1:2380", other), "{other}");
        }
        let urls = |urls: &[&str]| urls.iter().map(|url| (*url).to_owned()).collect::<Vec<_>>();
        let some = urls(&["http://localhost:1"]);
        let others = urls(&["http://127.0.0.1:1", "http://127.0.0.1:2"]);
        assert!(are_same_places(&some, &others[..1]) && !are_same_places(&some, &others));
    }

    #[test]
    fn a_cluster_is_read_as_etcd_writes_it() {
        let cluster = parse_cluster("a=http://1.2.3.4:1,b=http://h:2,a=http://1.2.3.4:3").unwrap();
        assert_eq!(cluster["a"], ["http://1.2.3.4:1", "http://1.2.3.4:3"]);
        assert_eq!(cluster["b"], ["http://h:2"]);
        for wrong in ["a", "a=h:1", "a=http://h"] {
            assert!(parse_cluster(wrong).is_err(), "{wrong}");
        }
    }
}
