//! Rules that let pods' traffic pass an iptables FORWARD chain that drops by default, as Docker and ufw leave it.
//!
//! They must be in that chain's own table: an accept in one table does not override a drop in another. For the same reason
//! they cannot weaken a NetworkPolicy.

use ipnet::IpNet;

/// Our chain in the table `filter`.
pub const CHAIN: &str = "XEBEC-FORWARD";

/// The input of `iptables-restore --noflush` for a table that `iptables -S` printed as `listing`; `None` if pods' traffic passes.
pub fn accept_pods(listing: &str, cluster_cidr: IpNet) -> Option<String> {
    let forward: Vec<&str> = listing.lines().filter_map(|line| line.strip_prefix("-A FORWARD ")).collect();
    let final_drop = forward.iter().position(|rule| *rule == "-j DROP" || rule.starts_with("-j REJECT"));
    if final_drop.is_none() && !listing.lines().any(|line| line == "-P FORWARD DROP") {
        return None;
    }

    // The last two are kube-proxy's, for a node port whose endpoint is no pod.
    let range = cluster_cidr.trunc();
    let matches = [
        &format!("-s {range}"),
        &format!("-d {range}"),
        "-m mark --mark 0x4000/0x4000",
        "-m conntrack --ctstate RELATED,ESTABLISHED",
    ];
    let rules = matches.map(|packets| format!("-A {CHAIN} {packets} -j ACCEPT\n")).concat();

    // As late as possible, so that the administrator's own rules come first.
    let position = final_drop.unwrap_or(forward.len());
    let has_jump = forward[..position].contains(&format!("-j {CHAIN}").as_str());
    if has_jump && listing.contains(&rules) {
        return None;
    }

    let jump = if has_jump { String::new() } else { format!("-I FORWARD {} -j {CHAIN}\n", position + 1) };
    Some(format!("*filter\n:{CHAIN} - [0:0]\n{rules}{jump}COMMIT\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn input(listing: &str) -> Option<String> {
        accept_pods(listing, "10.244.0.0/16".parse().unwrap())
    }

    #[test]
    fn a_chain_that_accepts_by_default_is_left_alone() {
        assert_eq!(input("-P INPUT DROP\n-P FORWARD ACCEPT\n-A FORWARD -s 192.0.2.1/32 -j DROP\n"), None);
    }

    #[test]
    fn pods_are_accepted_once_and_just_before_the_default() {
        let rejecting = input("-P FORWARD ACCEPT\n-A FORWARD -j REJECT --reject-with icmp-host-prohibited\n").unwrap();
        assert!(rejecting.contains("-I FORWARD 1 -j XEBEC-FORWARD"), "{rejecting}");

        let docker = "-P FORWARD DROP\n-A FORWARD -j DOCKER-USER\n";
        let added = input(docker).unwrap();
        assert!(added.contains("-s 10.244.0.0/16 -j ACCEPT") && added.contains("-I FORWARD 2 "), "{added}");
        assert_eq!(input(&(docker.to_owned() + &added.replace("-I FORWARD 2", "-A FORWARD"))), None);
    }
}
