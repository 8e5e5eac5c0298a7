use super::*;

const DATABASE: &str = "local.1";

fn created() -> Vec<Event> {
    vec![Event::CreatedOnNode { database: DATABASE.into(), node: "n1".into() }]
}

fn wrote(row: u64) -> Vec<Event> {
    vec![Event::Wrote { database: DATABASE.into(), pod: "old".into(), row }]
}

fn starting() -> Vec<Event> {
    vec![Event::Starting { database: DATABASE.into(), pod: "new".into() }]
}

fn found(rows: u64, foreign: &str) -> Vec<Event> {
    vec![Event::Found { database: DATABASE.into(), pod: "new".into(), rows, foreign: foreign.into() }]
}

fn start(rows: u64) -> Vec<Event> {
    [starting(), found(rows, "")].concat()
}

fn on(node: &str, event: fn(String) -> Event) -> Vec<Event> {
    vec![event(node.into())]
}

fn mounted(node: &str, path: &str) -> Vec<Event> {
    vec![Event::Mounted { disk: "disk.1".into(), node: node.into(), path: path.into() }]
}

fn unmounted(path: &str) -> Vec<Event> {
    vec![Event::Unmounted { path: path.into() }]
}

fn detached(node: &str) -> Vec<Event> {
    vec![Event::Detached { disk: "disk.1".into(), node: node.into() }]
}

fn replay(history: &[Vec<Event>]) -> Result<Checker, String> {
    let mut checker = Checker::default();
    for event in history.concat() {
        checker.apply(event).map_err(|violation| violation.to_string())?;
    }
    Ok(checker)
}

#[test]
fn only_a_database_that_has_never_written_may_start_empty() {
    replay(&[created(), start(0), start(0)]).unwrap();

    let violation = replay(&[created(), start(0), wrote(1), start(0)]).unwrap_err();
    assert_eq!(violation, "the pod new of local.1 started on an empty directory");
}

#[test]
fn a_foreign_file_is_a_violation_at_the_first_start_too() {
    let violation = replay(&[created(), starting(), found(0, "local.7-row-1")]).unwrap_err();
    assert_eq!(violation, "the pod new of local.1 started on a foreign directory, which has local.7-row-1");
}

#[test]
fn a_start_must_find_the_rows_that_were_written_before_it_began() {
    replay(&[created(), wrote(2), starting(), wrote(3), found(2, "")]).unwrap();

    let violation = replay(&[created(), wrote(3), start(2)]).unwrap_err();
    assert_eq!(violation, "the pod new of local.1 found 2 of 3 rows");
}

#[test]
fn an_older_image_excuses_only_the_rows_since_and_only_on_its_node() {
    let rolled_back = |node: &str, rows: u64| {
        let taken = on(node, |node| Event::ImageTaken { node });
        let restored = on(node, |node| Event::ImageRestored { node });
        replay(&[created(), wrote(2), taken, wrote(5), restored, start(rows)])
    };

    rolled_back("n1", 2).unwrap();
    assert_eq!(rolled_back("n1", 1).unwrap_err(), "the pod new of local.1 found 1 of 2 rows");
    assert_eq!(rolled_back("n2", 2).unwrap_err(), "the pod new of local.1 found 2 of 5 rows");
}

#[test]
fn a_database_without_its_directory_is_lost_and_must_not_start() {
    let taken = on("n1", |node| Event::ImageTaken { node });
    let restored = on("n1", |node| Event::ImageRestored { node });
    let lost = on("n1", |node| Event::DiskLost { node });

    assert!(replay(&[taken.clone(), created(), wrote(1), restored.clone()]).unwrap().is_lost(DATABASE));
    assert!(replay(&[created(), wrote(1), lost.clone()]).unwrap().is_lost(DATABASE));
    assert!(!replay(&[created(), wrote(1), taken, lost.clone(), restored]).unwrap().is_lost(DATABASE));

    let violation = replay(&[created(), wrote(1), lost, start(0)]).unwrap_err();
    assert_eq!(violation, "the pod new of local.1 started on an empty directory");
}

#[test]
fn a_disk_is_detached_only_after_its_last_mount_or_a_power_loss() {
    let twice = [mounted("n1", "a"), mounted("n1", "b")].concat();
    replay(&[twice.clone(), unmounted("a"), unmounted("b"), detached("n1"), mounted("n2", "c")]).unwrap();
    replay(&[twice.clone(), on("n1", |node| Event::PoweredOff { node }), detached("n1")]).unwrap();

    let violation = replay(&[twice, unmounted("a"), detached("n1")]).unwrap_err();
    assert_eq!(violation, "the disk disk.1 was detached from n1, where it is mounted");
}

#[test]
fn a_disk_is_neither_mounted_nor_attached_on_two_nodes() {
    let attached = vec![Event::Attachments { disk: "disk.1".into(), nodes: vec!["n1".into(), "n2".into()] }];

    for history in [vec![attached], vec![mounted("n1", "a"), mounted("n2", "b")]] {
        assert_eq!(replay(&history).unwrap_err(), "the disk disk.1 is on two nodes: n1 and n2");
    }
}
