//! The interface that has the address of cluster DNS.

use std::net::IpAddr;

use futures::TryStreamExt as _;
use netlink_packet_route::address::{AddressAttribute, AddressScope};
use rtnetlink::{Handle, LinkDummy, LinkUnspec};

use crate::routes::{self, Error};

/// Calico takes a node's address from the newest interface, but skips those whose name begins with `dummy`.
pub(crate) const NAME: &str = "dummy-xebec";
/// Its name up to release 0.2.
const FORMER_NAME: &str = "xebec-dns";
/// The interface that takes the address where the kernel has no dummy interfaces.
const LOOPBACK: &str = "lo";
/// Tells our address there from the administrator's. Only IPv4 has labels.
const LOOPBACK_LABEL: &str = "lo:xebec";

/// Creates the dummy interface unless it exists, and gives it the address.
pub(super) async fn assign(interface: &str, address: IpAddr) -> Result<(), Error> {
    let (handle, _connection) = routes::connect()?;
    let index = match find(&handle, interface).await {
        Ok(index) => index,
        Err(_) => create(&handle, interface).await?,
    };

    handle.link().set(LinkUnspec::new_with_index(index).up().build()).execute().await?;
    let mut request = handle.address().add(index, address, ipnet::IpNet::from(address).prefix_len()).replace();
    if address.is_ipv4() && index == find(&handle, LOOPBACK).await? {
        request.message_mut().attributes.push(AddressAttribute::Label(LOOPBACK_LABEL.to_owned()));
    }
    request.execute().await?;

    if interface == NAME {
        delete(&handle, FORMER_NAME).await?;
    }
    Ok(())
}

/// Removes the addresses of earlier runs that are not `wanted`, and the dummy interface with the last one.
pub(crate) async fn remove_others(wanted: &[IpAddr]) -> Result<(), Error> {
    let (handle, _connection) = routes::connect()?;
    if wanted.is_empty() {
        delete(&handle, NAME).await?;
        delete(&handle, FORMER_NAME).await?;
    }

    let dummy = find(&handle, NAME).await.ok();
    let present: Vec<_> = handle.address().get().execute().try_collect().await?;
    for message in present {
        let has = |attribute| message.attributes.contains(&attribute);
        let is_on_dummy = Some(message.header.index) == dummy && message.header.scope != AddressScope::Link;
        let is_ours = is_on_dummy || has(AddressAttribute::Label(LOOPBACK_LABEL.to_owned()));
        if is_ours && !wanted.iter().any(|address| has(AddressAttribute::Address(*address))) {
            handle.address().del(message).execute().await?;
        }
    }
    Ok(())
}

async fn create(handle: &Handle, interface: &str) -> Result<u32, Error> {
    let created = handle.link().add(LinkDummy::new(interface).build()).execute().await;
    // The server of the other IP family may have been first.
    match (find(handle, interface).await, created) {
        (Err(_), Err(error)) => {
            tracing::info!(interface, %error, "failed to create a dummy interface; assigning the DNS address to the loopback interface");
            find(handle, LOOPBACK).await
        }
        (found, _) => found,
    }
}

async fn delete(handle: &Handle, name: &str) -> Result<(), Error> {
    if let Ok(index) = find(handle, name).await {
        handle.link().del(index).execute().await?;
    }
    Ok(())
}

/// The index of a link; one that does not exist is an error of the query.
async fn find(handle: &Handle, name: &str) -> Result<u32, Error> {
    let mut links = handle.link().get().match_name(name.to_owned()).execute();
    let link = links.try_next().await?.ok_or(rtnetlink::Error::RequestFailed)?;
    Ok(link.header.index)
}
