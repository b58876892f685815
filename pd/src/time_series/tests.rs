use super::events::{Watcher, facts};
use super::exchange::{Follower, Pulled, respond};
use super::journal::{FILE, Journal};
use super::sample::{Sampler, forwarding_values};
use super::table::SERIES_MAX;
use super::track::{Chunk, MINUTES_KEPT, SECONDS_KEPT, Track};
use super::{Row, Tracks, Window};
use flotilla_topology::api::{
    ClusterHealth, ClusterMap, ClusterStatus, GroupLag, LagStages, LinkState, LinkStatus,
    LinkTraffic, NodeAddresses, NodeInfo, NodeUsage, PeerCluster,
};
use flotilla_topology::api::{Event, EventCaller, EventKind, EventLevel};
use flotilla_topology::ids::{ClusterId, GroupId};
use proptest::prelude::*;
use std::collections::BTreeSet;

const EAST: ClusterId = ClusterId(1);
const WEST: ClusterId = ClusterId(2);
/// The start of a minute.
const START: u64 = 1_800_000_000;

fn chunk(at: u64, values: &[(&str, f32)]) -> Chunk {
    let row: Row = values.iter().map(|(key, value)| ((*key).to_owned(), *value)).collect();
    let event = Event::new(at, EventLevel::Warn, "Down.".to_owned());
    Chunk::of_sample("east", at, &row, if at.is_multiple_of(50) { vec![event] } else { vec![] })
}

/// Records the seconds `START + n`, each with a lag of `n`.
fn record(tracks: &Tracks, seconds: impl Iterator<Item = u64>) {
    for n in seconds {
        tracks.merge(EAST, chunk(START + n, &[("lag_seconds@west", n as f32)]), START + n).unwrap();
    }
}

fn values(tracks: &Tracks, range: u64, step: u64, now: u64) -> Vec<Vec<Option<f32>>> {
    let points = tracks.points(Window::new(Some(range), Some(step)).unwrap(), now);
    points.series.into_iter().map(|series| series.values).collect()
}

#[test]
fn a_second_without_a_sample_is_a_gap() {
    let tracks = Tracks::new([EAST]);
    record(&tracks, [0, 1, 3].into_iter());
    let wanted = [None, Some(0.0), Some(1.0), None, Some(3.0), None];
    assert_eq!(values(&tracks, 6, 1, START + 4), [wanted]);
    assert_eq!(tracks.current(START + 4)["east"]["lag_seconds@west"], 3.0);
    assert!(tracks.current(START + 60).is_empty(), "an old sample is not the current one");
}

#[test]
fn a_minute_keeps_the_worst_lag_the_mean_rate_and_the_sum_of_conflicts() {
    let tracks = Tracks::new([EAST]);
    for (n, value) in [(0, 2.0), (30, 10.0), (59, 3.0), (121, 7.0)] {
        let keys = ["commands_per_second", "conflicts@type", "disk_free_bytes", "lag_seconds@west"];
        tracks.merge(EAST, chunk(START + n, &keys.map(|key| (key, value))), START + n).unwrap();
    }
    let wanted = [5.0, 15.0, 2.0, 10.0].map(|first| [Some(first), None, Some(7.0)]);
    assert_eq!(values(&tracks, 180, 60, START + 122), wanted);
}

#[test]
fn a_track_is_bounded_and_recovers_from_a_wrong_clock() {
    let mut track = Track::default();
    let last = START + 2 * 86_400;
    for at in (START..=last).step_by(25) {
        track.merge(chunk(at, &[("lag_seconds@west", 1.0)]), at).unwrap();
    }
    let sizes = (track.seconds.times.len(), track.minutes.times.len(), track.events.len());
    assert_eq!(sizes, (SECONDS_KEPT, MINUTES_KEPT, EventKind::State.kept()));
    let ahead = last + 1_000_000;
    track.merge(chunk(ahead, &[]), ahead).unwrap();
    let many: Row = (0..2 * SERIES_MAX).map(|n| (format!("conflicts@{n}"), 1.0)).collect();
    track.merge(Chunk::of_sample("east", last + 1, &many, vec![]), last + 1).unwrap();
    assert_eq!((track.until, track.seconds.times.back()), (last + 1, Some(&(last + 1))));
    assert_eq!(track.seconds.columns.len(), SERIES_MAX);
}

#[test]
fn a_copy_fills_its_gaps_once_and_follows_its_own_clock() {
    for skew in [0, 3_600] {
        let (source, copy) = (Tracks::new([EAST]), Tracks::new([EAST]));
        let mut follower = Follower::new(EAST);
        let mut pull = |now: u64| {
            for _ in 0..2 {
                loop {
                    let response = respond(&source, EAST, &follower.request(&copy), now).unwrap();
                    if follower.take(&response, &copy, now + skew) != Pulled::Part {
                        break;
                    }
                }
            }
        };
        record(&source, 0..120);
        pull(START + 119);
        // The outage is longer than the seconds are kept.
        record(&source, 120..4_200);
        let now = START + 4_199;
        pull(now);
        for (range, step) in [(3_600, 1), (86_400, 60)] {
            assert_eq!(values(&copy, range, step, now + skew), values(&source, range, step, now));
        }
        assert_eq!(copy.events(|_| true).len(), 4_200 / 50);
    }
}

const GOLDEN: &str = concat!(
    r#"{"cluster":1,"chunk":{"version":1,"name":"east","until":1800000001,"#,
    r#""minutes":{"times":[],"columns":{}},"seconds":{"times":[1800000000,1800000001],"#,
    r#""columns":{"lag_seconds@west":[0.0,1.0]}},"#,
    r#""events":[{"at":1800000000,"recorded":1800000000,"level":"warn","text":"Down."}]}}"#,
    "\n"
);

#[test]
fn the_journal_has_a_fixed_format_and_skips_what_it_cannot_read() {
    let dir = tempfile::tempdir().unwrap();
    let (path, now) = (dir.path().join(FILE), START + 3);
    let tracks = Tracks::new([EAST]);
    let mut journal = Journal::open(dir.path(), &tracks, START);
    record(&tracks, 0..2);
    journal.save(&tracks);
    assert_eq!(std::fs::read_to_string(&path).unwrap(), GOLDEN);
    record(&tracks, 2..4);
    journal.save(&tracks);
    let saved = std::fs::read_to_string(&path).unwrap();
    let later = GOLDEN.replace(r#""version":1"#, r#""version":2"#).replace("1.0]", "9.0]");
    std::fs::write(&path, format!("{later}garbage\n{saved}{}", &GOLDEN[..40])).unwrap();
    for _ in 0..2 {
        let loaded = Tracks::new([EAST]);
        Journal::open(dir.path(), &loaded, now).save(&loaded);
        assert_eq!(values(&loaded, 4, 1, now), values(&tracks, 4, 1, now));
        assert_eq!(loaded.events(|_| true).len(), 1);
    }
    assert_eq!(std::fs::read_to_string(&path).unwrap().lines().count(), 1, "it was rewritten");
}

proptest! {
    #[test]
    fn no_chunk_breaks_a_track(
        times in prop::collection::vec(prop_oneof![START - 200..START + 200, any::<u64>()], 0..8),
        column in prop::collection::vec(any::<Option<f64>>(), 0..8),
        until in prop_oneof![START - 200..START + 200, any::<u64>()],
        after in prop_oneof![START - 200..START + 200, any::<u64>()],
    ) {
        let table = serde_json::json!({ "times": times, "columns": { "a": column } });
        let chunk = serde_json::json!({
            "version": 1, "name": "east", "until": until, "events": [],
            "minutes": table, "seconds": table,
        });
        let tracks = Tracks::new([EAST]);
        tracks.merge(EAST, serde_json::from_value(chunk).unwrap(), START).unwrap();
        tracks.chunk(EAST, after, 3);
        for step in [1, 60] {
            let series = values(&tracks, 600, step, START);
            prop_assert!(series.iter().all(|values| values.len() as u64 == 600 / step));
        }
    }
}

/// East with node `n1`, and a link to west in two groups.
fn status(state: LinkState, lag: Option<f64>, backlog_entries: u64) -> ClusterStatus {
    let groups = [GroupId(1), GroupId(2)];
    let links = groups.map(|it| LinkStatus { backlog_entries, ..LinkStatus::new(it, WEST, state) });
    let lags = groups.map(|group| GroupLag { group, peer: WEST, seconds: lag }).into();
    let mut map = ClusterMap::new(EAST, "east");
    map.peers.push(PeerCluster { id: WEST, name: "west".into(), ..PeerCluster::default() });
    map.nodes.push(NodeInfo {
        name: "n1".into(),
        datacenter: "east".into(),
        addresses: NodeAddresses::default(),
        advertise: Default::default(),
        alive: true,
    });
    let health = Some(ClusterHealth { lags, ..ClusterHealth::default() });
    ClusterStatus { map, replicas: vec![], links: links.into(), problems: vec![], health }
}

#[test]
fn what_is_unknown_is_not_sampled_and_stages_are_weighted_by_batches() {
    let mut status = status(LinkState::Live, None, 0);
    let row = Sampler::default().sample(&status, 0);
    assert_eq!(row.keys().collect::<Vec<_>>(), ["backlog_bytes@west", "backlog_entries@west"]);
    for (link, (batches, network_seconds)) in status.links.iter_mut().zip([(3, 1.0), (1, 5.0)]) {
        let stages = Some(LagStages { batches, network_seconds, ..LagStages::default() });
        link.traffic = Some(LinkTraffic { writes_per_second: 4.0, bytes_per_second: 0.0, stages });
    }
    let row = Sampler::default().sample(&status, 0);
    assert_eq!((row["stage_network_seconds@west"], row["writes_per_second@west"]), (2.0, 8.0));
}

#[test]
fn estimates_exist_only_while_a_link_gains_or_ages() {
    let mut sampler = Sampler::default();
    let mut estimates = |second: u64, state, backlog| {
        let row = sampler.sample(&status(state, Some(400.0), backlog), second * 1000);
        ["catch_up_seconds@west", "backlog_limit_seconds@west"].map(|key| row.get(key).copied())
    };
    assert_eq!(estimates(0, LinkState::Disconnected, 900), [None, Some(86_000.0)]);
    assert_eq!(estimates(1, LinkState::CatchingUp, 1000), [None, None]);
    assert_eq!(estimates(2, LinkState::CatchingUp, 1100), [None, None], "it is not gaining");
    assert_eq!(estimates(3, LinkState::Live, 800), [Some(8.0), None]);
}

#[test]
fn forwarded_writes_add_up_and_have_the_latency_of_the_slowest_node() {
    let mut row = Row::new();
    forwarding_values(&mut row, &Default::default());
    assert!(row.is_empty());
    let nodes = serde_json::json!({
        "n1": {"done_per_second": 5, "p50_micros": 250_000, "p99_micros": 500_000},
        "n2": {"done_per_second": 2, "failed_per_second": 1, "p50_micros": 9, "p99_micros": 9},
        "n3": {},
    });
    forwarding_values(&mut row, &serde_json::from_value(nodes).unwrap());
    assert_eq!(Vec::from_iter(row.into_values()), [7.0, 1.0, 0.25, 0.5]);
}

#[test]
fn each_conflict_counts_once_also_across_a_restart_of_its_node() {
    let mut sampler = Sampler::default();
    let counted = [40, 45, 45, 2].map(|total| {
        let mut status = status(LinkState::Live, Some(0.0), 0);
        let usage = NodeUsage { conflicts: [("type".into(), total)].into(), ..Default::default() };
        status.health.as_mut().unwrap().usage.insert("n1".into(), usage);
        sampler.sample(&status, 0).get("conflicts@type").copied()
    });
    assert_eq!(counted, [None, Some(5.0), Some(0.0), Some(2.0)]);
}

#[test]
fn a_change_is_an_event_once_it_has_held_and_is_dated_when_it_began() {
    let (live, cut) = ((LinkState::Live, 0.1), (LinkState::Disconnected, 6.0));
    let story = [cut, live, live, live, live, cut, live, live, cut, cut, cut, live, live, live];
    let mut watcher = Watcher::default();
    let mut events = Vec::new();
    for (now, (state, lag)) in (0..).zip(story) {
        let facts = facts(&status(state, Some(lag), 1).into(), &BTreeSet::new(), Some(5.0));
        events.extend(watcher.observe("pd-1", facts, now).into_iter().map(|it| (it.at, it.text)));
    }
    let wanted = [
        (0, "PD `pd-1` is now the leader."),
        (8, "The link to `west` is disconnected."),
        (8, "The lag to `west` exceeds the RPO of 5 s."),
        (11, "The link to `west` is live."),
        (11, "The lag to `west` is back within the RPO of 5 s."),
    ];
    assert_eq!(events, wanted.map(|(at, text)| (at, text.to_owned())));
}

#[test]
fn a_call_outlasts_a_flapping_link_is_listed_once_and_shows_its_caller_to_no_open_route() {
    let (tracks, start) = (Tracks::new([ClusterId(1)]), 1_800_000_000);
    let caller = EventCaller::new("ada", "host:1".to_owned());
    let mut call = Event::of_call(EventKind::Operator, start * 1000, "Drop.".to_owned(), caller);
    for at in start..start + 3_000 {
        call.recorded = at;
        let mut events = vec![Event::new(at, EventLevel::Warn, "Down.".to_owned())];
        events.extend((at < start + 2).then(|| call.clone()));
        tracks.merge(ClusterId(1), Chunk::of_sample("east", at, &Row::new(), events), at).unwrap();
    }
    assert_eq!(tracks.events(|event| event.caller.is_some()).len(), 1);
    assert_eq!(
        serde_json::to_string(&tracks.open_events(Some(EventKind::Operator), 9)).unwrap(),
        r#"[{"at":1800000000,"cluster":"east","level":"info","text":"Drop.","kind":"operator"}]"#
    );
}
