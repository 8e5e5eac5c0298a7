use super::*;
use crate::store::{Outcome, Store, Txn};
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

/// A candidacy on a new API server process. Its clones are on the same process.
fn candidacy(server: SocketAddr, serving: &CancellationToken) -> Candidacy {
    Candidacy {
        name: "kube-scheduler".into(),
        identity: "candidate".into(),
        server,
        store_health: Arc::new(StoreHealth::new(serving.clone())),
        has_better_peer: Arc::default(),
        abandoned: Arc::default(),
        packet_loss: Arc::default(),
        starvation: Arc::new(Starvation::fixed(false, false)),
    }
}

fn enter(store: &Arc<Store>, candidacy: &Candidacy, stop: &CancellationToken) -> mpsc::Receiver<Line> {
    let (sender, receiver) = mpsc::channel(64);
    tokio::spawn(campaign(Arc::clone(store), candidacy.clone(), sender, stop.clone()));
    receiver
}

/// An API server address that no failure detector probes.
const SERVER: SocketAddr = SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 6443);

#[tokio::test]
async fn the_next_candidate_leads_as_soon_as_the_leader_hangs_up() {
    let (_running, store) = RunningStore::start().await;
    let stop = CancellationToken::new();
    let ours = candidacy(SERVER, &stop);
    let mut first = enter(&store, &ours, &stop);
    let fence = until_leading(&mut first).await;
    let mut second = enter(&store, &ours, &stop);
    assert_eq!(second.recv().await, Some(Line::Campaigning));
    assert_eq!(second.recv().await, Some(Line::Alive));
    drop(first);
    let started = std::time::Instant::now();
    let next = until_leading(&mut second).await;
    assert!(next.create_revision > fence.create_revision);
    assert!(started.elapsed() < std::time::Duration::from_secs(2), "took {:?}", started.elapsed());
    let stale = Txn { checks: vec![fence.check()], puts: vec![("/r/x".into(), "1".into())], ..Default::default() };
    assert!(matches!(store.commit(&stale).await, Ok(Outcome::Failed(_))));
    stop.cancel();
}

#[tokio::test]
async fn a_leader_whose_server_cannot_serve_leads_until_another_candidate_can() {
    let (_running, store) = RunningStore::start().await;
    let stop = CancellationToken::new();
    let serving = CancellationToken::new();
    let failing = candidacy(SERVER, &serving);
    let mut first = enter(&store, &failing, &stop);
    let fence = until_leading(&mut first).await;

    // Twice the silence after which a successor takes over.
    serving.cancel();
    for _ in 0..8 {
        assert_eq!(first.recv().await, Some(Line::Alive));
    }

    let mut second = enter(&store, &Candidacy { abandoned: failing.abandoned, ..candidacy(SERVER, &stop) }, &stop);
    assert!(until_leading(&mut second).await.create_revision > fence.create_revision);
    while first.recv().await.expect("it is told") != Line::Lost {}
    stop.cancel();
}

#[tokio::test]
async fn a_leader_whose_server_lacks_a_cache_resigns_once_it_has_a_rival() {
    let (_running, store) = RunningStore::start().await;
    let stop = CancellationToken::new();
    let failing = candidacy(SERVER, &stop);
    let mut first = enter(&store, &failing, &stop);
    let fence = until_leading(&mut first).await;

    failing.has_better_peer.store(true, std::sync::atomic::Ordering::Relaxed);
    for _ in 0..3 {
        assert_eq!(first.recv().await, Some(Line::Alive));
    }

    let mut second = enter(&store, &Candidacy { abandoned: failing.abandoned, ..candidacy(SERVER, &stop) }, &stop);
    while first.recv().await.expect("it is told") != Line::Lost {}
    assert!(until_leading(&mut second).await.create_revision > fence.create_revision);
    stop.cancel();
}

#[tokio::test]
async fn a_starved_leader_gives_way_only_to_a_candidate_with_cpu_to_spare() {
    let (_running, store) = RunningStore::start().await;
    let stop = CancellationToken::new();
    let listeners = [(); 3].map(|()| std::net::TcpListener::bind("127.0.0.1:0").expect("a port"));
    let on_host = |index: usize, is_starved, has_spare_cpu| Candidacy {
        starvation: Arc::new(Starvation::fixed(is_starved, has_spare_cpu)),
        ..candidacy(listeners[index].local_addr().expect("bound"), &stop)
    };
    let make_a_tick_late = async || {
        tokio::time::pause();
        tokio::time::advance(std::time::Duration::from_millis(600)).await;
        tokio::time::resume();
    };

    let mut starved = enter(&store, &on_host(0, true, false), &stop);
    let fence = until_leading(&mut starved).await;
    let mut slow = enter(&store, &on_host(1, false, false), &stop);
    let has_asked = async || {
        store.get(&fence.key).await.expect("a response").0.expect("it leads").mod_revision > fence.create_revision
    };
    while !has_asked().await {
        make_a_tick_late().await;
        for _ in 0..4 {
            assert_eq!(starved.recv().await, Some(Line::Alive));
        }
    }

    let _quick = enter(&store, &on_host(2, false, true), &stop);
    let mut heartbeats = 0;
    while starved.recv().await.expect("it is told") != Line::Lost {
        heartbeats += 1;
        assert!(heartbeats < 60, "it has kept its leadership");
        if heartbeats % 4 == 0 {
            make_a_tick_late().await;
        }
    }
    until_leading(&mut slow).await;
    stop.cancel();
}

#[tokio::test]
async fn a_leader_whose_members_disk_has_stalled_resigns_once_it_has_a_rival() {
    let (_running, store) = RunningStore::start().await;
    let stop = CancellationToken::new();
    let serving = CancellationToken::new();
    let ours = candidacy(SERVER, &serving);
    let mut lines = enter(&store, &ours, &stop);
    until_leading(&mut lines).await;

    // Without renewals, the real member's latencies do not replace these.
    serving.cancel();
    let stalled = xebec_proto::Latencies { sync: std::time::Duration::from_secs(3), ..Default::default() };
    for _ in 0..3 {
        store.observe(0, Some(&stalled));
        assert_eq!(lines.recv().await, Some(Line::Alive));
    }

    // Only a key, so that no failure detector runs.
    let rival = Txn { puts: vec![(Fence::candidate_key(&ours.name, 1), "rival".into())], ..Txn::default() };
    store.commit(&rival).await.expect("a response");
    let mut heartbeats = 0;
    while lines.recv().await.expect("it is told") != Line::Lost {
        store.observe(0, Some(&stalled));
        heartbeats += 1;
    }
    assert!(heartbeats < 12, "it has only missed its renewals");
    stop.cancel();
}

#[tokio::test]
async fn a_leader_that_stops_reading_its_heartbeats_is_replaced_before_its_connection_ends() {
    let (_running, store) = RunningStore::start().await;
    let stop = CancellationToken::new();
    let ours = candidacy(SERVER, &stop);
    let mut hung = enter(&store, &ours, &stop);
    let fence = until_leading(&mut hung).await;

    let mut second = enter(&store, &ours, &stop);
    assert!(until_leading(&mut second).await.create_revision > fence.create_revision);
    assert!(hung.capacity() > 0, "a full queue would have ended the campaign too");
    stop.cancel();
}

/// The leader keeps renewing its lease, so only the failure detector can have ended its leadership.
#[tokio::test]
async fn the_next_candidate_leads_as_soon_as_the_leaders_server_is_dead_and_the_leader_is_told() {
    let (_running, store) = RunningStore::start().await;
    let stop = CancellationToken::new();
    let listener = TcpListener::bind(("127.0.0.1", xebec_machine::free_ports(1)[0])).await.expect("a port");
    let server = listener.local_addr().expect("bound");
    let mut first = enter(&store, &candidacy(server, &stop), &stop);
    let fence = until_leading(&mut first).await;
    let mut second = enter(&store, &candidacy(SERVER, &stop), &stop);
    let held = listener.accept().await.expect("the waiting candidate's server probes it");
    drop((listener, held));
    let is_told = async { while first.recv().await.expect("it is told") != Line::Lost {} };
    let (next, ()) = tokio::join!(until_leading(&mut second), is_told);
    assert!(next.create_revision > fence.create_revision);
    stop.cancel();
}

/// Each candidate has an election of its own and keeps renewing, so neither a failure detector nor expiry ends a leadership.
#[tokio::test]
async fn a_restarted_server_revokes_the_candidates_of_its_previous_process_and_no_others() {
    let (_running, store) = RunningStore::start().await;
    let stop = CancellationToken::new();
    let previous = candidacy(SERVER, &stop);
    let other = candidacy(SocketAddr::new(SERVER.ip(), SERVER.port() + 1), &stop);
    let restarted = candidacy(SERVER, &stop);

    let mut leaders = Vec::new();
    for (name, process) in [("a", &previous), ("b", &previous), ("c", &other), ("d", &restarted), ("e", &restarted)] {
        let mut lines = enter(&store, &Candidacy { name: name.into(), ..process.clone() }, &stop);
        leaders.push((name, until_leading(&mut lines).await, lines));
    }

    let mut standing = Vec::new();
    for (name, fence, _lines) in &leaders {
        let write = Txn { checks: vec![fence.check()], puts: vec![("/r/x".into(), "1".into())], ..Txn::default() };
        if matches!(store.commit(&write).await.expect("a response"), Outcome::Committed(_)) {
            standing.push(*name);
        }
    }
    assert_eq!(standing, ["c", "d", "e"]);
    stop.cancel();
}
