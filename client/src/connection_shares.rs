//! A listener's connections, shared fairly among its clients.
//!
//! A client may use whatever is free, so that many users behind one address lose nothing. A full listener still accepts: it
//! closes the oldest connection of the client that holds the most. A client is an address until it has authenticated.

use std::{
    collections::{BTreeMap, HashMap},
    net::IpAddr,
    sync::Arc,
};

use parking_lot::Mutex;
use tokio_util::sync::CancellationToken;

/// One in this many connections is kept for clients that have not authenticated yet. Beyond that they displace only each other.
const UNAUTHENTICATED_DIVISOR: usize = 8;

/// The open connections of one listener. Clones share them.
#[derive(Clone, Debug)]
pub struct ConnectionShares(Arc<Mutex<Table>>);

/// One connection's place in the listener, until it is dropped or displaced.
#[derive(Debug)]
pub struct Slot {
    shares: ConnectionShares,
    id: u64,
    displaced: CancellationToken,
}

#[derive(Clone, Debug, PartialEq, Eq, Hash)]
enum Client {
    Address(IpAddr),
    Named(String),
}

#[derive(Debug, Default)]
struct Table {
    connections_max: usize,
    next_id: u64,
    owners: HashMap<u64, Client>,
    /// Ids grow, so a client's first connection is its oldest.
    clients: HashMap<Client, BTreeMap<u64, CancellationToken>>,
}

impl ConnectionShares {
    /// For a listener that serves at most `connections_max` connections at a time.
    pub fn new(connections_max: usize) -> Self {
        Self(Arc::new(Mutex::new(Table { connections_max, ..Table::default() })))
    }

    /// Admits a connection from `address`, and displaces another if the listener is full.
    pub fn admit(&self, address: IpAddr) -> Slot {
        self.admit_client(Client::Address(address.to_canonical()))
    }

    /// Like [`admit`](Self::admit), for a client that has authenticated.
    pub fn admit_named(&self, name: &str) -> Slot {
        self.admit_client(Client::Named(name.to_owned()))
    }

    fn admit_client(&self, client: Client) -> Slot {
        let mut table = self.0.lock();
        if table.owners.len() >= table.connections_max
            && let Some(victim) = table.victim()
            && let Some(displaced) = table.remove(victim)
        {
            displaced.cancel();
        }

        let slot = Slot { shares: self.clone(), id: table.next_id, displaced: CancellationToken::new() };
        table.next_id += 1;
        table.insert(slot.id, client, slot.displaced.clone());
        slot
    }
}

impl Slot {
    /// Runs `connection` to its end. Returns `None` if the slot is displaced or closed first, which drops `connection`.
    pub async fn serve<T>(&self, connection: impl Future<Output = T>) -> Option<T> {
        self.displaced.run_until_cancelled(connection).await
    }

    /// Ends the connection that it serves.
    pub fn close(&self) {
        self.displaced.cancel();
    }

    /// Whether it had to make room for another connection.
    pub fn is_displaced(&self) -> bool {
        !self.shares.0.lock().owners.contains_key(&self.id)
    }

    /// Counts the connection for the authenticated client `name` from now on.
    pub fn assign_to(&self, name: &str) {
        let mut table = self.shares.0.lock();
        if let Some(displaced) = table.remove(self.id) {
            table.insert(self.id, Client::Named(name.to_owned()), displaced);
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.shares.0.lock().remove(self.id);
    }
}

impl Table {
    fn insert(&mut self, id: u64, client: Client, displaced: CancellationToken) {
        self.owners.insert(id, client.clone());
        self.clients.entry(client).or_default().insert(id, displaced);
    }

    fn remove(&mut self, id: u64) -> Option<CancellationToken> {
        let client = self.owners.remove(&id)?;
        let connections = self.clients.get_mut(&client)?;
        let displaced = connections.remove(&id);
        if connections.is_empty() {
            self.clients.remove(&client);
        }
        displaced
    }

    /// The oldest connection of the client that holds the most.
    fn victim(&self) -> Option<u64> {
        let of_kind = |is_named: bool| {
            let clients = self.clients.iter().filter(move |(client, _)| matches!(client, Client::Named(_)) == is_named);
            clients.map(|(_, connections)| connections)
        };
        let unauthenticated: usize = of_kind(false).map(BTreeMap::len).sum();
        let candidates = of_kind(unauthenticated <= self.connections_max / UNAUTHENTICATED_DIVISOR);

        let oldest = |connections: &BTreeMap<u64, CancellationToken>| connections.keys().next().copied();
        candidates
            .max_by_key(|connections| (connections.len(), std::cmp::Reverse(oldest(connections))))
            .and_then(oldest)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(host: u8) -> IpAddr {
        IpAddr::from([192, 0, 2, host])
    }

    fn open(slots: &[Slot]) -> usize {
        slots.iter().filter(|slot| !slot.displaced.is_cancelled()).count()
    }

    #[tokio::test]
    async fn a_client_that_fills_the_listener_displaces_only_itself() {
        let shares = ConnectionShares::new(16);
        let before = shares.admit(address(1));
        let flood: Vec<Slot> = (0..100).map(|_| shares.admit(address(2))).collect();
        let after = shares.admit(address(3));

        assert_eq!(open(&flood), 14);
        assert_eq!(flood[0].serve(std::future::pending::<()>()).await, None);
        assert_eq!(open(&[before, after]), 2);

        drop(flood);
        assert!(shares.0.lock().clients.is_empty());
    }

    #[test]
    fn many_addresses_do_not_displace_an_authenticated_client() {
        let shares = ConnectionShares::new(16);
        let user: Vec<Slot> = (0..12).map(|_| shares.admit(address(1))).collect();
        for slot in &user {
            slot.assign_to("alice");
        }

        let flood: Vec<Slot> = (0..100).map(|host| shares.admit(address(host))).collect();
        assert_eq!((open(&user), open(&flood)), (12, 4));
    }

    #[test]
    fn an_authenticated_client_cannot_keep_new_ones_out() {
        let shares = ConnectionShares::new(16);
        let modest = shares.admit_named("alice");
        let greedy: Vec<Slot> = (0..100).map(|_| shares.admit_named("bob")).collect();

        assert_eq!(open(&[modest, shares.admit(address(1)), shares.admit(address(1))]), 3);
        assert_eq!(open(&greedy), 13);
    }
}
