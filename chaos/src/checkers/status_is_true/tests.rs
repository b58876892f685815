use super::*;
use std::ops::Range;

/// Every timeline has one event per second, for this long.
const SECONDS: u64 = 60;
const NEVER: Range<u64> = 0..0;

fn at(second: u64) -> Duration {
    Duration::from_secs(second)
}

fn instant(second: u64) -> Span {
    Span { from: at(second), to: at(second) }
}

fn status(problem: Range<u64>) -> Vec<Sample> {
    let health = |second| match problem.contains(&second) {
        true => Health::Problem("a node is down".to_owned()),
        false => Health::Healthy,
    };
    (0..SECONDS).map(|second| Sample { span: instant(second), health: health(second) }).collect()
}

fn writes(fails: impl Fn(u64) -> bool) -> Writes {
    let attempt = |second| Attempt {
        span: instant(second),
        error: fails(second).then(|| "TRYAGAIN no leader".to_owned()),
    };
    let attempts = (0..SECONDS).map(attempt).collect();
    Writes { cluster: "east".into(), node: "east-n1".into(), group: "3".into(), attempts }
}

/// East counts the seconds, and west reads `seen(second)`.
fn arrivals(seen: impl Fn(u64) -> u64) -> Arrivals {
    Arrivals {
        from: "east".into(),
        to: "west".into(),
        group: "3".into(),
        acks: (1..SECONDS).map(|second| (at(second), second)).collect(),
        reads: (0..SECONDS).map(|second| (at(second), seen(second))).collect(),
    }
}

fn frozen(during: Range<u64>) -> Arrivals {
    arrivals(|second| if during.contains(&second) { during.start - 1 } else { second })
}

fn timelines(east: Range<u64>, west: Range<u64>) -> Timelines {
    let status = [("east".to_owned(), status(east)), ("west".to_owned(), status(west))];
    Timelines { status: status.into(), ..Timelines::default() }
}

fn failing(during: Range<u64>, east: Range<u64>, west: Range<u64>) -> Timelines {
    Timelines { writes: vec![writes(|second| during.contains(&second))], ..timelines(east, west) }
}

fn lacking(arrivals: Arrivals, east: Range<u64>, west: Range<u64>) -> Timelines {
    Timelines { arrivals: vec![arrivals], ..timelines(east, west) }
}

fn passes(timelines: &Timelines) -> bool {
    check(timelines).violations.is_empty()
}

#[test]
fn writes_that_fail_for_ten_seconds_under_a_healthy_status_are_a_violation() {
    let findings = check(&failing(20..31, NEVER, NEVER));
    let [violation] = findings.violations.as_slice() else { panic!("{findings:?}") };
    assert_eq!(
        violation.to_string(),
        "status_is_true violated: every write to group 3 through east-n1 failed from 20.0 s to \
         30.0 s, while the status of east was healthy from 20.0 s to 30.0 s; last error: TRYAGAIN \
         no leader"
    );
    let findings = check(&failing(20..30, NEVER, NEVER));
    assert_eq!(findings, Findings { failed: at(9), hidden: at(9), ..Findings::default() });
}

#[test]
fn a_problem_must_appear_in_time_and_stay_while_writes_fail() {
    assert!(passes(&failing(10..50, 20..41, NEVER)));
    assert!(!passes(&failing(10..50, 21..50, NEVER)), "too late");
    assert!(!passes(&failing(10..50, 10..39, NEVER)), "cleared too early");
    assert!(!passes(&failing(10..50, NEVER, 0..SECONDS)), "another cluster's problem");
}

#[test]
fn an_acknowledged_write_ends_a_series_of_failures() {
    let writes = vec![writes(|second| second % 8 != 0)];
    assert!(passes(&Timelines { writes, ..timelines(NEVER, NEVER) }));
}

#[test]
fn slow_failures_count_from_request_to_reply() {
    let mut timelines = failing(NEVER, NEVER, NEVER);
    let attempt = |from, to| Attempt {
        span: Span { from: at(from), to: at(to) },
        error: Some("UNKNOWN".to_owned()),
    };
    timelines.writes[0].attempts = vec![attempt(10, 15), attempt(16, 21)];
    assert!(!passes(&timelines));
}

#[test]
fn time_without_observations_is_not_judged() {
    let unobserved = |span: Span| (at(15)..at(45)).contains(&span.from);
    let mut no_writes = failing(10..50, NEVER, NEVER);
    no_writes.writes[0].attempts.retain(|attempt| !unobserved(attempt.span));
    assert!(passes(&no_writes));
    let mut no_status = failing(10..50, NEVER, NEVER);
    no_status.status.get_mut("east").unwrap().retain(|sample| !unobserved(sample.span));
    assert!(passes(&no_status));
    let mut no_reads = frozen(10..50);
    no_reads.reads.retain(|(time, _)| *time < at(15) || *time >= at(50));
    assert!(passes(&lacking(no_reads, NEVER, NEVER)));
}

#[test]
fn a_write_that_is_missing_for_ten_seconds_under_a_healthy_status_is_a_violation() {
    let findings = check(&lacking(frozen(20..31), NEVER, NEVER));
    let [violation] = findings.violations.as_slice() else { panic!("{findings:?}") };
    assert_eq!(
        violation.what,
        "west lacked a write that group 3 of east had acknowledged from 20.0 s to 30.0 s, while \
         the status of both was healthy from 20.0 s to 30.0 s"
    );
    assert!(passes(&lacking(frozen(20..30), NEVER, NEVER)));
    assert!(!passes(&lacking(arrivals(|_| 0), NEVER, NEVER)), "nothing ever arrives");
}

#[test]
fn either_end_of_a_link_may_report_missing_writes() {
    assert!(passes(&lacking(frozen(10..50), 15..50, NEVER)));
    assert!(passes(&lacking(frozen(10..50), NEVER, 15..50)));
    assert!(passes(&lacking(frozen(10..50), 15..30, 30..50)));
    assert!(!passes(&lacking(frozen(10..50), 15..20, 35..50)));
}

#[test]
fn a_steady_lag_is_judged_by_the_age_of_each_write() {
    let lagging = |lag| lacking(arrivals(|second| second.saturating_sub(lag)), NEVER, NEVER);
    let findings = check(&lagging(6));
    assert_eq!(findings, Findings { missing: at(5), hidden: at(5), ..Findings::default() });
    assert!(!passes(&lagging(11)));
}

#[test]
fn a_write_that_has_arrived_once_is_not_missing_from_its_acknowledgement_on() {
    let briefly_empty = arrivals(|second| if second == 40 { 0 } else { second });
    assert!(passes(&lacking(briefly_empty, NEVER, NEVER)));
}
