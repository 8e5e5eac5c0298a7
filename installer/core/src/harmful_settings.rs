//! Changes of the configuration with which a master is healthy, and its cluster is not. No trial on one master would show that, so
//! `xebec config apply` refuses them beforehand, and says how to reach the same end safely.

use crate::{args, plan::Refusal};

const ISSUER_FLAG: &str = "service-account-issuer";
const ISSUER_DEFAULT: &str = "https://kubernetes.default.svc.cluster.local";
const AUTHORIZATION_FLAG: &str = "authorization-mode";
const QUOTA_FLAG: &str = "quota-backend-bytes";

/// The entries of one configuration.
#[derive(Clone, Copy)]
pub struct Flags<'a> {
    pub apiserver: &'a [String],
    pub store: &'a [String],
}

/// What the cluster has that a change could harm.
#[derive(Clone, Copy, Default)]
pub struct Cluster {
    pub has_nodes: bool,
    pub store_bytes: u64,
}

/// Only what changes is judged, so that an earlier mistake blocks no repair.
///
/// # Errors
/// The change would harm the cluster.
pub fn check(before: Flags<'_>, after: Flags<'_>, cluster: Cluster) -> Result<(), Refusal> {
    check_issuers(before.apiserver, after.apiserver)?;
    check_authorizers(before.apiserver, after.apiserver, cluster)?;
    check_quota(before.store, after.store, cluster)
}

/// The values of a flag that may be repeated, or be a list.
fn values<'a>(entries: &'a [String], flag: &str, default: &'a str) -> Vec<&'a str> {
    let given = entries.iter().map(|entry| args::split(entry)).filter(|(name, _)| *name == flag);
    let all: Vec<_> = given.flat_map(|(_, list)| list.split(',')).collect();
    if all.is_empty() { default.split(',').collect() } else { all }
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
    use crate::testing::assert_refused;

    const CLUSTER: Cluster = Cluster { has_nodes: true, store_bytes: 1_000_000 };

    /// Each side's entries are separated by spaces, and count for both components.
    fn change(before: &str, after: &str, cluster: Cluster) -> Result<(), Refusal> {
        let [before, after] =
            [before, after].map(|text| text.split_whitespace().map(str::to_owned).collect::<Vec<_>>());
        check(Flags { apiserver: &before, store: &before }, Flags { apiserver: &after, store: &after }, cluster)
    }

    #[test]
    fn the_signing_issuer_is_replaced_in_two_steps() {
        let both = format!("service-account-issuer=https://new,{ISSUER_DEFAULT}");

        assert_refused(change("", "service-account-issuer=https://new", CLUSTER), &both);
        change("", &both, CLUSTER).unwrap();
        change(&both, "service-account-issuer=https://new", CLUSTER).unwrap();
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
