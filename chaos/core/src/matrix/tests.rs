use super::*;

/// Ten requests a second for 40 s. `wait_millis` gets the start of each in milliseconds.
fn service(judged_from: Duration, wait_millis: impl Fn(u64) -> Option<u64>) -> Service {
    let request = |began| Request { began: Duration::from_millis(began), waited: wait_millis(began).map(millis) };
    let requests: Vec<_> = (0..40_000).step_by(100).map(request).collect();
    Service::of("m1".to_owned(), &requests, judged_from).unwrap()
}

fn millis(count: u64) -> Duration {
    Duration::from_millis(count)
}

fn store(changes: usize, wait_millis: impl Fn(u64) -> Option<u64>) -> Measurement {
    let healthy = service(COMPARED_FROM, |_| Some(1));
    Measurement { services: vec![healthy, service(COMPARED_FROM, wait_millis)], changes }
}

fn virtual_ip(wait_millis: impl Fn(u64) -> Option<u64>) -> Measurement {
    Measurement { services: vec![service(OUTAGE_MAX, wait_millis)], changes: 1 }
}

#[test]
fn a_failover_shows_in_the_longest_wait_and_not_in_the_share() {
    let seen = service(COMPARED_FROM, |began| (began >= 2_000).then_some(5));

    assert_eq!(seen.succeeded_percent, 100.0);
    assert_eq!(seen.median_wait, millis(5));
    assert_eq!(seen.longest_wait, millis(2_005));
    assert_eq!(seen.normal_after, Some(millis(1_900)));
}

#[test]
fn quick_failures_do_not_lower_the_median() {
    let seen = service(COMPARED_FROM, |_| None);

    assert_eq!(seen.succeeded_percent, 0.0);
    assert_eq!(seen.median_wait, REQUEST_TIMEOUT);
    assert_eq!(seen.longest_wait, millis(39_900));
    assert_eq!(seen.normal_after, None);
}

#[test]
fn a_cell_that_ended_early_has_no_figures() {
    let early = Request { began: millis(100), waited: Some(millis(1)) };
    assert_eq!(Service::of("m1".to_owned(), &[early], COMPARED_FROM), None);
}

#[test]
fn one_member_that_fails_more_than_one_request_in_twenty_is_worse_than_etcd() {
    let etcd = store(1, |_| Some(5));
    let failing_every = |period| store(1, move |began| (began % period != 0).then_some(5));

    assert_eq!(failing_every(2_000).violations_beside(&etcd), [""; 0]);
    assert_eq!(failing_every(1_000).violations_beside(&etcd), ["90 % of the requests succeed, and 100 % on etcd"]);
}

#[test]
fn the_median_may_be_twice_that_of_etcd_or_negligible() {
    let is_worse = |ours, etcd| !store(0, |_| Some(ours)).violations_beside(&store(0, |_| Some(etcd))).is_empty();

    assert!(!is_worse(50, 2));
    assert!(is_worse(51, 2));
    assert!(!is_worse(600, 300));
    assert!(is_worse(601, 300));
}

#[test]
fn a_third_change_of_leader_needs_as_many_on_etcd() {
    let is_worse = |ours, etcd| !store(ours, |_| Some(5)).violations_beside(&store(etcd, |_| Some(5))).is_empty();

    assert!(!is_worse(2, 0));
    assert!(is_worse(3, 2));
    assert!(!is_worse(3, 3));
}

#[test]
fn the_virtual_ip_must_serve_again_in_time_and_go_on_serving() {
    assert_eq!(virtual_ip(|began| (began >= 9_000).then_some(5)).violations_at_virtual_ip(), [""; 0]);

    let late = virtual_ip(|began| (began >= 11_000).then_some(0));
    assert_eq!(late.violations_at_virtual_ip(), ["no request succeeds for 11.0s"]);

    let intermittent = virtual_ip(|began| (began % 2_000 < 1_000).then_some(5));
    assert_eq!(intermittent.violations_at_virtual_ip(), ["after 10s, 50 % of the requests succeed"]);
}
