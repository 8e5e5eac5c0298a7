//! Changes of the configuration with which a master is healthy, and its cluster is not. No trial on one master would show that, so
//! `xebec config apply` refuses them beforehand, and says how to reach the same end safely.

use std::{net::IpAddr, time::Duration};

use ipnet::IpNet;

use crate::{args, plan::Refusal};

const ISSUER_FLAG: &str = "service-account-issuer";
const ISSUER_DEFAULT: &str = "https://kubernetes.default.svc.cluster.local";
const AUTHORIZATION_FLAG: &str = "authorization-mode";
const QUOTA_FLAG: &str = "quota-backend-bytes";
const AUDIENCES_FLAG: &str = "api-audiences";

const MOVE_DIRECTORY: &str = "stop this master, move the directory, and start it with the new value";
/// Flags on which what is stored depends, each with the effect of a change and what to do instead.
const FIXED_OF_STORE: [(&str, &str, &str); 4] = [
    ("name", "the member would not find itself in its cluster", "replace the master with one of the new name"),
    ("data-dir", "the member would start without its data", MOVE_DIRECTORY),
    ("wal-dir", "the member would start without its log", MOVE_DIRECTORY),
    (
        "force-new-cluster",
        "each master would become a cluster of its own",
        "if the quorum is lost, run `xebec restore --from-this-master`",
    ),
];
const FIXED_OF_APISERVER: [(&str, &str, &str); 2] = [
    ("etcd-prefix", "the API servers would find no stored object", "keep the prefix with which the cluster began"),
    (
        "service-cluster-ip-range",
        "the ClusterIPs of DNS and of the API would lie outside the range",
        "keep the range; cluster.secondaryServiceCIDR adds an IP family",
    ),
];

/// Below these, the cluster passes its trial, and fails at the first large object, burst or busy moment.
const REQUEST_BYTES_MIN: f64 = 1_048_576.0;
/// The default. A Service takes an operation for each address and port, and one for each quota.
const TRANSACTION_OPERATIONS_MIN: f64 = 128.0;
const QUERIES_PER_SECOND_MIN: f64 = 1.0;
const TIMEOUT_MIN: Duration = Duration::from_secs(5);
/// Heartbeats come every 10 s.
const GRACE_PERIOD_MIN: Duration = Duration::from_secs(15);
/// A node that is off for longer than its certificate lasts must join again.
const SIGNING_DURATION_MIN: Duration = Duration::from_secs(600);

/// The entries of one configuration.
#[derive(Clone, Copy)]
pub struct Flags<'a> {
    pub apiserver: &'a [String],
    pub store: &'a [String],
    pub scheduler: &'a [String],
    pub controllers: &'a [String],
}

/// What the cluster has that a change could harm.
#[derive(Clone, Copy, Default)]
pub struct Cluster {
    pub has_nodes: bool,
    pub has_several_masters: bool,
    pub store_bytes: u64,
}

/// Only what changes is judged, so that an earlier mistake blocks no repair.
///
/// # Errors
/// The change would harm the cluster.
pub fn check(before: Flags<'_>, after: Flags<'_>, cluster: Cluster) -> Result<(), Refusal> {
    check_fixed(before.store, after.store, &FIXED_OF_STORE)?;
    check_fixed(before.apiserver, after.apiserver, &FIXED_OF_APISERVER)?;
    check_issuers(before.apiserver, after.apiserver)?;
    check_audiences(before.apiserver, after.apiserver)?;
    check_authorizers(before.apiserver, after.apiserver, cluster)?;
    check_credentials(before.apiserver, after.apiserver)?;
    check_election(before.scheduler, after.scheduler, cluster)?;
    check_election(before.controllers, after.controllers, cluster)?;
    check_selection(before.controllers, after.controllers)?;
    check_node_ranges(before.controllers, after.controllers, cluster)?;
    check_minimums(before, after)?;
    check_quota(before.store, after.store, cluster)
}

/// `before` and `after` are the ranges of `cluster.loadBalancerAddresses`, and `in_use` the masters' addresses and the virtual IP.
///
/// # Errors
/// A new range has one of those.
pub fn check_pool(before: &[String], after: &[String], in_use: &[IpAddr]) -> Result<(), Refusal> {
    for range in after.iter().filter(|range| !before.contains(range)) {
        if let Some(address) = in_use.iter().find(|address| has_address(range, **address)) {
            return Err(Refusal::new(
                format!("a Service could get {address}, which the masters use, from the range {range}"),
                "leave the addresses of hosts and the virtual IP out of cluster.loadBalancerAddresses",
            ));
        }
    }
    Ok(())
}

/// `range` is `FIRST-LAST`, a CIDR, or one address. The cloud controller's flags reject anything else.
fn has_address(range: &str, address: IpAddr) -> bool {
    if let Ok(net) = range.parse::<IpNet>() {
        return net.contains(&address);
    }

    let (first, last) = range.split_once('-').unwrap_or((range, range));
    let ends = first.trim().parse::<IpAddr>().ok().zip(last.trim().parse().ok());
    ends.is_some_and(|(first, last)| (first..=last).contains(&address))
}

fn check_election(before: &[String], after: &[String], cluster: Cluster) -> Result<(), Refusal> {
    if !cluster.has_several_masters {
        return Ok(());
    }

    let [was_off, is_off] = [before, after].map(|entries| args::value(entries, "leader-elect") == Some("false"));
    if is_off && !was_off {
        return Err(Refusal::new("with leader-elect=false, all masters would act at once", "keep the election"));
    }

    let [old_name, new_name] = [before, after].map(|entries| args::value(entries, "leader-elect-resource-name"));
    if old_name != new_name {
        return Err(Refusal::new(
            "with another leader-elect-resource-name, two leaders would act during the change",
            "stop all masters, edit each one's file, and start them",
        ));
    }
    Ok(())
}

/// The list replaces the default, which is easily taken for an addition to it.
fn check_selection(before: &[String], after: &[String]) -> Result<(), Refusal> {
    let has_defaults = |entries: &[String]| {
        let mut lists =
            entries.iter().map(|entry| args::split(entry)).filter(|(flag, _)| *flag == "controllers").peekable();
        lists.peek().is_none() || lists.any(|(_, list)| list.split(',').any(|name| name.trim() == "*"))
    };
    if has_defaults(before) && !has_defaults(after) {
        return Err(Refusal::new(
            "without `*` in its list, `controllers` turns off all that it does not name",
            "begin the list with `*,`",
        ));
    }
    Ok(())
}

/// Only the next node that joins would show these.
fn check_node_ranges(before: &[String], after: &[String], cluster: Cluster) -> Result<(), Refusal> {
    if !cluster.has_nodes {
        return Ok(());
    }

    if changed(before, after, "allocate-node-cidrs") == Some("false") {
        let remedy = "turn it off only after another CNI plugin has taken over";
        return Err(Refusal::new("without allocate-node-cidrs, a new node would have no pod network", remedy));
    }
    for flag in ["node-cidr-mask-size", "node-cidr-mask-size-ipv4", "node-cidr-mask-size-ipv6"] {
        if args::value(before, flag) != args::value(after, flag) {
            let effect =
                format!("with another {flag}, a new node might get no range, or one that the others do not route");
            return Err(Refusal::new(effect, "keep the size that the nodes have"));
        }
    }
    Ok(())
}

fn check_minimums(before: Flags<'_>, after: Flags<'_>) -> Result<(), Refusal> {
    let numbers = [
        (before.store, after.store, "max-request-bytes", REQUEST_BYTES_MIN, "large objects could not be written"),
        (before.store, after.store, "max-txn-ops", TRANSACTION_OPERATIONS_MIN, "some Services could not be created"),
        (before.scheduler, after.scheduler, "kube-api-qps", QUERIES_PER_SECOND_MIN, "pods would wait for minutes"),
        (before.controllers, after.controllers, "kube-api-qps", QUERIES_PER_SECOND_MIN, "rollouts would stall"),
    ];
    for (before, after, flag, least, effect) in numbers {
        // 0 stands for the default, or for no limit.
        let is_low = |value: f64| value > 0.0 && value < least;
        if changed(before, after, flag).and_then(|value| value.parse().ok()).is_some_and(is_low) {
            return Err(Refusal::new(format!("with this {flag}, {effect}"), format!("set it to at least {least}")));
        }
    }

    let durations = [
        (before.apiserver, after.apiserver, "request-timeout", TIMEOUT_MIN, "requests would fail at each failover"),
        (
            before.controllers,
            after.controllers,
            "node-monitor-grace-period",
            GRACE_PERIOD_MIN,
            "healthy nodes would count as lost",
        ),
        (
            before.controllers,
            after.controllers,
            "cluster-signing-duration",
            SIGNING_DURATION_MIN,
            "a node that reboots would be locked out",
        ),
    ];
    for (before, after, flag, least, effect) in durations {
        let value = changed(before, after, flag).and_then(|value| xebec_duration::parse_or_seconds(value).ok());
        if value.is_some_and(|value| !value.is_zero() && value < least) {
            let remedy = format!("set it to at least {}s", least.as_secs());
            return Err(Refusal::new(format!("with this {flag}, {effect}"), remedy));
        }
    }
    Ok(())
}

/// The new value of a flag, unless it is the old one.
fn changed<'a>(before: &[String], after: &'a [String], flag: &str) -> Option<&'a str> {
    args::value(after, flag).filter(|value| args::value(before, flag) != Some(value))
}

/// The values of a flag that may be repeated, or be a list.
fn values<'a>(entries: &'a [String], flag: &str, default: &'a str) -> Vec<&'a str> {
    let given = entries.iter().map(|entry| args::split(entry)).filter(|(name, _)| *name == flag);
    let all: Vec<_> = given.flat_map(|(_, list)| list.split(',')).collect();
    if all.is_empty() { default.split(',').collect() } else { all }
}

fn check_fixed(before: &[String], after: &[String], fixed: &[(&str, &str, &str)]) -> Result<(), Refusal> {
    for (flag, effect, remedy) in fixed {
        let [before, after] =
            [before, after].map(|entries| args::value(entries, flag).filter(|value| *value != "false"));
        // Only a switch that is turned off takes nothing with it.
        let is_turned_off = after.is_none() && matches!(before, Some("" | "true"));
        if before != after && !is_turned_off {
            return Err(Refusal::new(format!("with this {flag}, {effect}"), *remedy));
        }
    }
    Ok(())
}

/// Without the flag, the only audience is the issuer that signs.
fn check_audiences(before: &[String], after: &[String]) -> Result<(), Refusal> {
    if args::value(after, AUDIENCES_FLAG).is_none() && args::value(before, AUDIENCES_FLAG).is_none() {
        return Ok(());
    }

    let [in_use, accepted] =
        [before, after].map(|entries| values(entries, AUDIENCES_FLAG, values(entries, ISSUER_FLAG, ISSUER_DEFAULT)[0]));
    if in_use.iter().any(|audience| accepted.contains(audience)) {
        return Ok(());
    }
    Err(Refusal::new(
        format!("the ServiceAccount tokens in use have the audience {}, and would be rejected", in_use[0]),
        format!(
            "set {AUDIENCES_FLAG}={},{}, and remove the old audience once its tokens have expired",
            accepted[0], in_use[0]
        ),
    ))
}

fn check_issuers(before: &[String], after: &[String]) -> Result<(), Refusal> {
    let signing = values(before, ISSUER_FLAG, ISSUER_DEFAULT)[0];
    let accepted = values(after, ISSUER_FLAG, ISSUER_DEFAULT);
    if accepted.contains(&signing) {
        return Ok(());
    }

    Err(Refusal::new(
        format!("every ServiceAccount token in use has the issuer {signing}, and would be rejected"),
        format!("set {ISSUER_FLAG}={},{signing}, and remove the old issuer once its tokens have expired", accepted[0]),
    ))
}

fn check_authorizers(before: &[String], after: &[String], cluster: Cluster) -> Result<(), Refusal> {
    let [before, after] = [before, after].map(|entries| values(entries, AUTHORIZATION_FLAG, "Node,RBAC"));
    let needed =
        [("Node", cluster.has_nodes, "the nodes"), ("RBAC", true, "the controllers, the scheduler and most users")];

    for (mode, is_needed, users) in needed {
        if is_needed && before.contains(&mode) && !after.contains(&mode) {
            return Err(Refusal::new(
                format!("without the authorizer {mode}, {users} would lose their permissions"),
                format!("keep it in {AUTHORIZATION_FLAG}, which replaces the default Node,RBAC"),
            ));
        }
    }
    Ok(())
}

/// Only the next machine that joins, or the next pod that calls the API, would show these.
fn check_credentials(before: &[String], after: &[String]) -> Result<(), Refusal> {
    if changed(before, after, "enable-bootstrap-token-auth") == Some("false") {
        let remedy = "delete the tokens instead, with `xebec token delete`";
        return Err(Refusal::new("without enable-bootstrap-token-auth, no machine could join", remedy));
    }

    let [was_off, is_off] =
        [before, after].map(|entries| values(entries, "disable-admission-plugins", "").contains(&"ServiceAccount"));
    if is_off && !was_off {
        return Err(Refusal::new(
            "without the admission plugin ServiceAccount, new pods would get no token",
            "set automountServiceAccountToken: false where pods should have none",
        ));
    }
    Ok(())
}

fn check_quota(before: &[String], after: &[String], cluster: Cluster) -> Result<(), Refusal> {
    let [before, after] = [before, after].map(|entries| args::value(entries, QUOTA_FLAG)?.parse::<u64>().ok());
    // 0 stands for the default.
    let Some(quota) = after.filter(|quota| *quota > 0 && before.is_none_or(|before| before == 0 || *quota < before))
    else {
        return Ok(());
    };

    // History grows between two compactions.
    let needed = cluster.store_bytes.saturating_mul(2);
    if quota >= needed {
        return Ok(());
    }
    Err(Refusal::new(
        format!("the store has {} bytes, so a quota of {quota} would stop all writes", cluster.store_bytes),
        format!("{QUOTA_FLAG} is in bytes, and must be at least {needed}"),
    ))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        setting_classes::{self, Class},
        testing::assert_refused,
    };

    const CLUSTER: Cluster = Cluster { has_nodes: true, has_several_masters: true, store_bytes: 1_000_000 };

    /// Each side's entries are separated by spaces, and count for all components.
    fn change(before: &str, after: &str, cluster: Cluster) -> Result<(), Refusal> {
        let [before, after] =
            [before, after].map(|text| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>());
        let [before, after] =
            [&before, &after].map(|all| Flags { apiserver: all, store: all, scheduler: all, controllers: all });
        check(before, after, cluster)
    }

    #[test]
    fn a_value_in_the_wrong_unit_is_refused_unless_it_is_already_there() {
        for low in [
            "max-request-bytes=1536",
            "max-txn-ops=3",
            "kube-api-qps=0.01",
            "request-timeout=60ms",
            "node-monitor-grace-period=6s",
        ] {
            assert_refused(change("", low, CLUSTER), "set it to at least");
            change(low, low, CLUSTER).unwrap();
            change(low, "", CLUSTER).unwrap();
        }
        change("", "kube-api-qps=0 request-timeout=5s max-request-bytes=1048576", CLUSTER).unwrap();
    }

    #[test]
    fn a_list_of_controllers_keeps_the_default_ones() {
        assert_refused(change("", "controllers=tokencleaner", CLUSTER), "begin the list");
        change("", "controllers=*,-ttl controllers=tokencleaner", CLUSTER).unwrap();
        change("controllers=a", "controllers=a,b", CLUSTER).unwrap();
    }

    #[test]
    fn new_machines_and_pods_keep_getting_credentials() {
        for (edit, effect) in [
            ("enable-bootstrap-token-auth=false", "no machine could join"),
            ("disable-admission-plugins=Other,ServiceAccount", "no token"),
        ] {
            assert_refused(change("", edit, CLUSTER), effect);
            change(edit, edit, CLUSTER).and(change(edit, "", CLUSTER)).unwrap();
        }
    }

    #[test]
    fn nodes_keep_getting_ranges_of_one_size() {
        for edit in ["allocate-node-cidrs=false", "node-cidr-mask-size-ipv4=16"] {
            assert_refused(change("", edit, CLUSTER), "a new node");
            change("", edit, Cluster { has_nodes: false, ..CLUSTER }).unwrap();
        }
    }

    #[test]
    fn a_new_pool_has_no_address_of_a_master() {
        let in_use = ["192.0.2.11".parse().unwrap()];
        let add = |range: &str| check_pool(&[], &[range.to_owned()], &in_use);

        for range in ["192.0.2.11", "192.0.2.0/28", "192.0.2.1 - 192.0.2.11"] {
            assert_refused(add(range), "could get 192.0.2.11");
            check_pool(&[range.to_owned()], &[range.to_owned()], &in_use).unwrap();
        }
        add("192.0.2.12-192.0.2.20").and(add("2001:db8::/64")).unwrap();
    }

    #[test]
    fn several_masters_keep_their_election() {
        assert_refused(change("", "leader-elect=false", CLUSTER), "would act at once");
        assert_refused(change("", "leader-elect-resource-name=a", CLUSTER), "two leaders");

        change("leader-elect=false", "", CLUSTER).unwrap();
        change("", "leader-elect=false", Cluster { has_several_masters: false, ..CLUSTER }).unwrap();
    }

    #[test]
    fn the_signing_issuer_is_replaced_in_two_steps() {
        let both = format!("service-account-issuer=https://new,{ISSUER_DEFAULT}");

        assert_refused(change("", "service-account-issuer=https://new", CLUSTER), &both);
        change("", &both, CLUSTER).unwrap();
        change(&both, "service-account-issuer=https://new", CLUSTER).unwrap();
    }

    #[test]
    fn an_audience_is_replaced_in_two_steps() {
        let both = format!("api-audiences=vault,{ISSUER_DEFAULT}");

        assert_refused(change("", "api-audiences=vault", CLUSTER), &both);
        assert_refused(change("api-audiences=vault", "", CLUSTER), "have the audience vault");
        change("", &both, CLUSTER).unwrap();
        change(&both, "api-audiences=vault", CLUSTER).unwrap();
    }

    #[test]
    fn a_flag_on_which_stored_data_depends_is_neither_set_nor_removed() {
        assert_refused(change("", "etcd-prefix=/a", CLUSTER), "would find no stored object");
        assert_refused(change("wal-dir=/a", "", CLUSTER), "move the directory");
        assert_refused(change("", "force-new-cluster", CLUSTER), "a cluster of its own");

        change("wal-dir=/a", "wal-dir=/a v=2", CLUSTER).unwrap();
        change("force-new-cluster", "", CLUSTER).unwrap();
        change("", "force-new-cluster=false", CLUSTER).unwrap();
    }

    #[test]
    fn what_is_refused_here_has_that_class() {
        let of_store = FIXED_OF_STORE.map(|(flag, ..)| flag).into_iter().chain([QUOTA_FLAG, "max-request-bytes"]);
        let of_apiserver = FIXED_OF_APISERVER.map(|(flag, ..)| flag).into_iter();
        let of_apiserver = of_apiserver.chain([ISSUER_FLAG, AUDIENCES_FLAG, AUTHORIZATION_FLAG, "request-timeout"]);

        for flag in of_store.map(|flag| ("store", flag)).chain(of_apiserver.map(|flag| ("apiserver", flag))) {
            let setting = setting_classes::all().find(|setting| setting.flag() == Some(flag)).unwrap();
            assert_eq!(setting.class, Class::Refused, "{flag:?}");
            assert!(change("", &setting.entries().join(" "), CLUSTER).is_err(), "{flag:?}");
        }
    }

    #[test]
    fn an_authorizer_that_is_needed_stays() {
        assert_refused(change("", "authorization-mode=RBAC", CLUSTER), "without the authorizer Node");
        assert_refused(change("", "authorization-mode=Node,Webhook", CLUSTER), "without the authorizer RBAC");

        change("", "authorization-mode=Node,RBAC,Webhook", CLUSTER).unwrap();
        change("", "authorization-mode=RBAC", Cluster { has_nodes: false, ..CLUSTER }).unwrap();
        change("authorization-mode=RBAC", "authorization-mode=RBAC v=2", CLUSTER).unwrap();
    }

    #[test]
    fn a_quota_is_not_lowered_to_the_stores_size_but_may_always_be_raised() {
        assert_refused(change("", "quota-backend-bytes=8192", CLUSTER), "at least 2000000");

        change("", "quota-backend-bytes=2000000", CLUSTER).unwrap();
        change("quota-backend-bytes=8192", "quota-backend-bytes=1500000", CLUSTER).unwrap();
        change("quota-backend-bytes=8192", "quota-backend-bytes=0", CLUSTER).unwrap();
    }
}
