use super::*;
use crate::store::{Compare, Outcome, Txn};
use crate::testing::RunningStore;
use bytes::Bytes;
use std::collections::BTreeMap;

fn decode() -> Decode {
    Arc::new(|_, value, revision| Ok(Entry::new(revision, serde_json::Map::new(), BTreeMap::new(), value.clone())))
}

async fn put(store: &Store, key: &str, value: &'static str) -> i64 {
    let (current, _) = store.get(key).await.expect("answer");
    let mod_revision = current.map_or(0, |kv| kv.mod_revision);
    let txn = Txn {
        checks: vec![Compare::Unchanged { key: key.into(), mod_revision }],
        puts: vec![(key.into(), Bytes::from_static(value.as_bytes()))],
        ..Txn::default()
    };
    match store.commit(&txn).await.expect("answer") {
        Outcome::Committed(revision) => revision,
        Outcome::Failed(_) => panic!("conflict"),
    }
}

#[tokio::test]
async fn a_cache_shows_what_was_written_before_and_after_it_began() {
    let (_running, store) = RunningStore::start().await;
    let stop = CancellationToken::new();
    put(&store, "/r/pods/a/x", "1").await;
    put(&store, "/r/pods/a/y", "1").await;
    put(&store, "/r/podsother", "1").await;

    let caches = Caches::new(Arc::clone(&store), stop.clone());
    let cache = caches.cache("/r/pods/", decode);
    let limit = Duration::from_secs(10);
    assert!(cache.wait(1, limit).await);
    if cache.is_exact() {
        // A revision of another resource is reached by asking for progress.
        let other = put(&store, "/r/other", "1").await;
        assert!(cache.wait(other, limit).await);
    }

    let (snapshot, revision, mut cursor) = cache.snapshot_and_cursor();
    assert_eq!(snapshot.keys().map(ToString::to_string).collect::<Vec<_>>(), ["a/x", "a/y"]);

    let last = put(&store, "/r/pods/a/x", "2").await;
    assert!(last > revision);
    let batch = cursor.next().await.expect("events");
    assert_eq!((batch.revision, batch.events.len()), (last, 1));
    assert_eq!(batch.events[0].previous.as_ref().map(|entry| entry.json()), Some("1".into()));
    assert!(cache.wait(last, limit).await);

    stop.cancel();
}

#[tokio::test]
async fn a_resumed_watch_is_not_taken_for_a_broken_one_while_nothing_is_written() {
    let (_running, store) = RunningStore::start().await;
    let last = put(&store, "/r/pods/a/x", "1").await;
    let cache = Cache::new(Source { prefix: "/r/pods/".into(), decode: decode() });
    feed::fill(&cache, &store, feed::HISTORY_REVISIONS).await.expect("filled");
    tokio::select! {
        _ = feed::follow(&cache, &store) => panic!("the first watch ended"),
        reached = cache.wait(last, Duration::from_secs(10)) => assert!(reached),
    }
    let resumed = tokio::time::timeout(store.timeouts.silence() + PROGRESS_INTERVAL, feed::follow(&cache, &store));
    assert!(resumed.await.is_err() || !cache.is_exact(), "the second watch ended");
}

#[tokio::test]
async fn a_cache_starts_in_the_present_if_its_history_is_large() {
    let (_running, store) = RunningStore::start().await;
    let value = Bytes::from(vec![b'x'; 1 << 20]);
    for _ in 0..=feed::HISTORY_BYTES_MAX / value.len() {
        let puts = vec![("/r/pods/a/x".to_owned(), value.clone())];
        store.commit(&Txn { puts, ..Txn::default() }).await.expect("a response");
    }

    let cache = Cache::new(Source { prefix: "/r/pods/".into(), decode: decode() });
    feed::fill(&cache, &store, feed::HISTORY_REVISIONS).await.expect("filled");

    assert!(cache.has_reached(store.current_revision().await.expect("a response")));
    assert_eq!(cache.snapshot().0.len(), 1);
}

#[tokio::test]
async fn a_cache_begins_anew_when_the_store_was_restored() {
    let (mut running, store) = RunningStore::start().await;
    let stop = CancellationToken::new();
    let mut last = 0;
    for value in ["1", "2", "3"] {
        last = put(&store, "/r/pods/a/x", value).await;
    }
    let cache = Caches::new(Arc::clone(&store), stop.clone()).cache("/r/pods/", decode);
    let limit = Duration::from_secs(20);
    assert!(cache.wait(last, limit).await);
    let (_, _, mut cursor) = cache.snapshot_and_cursor();
    running.lose_everything().await;
    // Under a revision that the cache has seen: it must not pass for known.
    let revision = put(&store, "/r/pods/a/y", "1").await;
    assert!(revision < last);
    let next = tokio::time::timeout(limit, cursor.next()).await.expect("watchers are told");
    assert!(next.is_err());
    assert!(cache.wait(revision, limit).await);
    assert_eq!(cache.snapshot().0.keys().map(ToString::to_string).collect::<Vec<_>>(), ["a/y"]);
    stop.cancel();
}

#[test]
fn a_volume_in_protobuf_is_selected_by_its_driver_and_node() {
    use xebec_api::typed::local_volume::{DRIVER_FIELD, NODE_FIELD};

    let csi = serde_json::json!({"driver": "d", "volumeHandle": "h", "volumeAttributes": {"node": "n"}});
    let volume = serde_json::json!({"metadata": {"name": "v"}, "spec": {"csi": csi}});
    let kind = xebec_api::GroupVersionKind::new("", "v1", "PersistentVolume");
    let stored = xebec_api::codec::encode_envelope(&kind, &volume).expect("encodes");

    let entry = Entry::of_protobuf(1, stored.into()).expect("decodes");

    assert_eq!(["metadata.name", DRIVER_FIELD, NODE_FIELD].map(|name| entry.field(name)), ["v", "d", "n"].map(Some));
}
