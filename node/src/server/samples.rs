//! Samples commands, to estimate the hottest keys, clients, users and commands.
//!
//! Each command is taken with the probability `2^-shift`, and then stands for `2^shift` commands.
//! The shift follows the load, so that a second has a few hundred samples at any rate.

use flotilla_base::text::printable;
use flotilla_topology::api::{ActivityRequest, Hot, NodeActivity};
use parking_lot::Mutex;
use std::cell::Cell;
use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};
use std::time::Instant;

/// After this many samples within a second, the probability is halved.
const SAMPLES_PER_SHIFT: usize = 256;
/// So a second has at most 6,144 samples, at four billion commands.
const SHIFT_MAX: u32 = 24;
/// Longer keys and names are cut off.
const NAME_BYTES_MAX: usize = 128;

thread_local!(static RANDOM: Cell<u32> = Cell::new(rand::random::<u32>() | 1));

/// A key or a client's name as text.
pub(super) fn shown(name: &[u8]) -> String {
    let more = if name.len() > NAME_BYTES_MAX { "..." } else { "" };
    printable(&name[..name.len().min(NAME_BYTES_MAX)]) + more
}

/// One command. Its names become text only when they are read, which is rare.
pub(crate) struct Sample {
    command: &'static str,
    key: Option<Box<[u8]>>,
    namespace: String,
    user: String,
    address: String,
    client_name: Box<[u8]>,
}

impl Sample {
    pub(crate) fn new(
        (command, key): (&'static str, Option<&[u8]>),
        namespace: &str,
        user: &str,
        (address, client_name): (&str, &[u8]),
    ) -> Sample {
        let cut = |name: &[u8]| name[..name.len().min(NAME_BYTES_MAX + 1)].into();
        let (namespace, user, address) = (namespace.into(), user.into(), address.into());
        Sample {
            command,
            key: key.map(cut),
            namespace,
            user,
            address,
            client_name: cut(client_name),
        }
    }
}

/// The samples of one second, each with the number of commands that it stands for.
type Second = Vec<(u32, Sample)>;

/// The samples of a node's last minute.
pub(crate) struct Samples {
    shift: AtomicU32,
    /// The current second, and when it began.
    current: Mutex<(Instant, Second)>,
    /// The earlier ones, the newest first.
    past: Mutex<VecDeque<(Instant, Arc<Second>)>>,
}

impl Default for Samples {
    fn default() -> Samples {
        let current = Mutex::new((Instant::now(), Vec::new()));
        Samples { shift: AtomicU32::new(0), current, past: Mutex::default() }
    }
}

impl Samples {
    /// Counts a command, which `describe` describes if it is sampled.
    #[inline]
    pub(crate) fn offer(&self, describe: impl FnOnce() -> Sample) {
        // Xorshift: any fixed period would keep missing some commands of a regular client.
        let mut random = RANDOM.get();
        random ^= random << 13;
        random ^= random >> 17;
        random ^= random << 5;
        RANDOM.set(random);
        let shift = self.shift.load(Relaxed);
        if random.leading_zeros() >= shift {
            self.take(shift, describe());
        }
    }

    #[cold]
    fn take(&self, shift: u32, sample: Sample) {
        let (_, second) = &mut *self.current.lock();
        if second.len() < SAMPLES_PER_SHIFT * SHIFT_MAX as usize {
            second.push((1 << shift, sample));
        }
        if second.len().is_multiple_of(SAMPLES_PER_SHIFT) {
            self.shift.store((self.shift.load(Relaxed) + 1).min(SHIFT_MAX), Relaxed);
        }
    }

    /// Begins the next second.
    pub(super) fn advance(&self, now: Instant) {
        let mut past = self.past.lock();
        let (began, second) = std::mem::replace(&mut *self.current.lock(), (now, Vec::new()));
        let commands: u64 = second.iter().map(|(weight, _)| u64::from(*weight)).sum();
        let shift = (commands / SAMPLES_PER_SHIFT as u64).checked_ilog2().map_or(0, |log| log + 1);
        self.shift.store(shift.min(SHIFT_MAX), Relaxed);
        past.push_front((began, Arc::new(second)));
        past.truncate(ActivityRequest::WINDOW_SECONDS_MAX as usize);
    }

    /// The rates of the last whole seconds.
    pub(super) fn hottest(&self, seconds: usize) -> NodeActivity {
        let (window, end) = {
            let past = self.past.lock();
            (Vec::from_iter(past.iter().take(seconds).cloned()), self.current.lock().0)
        };
        let Some(&(began, _)) = window.last() else { return NodeActivity::default() };
        let seconds = (end - began).as_secs_f64().max(1.0);
        let samples = || window.iter().flat_map(|(_, second)| second.iter());
        let by = |name: fn(&Sample) -> Option<(String, &str)>| {
            let named =
                samples().filter_map(|(weight, it)| Some((name(it)?, *weight, &*it.address)));
            ranked(named, seconds)
        };
        NodeActivity {
            per_second: samples().map(|(weight, _)| u64::from(*weight)).sum::<u64>() as f64
                / seconds,
            keys: by(|it| Some((shown(it.key.as_deref()?), &it.namespace))),
            clients: by(|it| {
                let host = it.address.rsplit_once(':').map_or(&*it.address, |(host, _)| host);
                Some((format!("{host} {}", shown(&it.client_name)).trim_end().to_owned(), ""))
            }),
            users: by(|it| Some((shown(it.user.as_bytes()), ""))),
            commands: by(|it| Some((it.command.to_owned(), ""))),
            ..NodeActivity::default()
        }
    }
}

/// Adds up the weights of each name in its namespace, and finds its busiest address.
fn ranked<'s>(
    samples: impl Iterator<Item = ((String, &'s str), u32, &'s str)>,
    seconds: f64,
) -> Vec<Hot> {
    let mut counts = HashMap::<_, HashMap<&str, u64>>::new();
    for (name, weight, address) in samples {
        *counts.entry(name).or_default().entry(address).or_default() += u64::from(weight);
    }
    let hot = |((name, namespace), addresses): ((String, &str), HashMap<&str, u64>)| {
        let busiest = addresses.iter().max_by_key(|(address, count)| (**count, **address));
        let busiest = busiest.map(|(address, _)| address.to_string()).unwrap_or_default();
        let per_second = addresses.values().sum::<u64>() as f64 / seconds;
        Hot { name, namespace: shown(namespace.as_bytes()), per_second, busiest }
    };
    let mut all = Vec::from_iter(counts.into_iter().map(hot));
    all.sort_by(|a, b| b.per_second.total_cmp(&a.per_second).then_with(|| a.name.cmp(&b.name)));
    all.truncate(ActivityRequest::ROWS_MAX);
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_hot_key_is_found_at_any_rate_with_a_bounded_number_of_samples() {
        RANDOM.set(7);
        let (samples, mut now) = (Samples::default(), Instant::now());
        samples.advance(now);
        for rate in [2_000_000_u32, 50, 20_000] {
            for second in 0..6 {
                for n in 0..rate {
                    let cold = n.to_be_bytes();
                    let command = ("get", Some(if n % 5 == 0 { b"hot\n" } else { &cold[..] }));
                    samples.offer(|| Sample::new(command, "default", "app", ("h:1", b"")));
                }
                let most = if second == 0 { 16 } else { 2 } * SAMPLES_PER_SHIFT;
                assert!(samples.current.lock().1.len() <= most, "second {second} at {rate}");
                now += Duration::from_secs(1);
                samples.advance(now);
            }
            let NodeActivity { per_second, keys, clients, .. } = samples.hottest(5);
            let is_near = |found: f64, real: u32| (0.7..1.3).contains(&(found / f64::from(real)));
            assert!(is_near(per_second, rate) && is_near(keys[0].per_second, rate / 5), "{keys:?}");
            assert_eq!(
                [&*keys[0].name, &clients[0].name, &clients[0].busiest],
                ["hot\\n", "h", "h:1"]
            );
        }
    }
}
