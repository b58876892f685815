use super::directory::Directory;
use super::mailbox::{Closed, Push};
use super::tracking::{Tracker, Tracking};
use super::*;
use crate::server::clients::{ClientRecord, Clients};
use crate::server::{Budget, ClientPort};
use bytes::Bytes;
use flotilla_group::messages::feed::{Poll, SpaceId, SubscriptionCount, SubscriptionKind};
use flotilla_group::testing::{command, show, words};
use flotilla_model::{Audience, Message, MessageKind};
use flotilla_protocol::resp::{Protocol, Reply};
use proptest::prelude::*;
use std::sync::Arc;
use std::time::{Duration, Instant};

fn client(budget: &Arc<Budget>, output_bytes_max: usize) -> Arc<ClientRecord> {
    let entered =
        Arc::new(Clients::default()).enter(ClientPort::Plain, String::new(), String::new());
    entered.record.mailbox.open(budget.clone(), output_bytes_max);
    entered.record.clone()
}

fn pushed(client: &ClientRecord) -> Vec<String> {
    Pushes::take(client, Protocol::Resp3).map(|reply| show(&reply)).collect()
}

fn frame(bytes: usize) -> Push {
    Push::Frame(Arc::new(Reply::bulk(vec![0; bytes])))
}

fn poll(serial: u64, replaces: bool, pattern: &'static str, clients: u32) -> Poll {
    let (kind, name) = (SubscriptionKind::Pattern, pattern.into());
    Poll {
        space: SpaceId::Databases,
        instance: 1,
        serial,
        replaces,
        subscriptions: vec![SubscriptionCount { kind, name, clients }],
        wait: Duration::ZERO,
        keys: false,
        cursors: Vec::new(),
    }
}

#[test]
fn a_mailbox_is_charged_and_closes_at_its_limit_or_when_memory_runs_out() {
    let budget = Budget::new(1 << 20);
    let slow = client(&budget, 500_000);
    slow.mailbox.push(frame(600_000));
    assert_eq!(slow.mailbox.closed(), None, "one message may be larger than the limit");
    assert!(budget.used() > 500_000);
    let other = client(&budget, usize::MAX);
    other.mailbox.push(frame(700_000));
    assert_eq!(other.mailbox.closed(), None, "an empty queue takes any message");
    other.mailbox.push(frame(1));
    assert_eq!(other.mailbox.closed(), Some(Closed::Memory));
    slow.mailbox.push(frame(1));
    assert_eq!(slow.mailbox.closed(), Some(Closed::OutputLimit));
    assert_eq!((budget.used(), slow.mailbox.queued()), (0, (0, 0)));
}

#[test]
fn a_subscriber_gets_the_messages_before_a_gap_and_none_after_it() {
    let (space, client) = (Hub::default().space(SpaceId::Databases), client(&Budget::new(0), 9999));
    space.subscribe(SubscriptionKind::Channel, &"c".into(), &client).unwrap();
    let deliver = |kind, payload: &'static str| {
        space.deliver(&Message {
            kind,
            channel: "c".into(),
            payload: payload.into(),
            ships: false,
        });
    };
    deliver(MessageKind::Shard, "other");
    deliver(MessageKind::Notification, "before");
    space.close_subscribers();
    deliver(MessageKind::Plain, "after");
    assert_eq!(pushed(&client), ["*3 $7 message $1 c $6 before"]);
    assert_eq!(client.mailbox.closed(), Some(Closed::Gap));
}

#[test]
fn other_nodes_subscriptions_count_while_they_are_complete_and_recent() {
    let hub = Hub::default();
    let space = hub.space(SpaceId::Databases);
    let receivers = || space.receivers(MessageKind::Plain, b"news");
    assert!(!space.admit_poll("n2", &mut poll(1, false, "n*", 2)), "changes to an unknown state");
    assert_eq!(receivers(), 0);
    assert!(space.admit_poll("n2", &mut poll(2, true, "n*", 2)));
    assert!(space.admit_poll("n2", &mut poll(4, false, "*s", 1)));
    assert!(!space.admit_poll("n2", &mut poll(3, true, "x", 1)), "an outdated poll");
    assert_eq!(receivers(), 3);
    assert!(space.admit_poll("n2", &mut poll(5, false, "n*", 0)));
    assert_eq!(receivers(), 1);
    hub.trim(Instant::now() + Duration::from_secs(60));
    assert_eq!(receivers(), 0);

    let mut directory = Directory::default();
    assert!(directory.update("n2", &mut poll(1, true, "n*", 1), Instant::now()));
    let mut restarted = Poll { instance: 2, ..poll(1, false, "n*", 1) };
    assert!(!directory.update("n2", &mut restarted, Instant::now()));
    assert_eq!(directory.counts().count(), 0);
}

#[test]
fn counting_receivers_stops_at_its_budget_but_delivery_is_complete() {
    let (space, client) =
        (Hub::default().space(SpaceId::Databases), client(&Budget::new(1 << 30), 1 << 25));
    let channel = Bytes::from(vec![b'a'; 1 << 16]);
    for length in 1000..1020 {
        let pattern = Bytes::from("a".repeat(length) + "*");
        space.subscribe(SubscriptionKind::Pattern, &pattern, &client).unwrap();
    }
    assert_eq!(space.receivers(MessageKind::Plain, &channel), 20, "prefixes are cheap");
    let slow = Bytes::from(format!("*{}", "a".repeat(20_000)));
    space.subscribe(SubscriptionKind::Pattern, &slow, &client).unwrap();
    assert_eq!(space.receivers(MessageKind::Plain, &channel), 20);
    let (kind, channel) = (MessageKind::Plain, channel.slice(..20_100));
    assert_eq!(space.receivers(kind, &channel), 21);
    space.deliver(&Message { kind, channel, payload: Bytes::new(), ships: false });
    assert_eq!(client.mailbox.queued().0, 21);
}

#[test]
fn a_prefix_may_be_tracked_only_if_all_its_keys_may_be_read() {
    let user = flotilla_protocol::acl::User::from_rules(&["~a:*", "%R~r*", "%W~w*", "~q?*", "~k"]);
    let user = user.unwrap();
    let may = |prefix: &str| access::may_read_all(user.rights(), prefix.as_bytes());
    assert!(["a:", "a:1", "r"].into_iter().all(may));
    assert!(!["", "a", "w", "q?", "k"].into_iter().any(may));
}

#[test]
fn a_full_tracking_table_invalidates_the_keys_that_it_drops() {
    let (mut tracking, client) = (Tracking::with_limit(2000), client(&Budget::new(0), 60_000));
    tracking.enable(Tracker { client: client.clone(), redirect: None, prefixes: Vec::new() });
    let keys: Vec<Bytes> = (100..200).map(|number| number.to_string().into()).collect();
    keys.iter().for_each(|key| tracking.remember(client.id, key));
    let kept = tracking.keys();
    assert!((1..10).contains(&kept), "{kept}");
    let mut invalidated = pushed(&client);
    assert_eq!(invalidated.len(), keys.len() - kept);
    tracking.invalidate(&keys);
    invalidated.extend(pushed(&client));
    invalidated.sort();
    let each_once = (100..200).map(|number| format!("*2 $10 invalidate *1 $3 {number}"));
    assert_eq!(invalidated, each_once.collect::<Vec<_>>());
    assert_eq!((tracking.keys(), tracking.items()), (0, 0));
}

#[test]
fn monitor_lines_are_escaped_bounded_and_without_passwords() {
    let line = |text: &str| {
        monitor::line(Duration::from_micros(1_000_020), "default", "p", &command(text))
    };
    assert_eq!(line("set k a\"\r\n\u{1}"), r#"1.000020 [0 p] "set" "k" "a\"\r\n\x01""#);
    for secret in ["auth secret", "AUTH secret secret", "hello 3 AUTH secret secret setname n"] {
        assert!(!line(secret).contains("secret"), "{secret}");
    }
    let long = line(&format!("mset k {} k v", "x".repeat(2 << 20)));
    assert!(long.len() < (1 << 20) + 200 && long.ends_with("bytes)\" \"... (2 more arguments)\""));
}

proptest! {
    #[test]
    fn accepted_tracking_options_are_consistent(
        lines in prop::collection::vec("(on|off)( (bcast|optin|optout|noloop|prefix|redirect|1|a|ab|b)){0,5}", 1..4),
    ) {
        let mut current = None;
        for line in lines {
            let Ok(Some(given)) = TrackingOptions::parse(&words(&line), |id| id == 1) else { continue };
            let Ok(options) = given.on_top_of(current.as_ref()) else { continue };
            prop_assert_eq!(options.broadcast, !options.prefixes.is_empty());
            let modes = [options.broadcast, options.opt_in, options.opt_out];
            prop_assert!(modes.iter().filter(|is| **is).count() <= 1);
            current = Some(options);
        }
    }
}
