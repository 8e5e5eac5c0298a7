//! Certificates that clients and other members show. TLS verifies the chain first; what a certificate of a trusted authority says is
//! read here.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::Result;
use xebec_pki::{Identity, Origin};

use super::{Target, join, outcome};
use crate::input::Input;

/// Where a certificate is shown from: the seed names this address.
const ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));

/// Who a certificate names, and whether its owner may come from an address.
pub struct Certificate;

impl Target for Certificate {
    fn seeds(&self) -> Result<Vec<Input>> {
        Ok(vec![Input::one(0, *include_bytes!("../../seeds/certificate.der"))])
    }

    fn run(&mut self, input: &Input) -> u64 {
        let Some(part) = input.parts.first() else { return 0 };
        let identity = match Identity::from_der(&part.bytes) {
            Ok(identity) => 1 + u64::from(identity.common_name.is_empty()),
            Err(error) => outcome(&error.to_string()),
        };
        let origin = match Origin::of(&part.bytes, ADDRESS) {
            Ok(Origin::Confirmed) => 1,
            Ok(Origin::Denied) => 2,
            Ok(Origin::Hosts(_)) => 3,
            Err(error) => outcome(&error.to_string()),
        };
        join(identity, origin)
    }
}
