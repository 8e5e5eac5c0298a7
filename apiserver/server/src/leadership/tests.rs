use super::*;
use crate::store::{Outcome, Store};
use crate::store_health::StoreHealth;
use crate::testing::RunningStore;
use std::net::SocketAddr;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;

async fn until_leading(lines: &mut mpsc::Receiver<Line>) -> Fence {
    loop {
        match lines.recv().await.expect("the campaign goes on") {
            Line::Leading { fence } => return Fence::parse(&fence).expect("a token"),
            Line::Lost => panic!("lost"),
            Line::Campaigning | Line::Alive => {}
        }
    }
}

fn enter(store: &Arc<Store>, identity: &str, server: SocketAddr, stop: &CancellationToken) -> mpsc::Receiver<Line> {
    enter_with(store, identity, server, stop, Arc::new(StoreHealth::new(stop.clone())))
}

fn enter_with(
    store: &Arc<Store>,
    identity: &str,
    server: SocketAddr,
    stop: &CancellationToken,
    store_health: Arc<StoreHealth>,
) -> mpsc::Receiver<Line> {
    let (sender, receiver) = mpsc::channel(64);
    let candidacy = Candidacy { name: "kube-scheduler".into(), identity: identity.into(), server, store_health };
    tokio::spawn(campaign(Arc::clone(store), candidacy, sender, stop.clone()));
    receiver
}

/// An API server address that no failure detector probes.
const SERVER: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 6443);

#[tokio::test]
async fn the_next_candidate_leads_as_soon_as_the_leader_hangs_up() {
    let (_running, store) = RunningStore::start().await;
    let stop = CancellationToken::new();
    let mut first = enter(&store, "a", SERVER, &stop);
    let fence = until_leading(&mut first).await;
    let mut second = enter(&store, "b", SERVER, &stop);
    assert_eq!(second.recv().await, Some(Line::Campaigning));
    assert_eq!(second.recv().await, Some(Line::Alive));
    drop(first);
    let started = std::time::Instant::now();
    let next = until_leading(&mut second).await;
    assert!(next.create_revision > fence.create_revision);
    assert!(started.elapsed() < std::time::Duration::from_secs(2), "took {:?}", started.elapsed());
    let stale = crate::store::Txn {
        checks: vec![fence.check()],
        puts: vec![("/r/x".into(), "1".into())],
        ..Default::default()
    };
    assert!(matches!(store.commit(&stale).await, Ok(Outcome::Failed(_))));
    stop.cancel();
}

#[tokio::test]
async fn a_leader_whose_server_cannot_serve_leads_until_another_candidate_can() {
    let (_running, store) = RunningStore::start().await;
    let stop = CancellationToken::new();
    let serving = CancellationToken::new();
    let mut first = enter_with(&store, "a", SERVER, &stop, Arc::new(StoreHealth::new(serving.clone())));
    let fence = until_leading(&mut first).await;

    // Twice the silence after which a successor takes over.
    serving.cancel();
    for _ in 0..8 {
        assert_eq!(first.recv().await, Some(Line::Alive));
    }

    let mut second = enter(&store, "b", SERVER, &stop);
    assert!(until_leading(&mut second).await.create_revision > fence.create_revision);
    while first.recv().await.expect("it is told") != Line::Lost {}
    stop.cancel();
}

/// The leader keeps renewing its lease, so only the failure detector can have ended its leadership.
#[tokio::test]
async fn the_next_candidate_leads_as_soon_as_the_leaders_server_is_dead_and_the_leader_is_told() {
    let (_running, store) = RunningStore::start().await;
    let stop = CancellationToken::new();
    let listener = TcpListener::bind(("127.0.0.1", xebec_machine::free_ports(1)[0])).await.expect("a port");
    let server = listener.local_addr().expect("bound");
    let mut first = enter(&store, "a", server, &stop);
    let fence = until_leading(&mut first).await;
    let mut second = enter(&store, "b", SERVER, &stop);
    let held = listener.accept().await.expect("the waiting candidate's server probes it");
    drop((listener, held));
    assert!(until_leading(&mut second).await.create_revision > fence.create_revision);
    while first.recv().await.expect("it is told") != Line::Lost {}
    stop.cancel();
}
