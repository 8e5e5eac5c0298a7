//! Recording the journal: authors, restarts, gaps, and the copies of other masters.

use crate::world::{Api, Master, World, eventually};
use crate::{MAPS, map};
use bytes::Bytes;
use http::{Method, StatusCode};
use http_body_util::BodyExt as _;
use serde_json::json;
use std::os::unix::fs::PermissionsExt as _;
use xebec_journal_core::documents::{BLOCKS_PATH, BlocksQuery, JOURNAL_PATH, JournalState, PURGE_PATH, UNDO_PATH};
use xebec_journal_core::{Action, Author, Block, Entry, GapCause};

const FIRST: &str = "127.0.0.1";
const SECOND: &str = "127.0.0.2";

/// A master with a journal in the directory `name`, which can ask others for theirs.
async fn start(world: &World, host: &str, name: &str) -> Master {
    let file = |flag: &str, name: &str| format!("--{flag}={}", world.pki(name).display());
    let flags = [
        file("journal-dir", name),
        file("requestheader-client-ca-file", "front-proxy-ca.crt"),
        file("proxy-client-cert-file", "front-proxy-client.crt"),
        file("proxy-client-key-file", "front-proxy-client.key"),
        "--requestheader-username-headers=X-Remote-User".to_owned(),
        "--requestheader-group-headers=X-Remote-Group".to_owned(),
    ];

    let master = world.master(host, &flags.each_ref().map(String::as_str)).await;
    eventually("the journal is open", async || !state(&master.admin).await.cluster_id.is_empty()).await;
    master
}

async fn state(api: &Api) -> JournalState {
    let (code, state) = api.get(JOURNAL_PATH).await;
    assert_eq!(code, StatusCode::OK, "{state}");
    serde_json::from_value(state).expect("a JournalState")
}

/// The recorded changes of one key, once the journal has caught up.
async fn history(api: &Api, path: &str) -> Vec<Entry> {
    let cluster_id = u64::from_str_radix(&state(api).await.cluster_id, 16).expect("an ID");
    let query = BlocksQuery { cluster_id, first_revision: 1, last_revision: i64::MAX };
    let response = api.send(Method::GET, &query.url(xebec_api::url::escape), "", Bytes::new()).await;
    assert_eq!(response.status(), StatusCode::OK);

    let blocks = Block::decode_all(response.into_body().collect().await.expect("a body").to_bytes()).expect("blocks");
    let key = format!("/registry/{path}");
    blocks.iter().flat_map(|block| block.entries().expect("an index")).filter(|entry| entry.key == key).collect()
}

async fn has_map(api: &Api, name: &str) -> bool {
    !history(api, &format!("configmaps/default/{name}")).await.is_empty()
}

/// Returns the revision.
async fn create_map(api: &Api, name: &str) -> i64 {
    let created = api.create(MAPS, &map(name)).await;
    xebec_api::meta::resource_version(&created).parse().expect("a revision")
}

#[tokio::test]
async fn each_change_has_its_user_impersonator_client_and_address() {
    let world = World::new();
    let master = start(&world, FIRST, "journal").await;
    let admin = master.admin.with("user-agent", "kubectl/v1.35.0");
    let bob = admin.as_user("bob", &["system:masters"]);

    create_map(&admin, "a").await;
    assert_eq!(bob.merge(&format!("{MAPS}/a"), &json!({"data": {"a": "2"}})).await.0, StatusCode::OK);
    assert_eq!(admin.delete(&format!("{MAPS}/a?dryRun=All")).await.0, StatusCode::OK);
    assert_eq!(admin.delete(MAPS).await.0, StatusCode::OK);

    let by = |user: &str, impersonator: &str, verb: &str| Author {
        user: user.into(),
        impersonator: impersonator.into(),
        user_agent: "kubectl/v1.35.0".into(),
        address: FIRST.into(),
        verb: verb.into(),
        ..Author::default()
    };
    let expected = [
        (Action::Create, Some(by("kubernetes-admin", "", "create"))),
        (Action::Update, Some(by("bob", "kubernetes-admin", "patch"))),
        (Action::Delete, Some(by("kubernetes-admin", "", "deletecollection"))),
    ];
    let entries = history(&admin, "configmaps/default/a").await;
    let found: Vec<_> = entries.iter().map(|entry| (entry.action, entry.author.as_deref().cloned())).collect();
    assert_eq!(found, expected);

    let own = history(&admin, "namespaces/default").await;
    assert_eq!(own[0].author.as_ref().expect("an author").user, "system:apiserver");
    assert_eq!(std::fs::metadata(world.pki("journal")).expect("it exists").permissions().mode() & 0o777, 0o700);
}

#[tokio::test]
async fn the_journal_survives_a_compaction_and_a_restart() {
    let world = World::new();
    let master = start(&world, FIRST, "journal").await;
    let revision = create_map(&master.admin, "before").await;
    assert!(has_map(&master.admin, "before").await);
    master.stop().await;

    world.compact(revision).await;
    let master = start(&world, FIRST, "journal").await;
    create_map(&master.admin, "after").await;

    assert!(has_map(&master.admin, "before").await && has_map(&master.admin, "after").await);
    assert!(state(&master.admin).await.coverage.gaps.is_empty());
}

#[tokio::test]
async fn what_no_master_has_recorded_is_reported_as_a_gap() {
    let world = World::new();
    let master = start(&world, FIRST, "journal").await;
    create_map(&master.admin, "before").await;
    assert!(has_map(&master.admin, "before").await);
    master.stop().await;

    let without_journal = world.master(FIRST, &[]).await;
    let missed = create_map(&without_journal.admin, "missed").await;
    world.compact(missed).await;
    create_map(&without_journal.admin, "uncompacted").await;
    without_journal.stop().await;

    let master = start(&world, FIRST, "journal").await;
    assert!(has_map(&master.admin, "before").await && !has_map(&master.admin, "missed").await);
    assert_eq!(history(&master.admin, "configmaps/default/uncompacted").await[0].author, None);

    let gaps = state(&master.admin).await.coverage.gaps;
    assert_eq!((gaps.len(), gaps[0].last_revision, &gaps[0].cause), (1, missed, &GapCause::NotRecorded));
    let (_, self_check) = master.admin.get("/xebec.io/v1/selfcheck").await;
    assert_eq!(self_check["journal"]["gaps"][0]["message"], gaps[0].to_string());
}

#[tokio::test]
async fn a_master_that_was_down_or_is_new_gets_the_history_from_another() {
    let world = World::new();
    let first = start(&world, FIRST, "first").await;
    let second = start(&world, SECOND, "second").await;
    create_map(&first.admin, "before").await;
    assert!(has_map(&first.admin, "before").await);
    first.stop().await;

    let missed = create_map(&second.admin, "missed").await;
    assert!(has_map(&second.admin, "missed").await);
    world.compact(missed).await;

    for directory in ["first", "empty"] {
        let master = start(&world, FIRST, directory).await;
        eventually(directory, async || has_map(&master.admin, "missed").await).await;
        assert!(has_map(&master.admin, "before").await, "{directory}");
        assert!(state(&master.admin).await.coverage.gaps.is_empty(), "{directory}");
        master.stop().await;
    }
}

#[tokio::test]
async fn a_journal_that_cannot_be_written_fails_no_write_and_says_why() {
    let world = World::new();
    let below_a_file = format!("--journal-dir={}", world.pki("ca.crt/journal").display());
    let master = world.master(FIRST, &[&below_a_file]).await;

    create_map(&master.admin, "a").await;
    eventually("the failure is known", async || state(&master.admin).await.error.is_some()).await;
    let error = state(&master.admin).await.error.expect("it lasts");
    assert!(error.contains("ca.crt/journal"), "{error}");
    master.stop().await;
}

#[tokio::test]
async fn only_an_administrator_reads_blocks_purges_and_undoes_and_that_is_audited() {
    let world = World::new();
    let policy = json!({"apiVersion": "audit.k8s.io/v1", "kind": "Policy", "rules": [{"level": "Metadata"}]});
    std::fs::write(world.pki("policy.json"), policy.to_string()).expect("written");
    let file = |flag: &str, name: &str| format!("--{flag}={}", world.pki(name).display());
    let flags =
        [file("journal-dir", "journal"), file("audit-policy-file", "policy.json"), file("audit-log-path", "audit.log")];
    let master = world.master(FIRST, &flags.each_ref().map(String::as_str)).await;

    let purge = json!({"kind": "configmaps", "namespace": "default", "name": "purged-by-test"});
    for stranger in [world.client(&master.url, Some("alice")), world.client(&master.url, None)] {
        for path in [JOURNAL_PATH, BLOCKS_PATH] {
            assert_eq!(stranger.get(path).await.0, StatusCode::FORBIDDEN, "{path}");
        }
        for path in [PURGE_PATH, UNDO_PATH] {
            assert_eq!(stranger.post(path, &purge).await.0, StatusCode::FORBIDDEN, "{path}");
        }
    }

    let admin = &master.admin;
    assert_eq!(admin.get(PURGE_PATH).await.0, StatusCode::METHOD_NOT_ALLOWED);
    assert_eq!(admin.post(&format!("{PURGE_PATH}?dryRun=All"), &purge).await.0, StatusCode::BAD_REQUEST);
    assert_eq!(admin.post(PURGE_PATH, &purge).await.0, StatusCode::OK);

    let log = || std::fs::read_to_string(world.pki("audit.log")).expect("the log");
    eventually("the request is in the audit log", async || log().contains("purged-by-test")).await;
}

#[tokio::test]
async fn a_limit_without_a_directory_prevents_the_start() {
    let error = World::new().startup_error(&["--journal-retention=2d"]).await;
    assert!(error.contains("--journal-retention: requires --journal-dir"), "{error}");
}
