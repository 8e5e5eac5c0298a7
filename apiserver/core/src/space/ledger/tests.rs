use super::*;

const MIB: u64 = 1 << 20;
const CREATE: Write = write(0, MIB);
const REWRITE: Write = write(MIB, MIB);
const DELETE: Write = write(MIB, 0);
const MARK: Write = Write { is_deletion_step: true, ..REWRITE };

const fn write(old_bytes: u64, new_bytes: u64) -> Write {
    Write { old: Size::plain(old_bytes), new: Size::plain(new_bytes), is_deletion_step: false }
}

fn usage(used_mib: u64) -> StoreUsage {
    StoreUsage { used_bytes: used_mib * MIB, limit_bytes: 1_000 * MIB, is_full: false }
}

/// A store of 1,000 MiB, on a master with memory for 2,000.
fn ledger(used_mib: u64, stored_mib: &[(&str, u64)]) -> Ledger {
    let mut ledger = Ledger::new(Some(2_000 * MIB * MEMORY_PART));
    ledger.set_store_usage(usage(used_mib));
    ledger.set_objects(stored_mib.iter().map(|(name, mib)| ((*name).to_owned(), Size::plain(mib * MIB))).collect());
    ledger
}

fn code(ledger: &mut Ledger, namespace: &str, write: Write) -> u16 {
    ledger.admit(namespace, write).map_or_else(|status| status.code, |()| 200)
}

/// Returns how often it was admitted.
fn repeat_until_refused(ledger: &mut Ledger, namespace: &str, write: Write) -> u64 {
    let mut count = 0;
    while ledger.admit(namespace, write).is_ok() {
        ledger.record(namespace, write);
        count += 1;
        assert!(ledger.free_bytes() > 0, "the store is full");
    }
    count
}

fn end_all_periods(ledger: &mut Ledger) {
    for _ in 0..RECENT_PERIODS {
        ledger.end_period();
    }
}

#[test]
fn only_near_the_limit_and_only_the_largest_namespaces_are_refused() {
    assert_eq!(code(&mut ledger(790, &[("a", 790)]), "a", CREATE), 200);

    let mut full = ledger(810, &[("a", 400), ("b", 250), ("c", 150), ("d", 10)]);
    assert_eq!(["a", "b", "c", "d", "new"].map(|name| code(&mut full, name, CREATE)), [403, 403, 200, 200, 200]);
    assert_eq!(
        full.admit("a", CREATE).unwrap_err().message,
        "the store has used 810 of its 1000 MiB, and the namespace a holds 400 MiB: it may not grow until objects are deleted"
    );
}

#[test]
fn nobody_is_refused_for_what_the_system_or_many_small_namespaces_hold() {
    let mut system = ledger(900, &[("kube-system", 700), ("a", 200)]);
    assert_eq!(["kube-system", "a"].map(|name| code(&mut system, name, CREATE)), [200, 200]);

    let names: Vec<_> = (0..10).map(|number| number.to_string()).collect();
    let even: Vec<_> = names.iter().map(|name| (name.as_str(), 90)).collect();
    assert_eq!(code(&mut ledger(900, &even), "0", CREATE), 200);
}

#[test]
fn a_refused_namespace_may_delete_shrink_and_update() {
    let mut full = ledger(850, &[("a", 850)]);
    let growing_step = Write { is_deletion_step: true, ..write(5_000, 20_000) };

    for write in [DELETE, REWRITE, MARK, write(MIB, 1_000), write(5_000, 5_100), growing_step] {
        assert_eq!(code(&mut full, "a", write), 200, "{write:?}");
    }
    assert_eq!([write(0, 100), write(5_000, 20_000)].map(|write| code(&mut full, "a", write)), [403; 2]);
}

#[test]
fn small_updates_add_only_so_much() {
    let mut overrun = ledger(890, &[("a", 890)]);

    assert_eq!([write(5_000, 5_100), write(5_000, 5_000)].map(|write| code(&mut overrun, "a", write)), [403, 200]);
}

#[test]
fn a_resolved_policy_is_refused_last_and_only_if_it_is_large() {
    let passes = |used_mib, namespace, write| {
        ledger(used_mib, &[("a", used_mib)]).admit_resolved_policy(namespace, write).is_ok()
    };

    assert!(passes(850, "a", CREATE) && !passes(890, "a", CREATE));
    assert!(passes(890, "a", write(0, 1_000)) && passes(890, "a", REWRITE) && passes(890, "quiet", CREATE));
}

#[test]
fn a_rewrite_loop_is_compacted_early_then_throttled_and_forgotten_when_it_has_ended() {
    let mut ledger = ledger(10, &[("hot", 1), ("quiet", 9)]);
    let mut rewrites = 0;
    while ledger.admit("hot", REWRITE).is_ok() {
        ledger.record("hot", REWRITE);
        rewrites += 1;
        assert_eq!((ledger.needs_measurement(), ledger.needs_compaction()), (rewrites > 20, rewrites >= 590));
    }
    assert_eq!((rewrites, code(&mut ledger, "hot", REWRITE), code(&mut ledger, "quiet", CREATE)), (690, 429, 200));

    let report = ledger.report();
    let refused = report.namespaces.iter().map(|usage| (usage.name.as_str(), usage.is_refused));
    assert_eq!(refused.collect::<Vec<_>>(), [("hot", true), ("quiet", false)]);
    assert_eq!(report.shortage, Some(Shortage::Space));

    end_all_periods(&mut ledger);
    ledger.note_compaction();
    ledger.note_compaction();
    assert!(!ledger.needs_compaction());
    assert_eq!((ledger.report().shortage, ledger.report().namespaces[0].name.as_str()), (None, "quiet"));
}

#[test]
fn a_large_quiet_namespace_is_not_refused_for_anothers_loop() {
    let objects = [("hot", 1), ("quiet", 750)];
    let mut serving = ledger(751, &objects);
    repeat_until_refused(&mut serving, "hot", REWRITE);
    let mut idle = ledger(900, &objects);

    for ledger in [&mut serving, &mut idle] {
        assert_eq!([CREATE, REWRITE].map(|write| code(ledger, "quiet", write)), [200; 2]);
    }
}

#[test]
fn no_kind_of_loop_fills_the_store_and_each_leaves_room_for_its_deletion() {
    let shrinking = write(MIB, MIB / 3);
    for write in [REWRITE, write(30_000, 30_000), shrinking, CREATE] {
        let mut ledger = ledger(700, &[("a", 700)]);

        repeat_until_refused(&mut ledger, "a", write);

        assert_eq!([MARK, DELETE].map(|write| code(&mut ledger, "a", write)), [200; 2], "{write:?}");
    }
}

#[test]
fn a_deletion_is_spread_over_time_and_fills_no_store() {
    let mut ledger = ledger(820, &[("a", 820)]);

    assert_eq!(repeat_until_refused(&mut ledger, "a", MARK), 61);
    assert_eq!([MARK, DELETE].map(|write| code(&mut ledger, "a", write)), [429, 200]);
    assert!(ledger.needs_compaction());

    end_all_periods(&mut ledger);
    assert_eq!(code(&mut ledger, "a", MARK), 200);
}

#[test]
fn the_loops_of_many_namespaces_at_three_servers_leave_space() {
    let mut servers = [(); 3].map(|()| ledger(790, &[("quiet", 790)]));
    let mut used_mib = 790;

    for turn in 0..30 {
        let server = &mut servers[turn % 3];
        server.set_store_usage(usage(used_mib));
        used_mib += repeat_until_refused(server, &format!("hot-{}", turn / 3), write(MIB / 8, MIB / 8)) / 8;
    }

    assert!(used_mib < 1_000, "{used_mib}");
}

#[test]
fn the_largest_namespace_is_refused_also_if_the_count_cannot_explain_a_full_store() {
    assert_eq!(code(&mut ledger(940, &[("a", 500)]), "a", CREATE), 200);
    assert_eq!(code(&mut ledger(960, &[("a", 500)]), "a", CREATE), 403);
}

#[test]
fn a_store_that_is_filled_with_objects_keeps_its_history() {
    assert!(!ledger(700, &[("a", 700)]).needs_compaction());
}

#[test]
fn memory_bounds_the_objects_but_not_their_rewrites() {
    let mut ledger = ledger(100, &[("a", 1_999)]);
    assert_eq!(code(&mut ledger, "a", CREATE), 200);

    ledger.record("a", CREATE);
    assert_eq!([CREATE, REWRITE].map(|write| code(&mut ledger, "a", write)), [403, 200]);
    assert!(ledger.report().namespaces[0].is_refused && ledger.needs_count());

    ledger.record("a", DELETE);
    assert_eq!(code(&mut ledger, "a", CREATE), 200);
}

#[test]
fn the_namespace_that_takes_the_memory_is_refused_and_not_the_one_that_stores_most() {
    let mut ledger = ledger(400, &[("secrets", 300)]);
    let role = Write { new: Size { stored_bytes: MIB, memory_bytes: 20 * MIB }, ..CREATE };

    assert_eq!(repeat_until_refused(&mut ledger, "roles", role), 85);
    assert_eq!(code(&mut ledger, "secrets", CREATE), 200);
}

#[test]
fn objects_are_counted_again_after_growth_here_or_elsewhere() {
    assert!(Ledger::new(None).needs_count());

    let mut here = ledger(100, &[("a", 100)]);
    for _ in 0..32 {
        here.record("a", CREATE);
    }
    assert!(!here.needs_count());
    here.record("a", CREATE);
    assert!(here.needs_count());

    let mut elsewhere = ledger(100, &[("a", 100)]);
    elsewhere.set_store_usage(usage(200));
    assert!(elsewhere.needs_count());
}

#[test]
fn objects_are_counted_less_often_under_high_limits() {
    let usage = |used_mib| StoreUsage { limit_bytes: 100_000 * MIB, ..usage(used_mib) };
    let mut ledger = Ledger::new(Some(4_800 * MIB * MEMORY_PART));
    ledger.set_store_usage(usage(0));
    ledger.set_objects(HashMap::new());

    ledger.set_store_usage(usage(300));
    assert!(!ledger.needs_count());
    ledger.set_store_usage(usage(301));
    assert!(ledger.needs_count());
}
