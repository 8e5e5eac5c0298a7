//! Flags that take one value, or one of each IP family with a comma between them, as upstream's do.

use std::{fmt::Display, net::IpAddr, str::FromStr};

use clap::{ArgMatches, Command};
use ipnet::IpNet;

/// A value parser that checks both values, and returns the first. [`SecondaryFamily`] gets the second.
pub fn primary<T: FromStr<Err: Display>>(text: &str) -> Result<T, String> {
    let parse = |text: &str| text.trim().parse::<T>().map_err(|error| format!("{text:?}: {error}"));
    let Some((first, second)) = text.split_once(',') else { return parse(text) };
    parse(second)?;
    if first.contains(':') == second.contains(':') {
        return Err("of two values, one must be IPv4 and the other IPv6".to_owned());
    }
    parse(first)
}

/// The second values of a command's flags with these names. Flatten it in first: parsing removes each later field's value
/// from the matches.
#[derive(Clone, Copy, Debug, Default, serde::Serialize, serde::Deserialize)]
#[non_exhaustive]
pub struct SecondaryFamily {
    /// Of `--cluster-cidr`.
    pub cluster_cidr: Option<IpNet>,
    /// Of `--service-cluster-ip-range`.
    pub service_cluster_ip_range: Option<IpNet>,
    /// Of `--node-ip`.
    pub node_ip: Option<IpAddr>,
}

fn second<T: FromStr>(matches: &ArgMatches, id: &str) -> Option<T> {
    matches.try_get_raw(id).ok()??.next()?.to_str()?.split_once(',')?.1.trim().parse().ok()
}

impl clap::FromArgMatches for SecondaryFamily {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self {
            cluster_cidr: second(matches, "cluster_cidr"),
            service_cluster_ip_range: second(matches, "service_cluster_ip_range"),
            node_ip: second(matches, "node_ip"),
        })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        let given = Self::from_arg_matches(matches)?;
        self.cluster_cidr = given.cluster_cidr.or(self.cluster_cidr);
        self.service_cluster_ip_range = given.service_cluster_ip_range.or(self.service_cluster_ip_range);
        self.node_ip = given.node_ip.or(self.node_ip);
        Ok(())
    }
}

impl clap::Args for SecondaryFamily {
    fn augment_args(command: Command) -> Command {
        command
    }

    fn augment_args_for_update(command: Command) -> Command {
        command
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pair_has_one_value_of_each_family() {
        assert_eq!(primary::<IpNet>("fd00::/48, 10.0.0.0/8").unwrap().to_string(), "fd00::/48");
        for text in ["10.0.0.0/8,11.0.0.0/8", "10.0.0.0/8,fd00::", "10.0.0.0/8,fd00::/48,fd01::/48", ""] {
            assert!(primary::<IpNet>(text).is_err(), "{text}");
        }
    }
}
