//! The addresses that masters have had, as an annotation of the `kubernetes` Endpoints. A master that is down leaves the
//! endpoints, but no node may get a serving certificate for its address.

use std::net::IpAddr;

/// Its value is a comma-separated list, oldest first.
pub const ANNOTATION: &str = "xebec.io/known-masters";
/// Beyond this, the oldest addresses are forgotten.
const ADDRESSES_MAX: usize = 100;

/// The addresses in the annotation's value.
pub fn parse(value: &str) -> impl Iterator<Item = IpAddr> {
    value.split(',').take(ADDRESSES_MAX).filter_map(|address| address.parse().ok())
}

/// The annotation's value with the `live` masters added.
pub fn extended(value: &str, live: &[IpAddr]) -> String {
    let known: Vec<IpAddr> = parse(value).collect();
    let new = live.iter().filter(|address| !known.contains(address));
    let all: Vec<String> = known.iter().chain(new).map(ToString::to_string).collect();
    all[all.len().saturating_sub(ADDRESSES_MAX)..].join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_master_that_is_down_stays_known() {
        let live = [[192, 0, 2, 2].into(), [192, 0, 2, 3].into()];
        assert_eq!(extended("", &live), "192.0.2.2,192.0.2.3");
        assert_eq!(extended("192.0.2.1,192.0.2.2", &live), "192.0.2.1,192.0.2.2,192.0.2.3");
    }
}
