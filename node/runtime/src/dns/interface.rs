//! The interface that has the address of cluster DNS.

use std::net::IpAddr;

use futures::TryStreamExt as _;
use rtnetlink::{Handle, LinkDummy, LinkUnspec};

use crate::routes::{self, Error};

/// Calico takes a node's address from the newest interface, but skips those whose name begins with `dummy`.
pub(crate) const NAME: &str = "dummy-xebec";
/// Its name up to release 0.2.
const FORMER_NAME: &str = "xebec-dns";
/// The interface that takes the address where the kernel has no dummy interfaces.
const LOOPBACK: &str = "lo";

/// Creates the dummy interface unless it exists, and gives it the address.
pub(super) async fn assign(interface: &str, address: IpAddr) -> Result<(), Error> {
    let (handle, _connection) = routes::connect()?;
    let index = match find(&handle, interface).await {
        Ok(index) => index,
        Err(_) => create(&handle, interface).await?,
    };

    handle.link().set(LinkUnspec::new_with_index(index).up().build()).execute().await?;
    handle.address().add(index, address, ipnet::IpNet::from(address).prefix_len()).replace().execute().await?;
    if interface == NAME {
        delete(&handle, FORMER_NAME).await?;
    }
    Ok(())
}

/// Removes the dummy interface of an earlier run.
pub(crate) async fn remove() -> Result<(), Error> {
    let (handle, _connection) = routes::connect()?;
    delete(&handle, NAME).await?;
    delete(&handle, FORMER_NAME).await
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
