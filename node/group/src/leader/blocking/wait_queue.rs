//! The wait queue: which clients are blocked on which keys, and which is woken next. Pure state:
//! each call is given the time.
//!
//! Rules, for each key:
//! * Among the clients that want the key's type, the one that has waited longest is woken first.
//! * Clients are woken one at a time. The next is woken when a blocking command has popped and
//!   elements remain, or after [`NEXT_AFTER`], since the woken client may have disconnected.
//! * Keys serve their clients in the order in which they became ready. A key whose next client also
//!   waits for an earlier key is held until that key has served it or run empty.
//! * A stream wakes all clients of XREAD at once, and one consumer of each group at a time.
//!
//! Limitation: a new request can take an element ahead of the blocked clients.

use super::readers::Readers;
use super::{Wait, WaitResult};
use bytes::Bytes;
use flotilla_eval::StreamWait;
use flotilla_model::Type;
use flotilla_model::view::waited::AwaitedKeys;
use std::collections::{BTreeSet, HashMap};
use std::time::{Duration, Instant};
use tokio::sync::oneshot;

/// Maximum number of blocked clients in a group.
pub const WAITERS_MAX: usize = 8192;
/// Approximate memory limit for all blocked clients of a group.
pub const WAIT_QUEUE_BYTES_MAX: usize = 64 << 20;
/// How long a woken client has to pop before the next client is woken.
pub const NEXT_AFTER: Duration = Duration::from_millis(20);

/// Estimated memory of a blocked client, excluding its keys.
const WAITER_BYTES: usize = 384;
/// Estimated memory of each of its keys, excluding the name, if no other client waits for the key.
const KEY_BYTES: usize = 384;

/// Identifies a client within its wait queue.
pub type WaiterId = u64;

/// When a client began to wait, in microseconds since the queue was first used. May be negative.
pub(super) type Began = i64;

struct Waiter {
    names: Vec<Bytes>,
    /// One condition for each name, if the client waits for streams.
    conditions: Vec<StreamWait>,
    ty: Type,
    began: Began,
    until: Instant,
    bytes: usize,
    answer: oneshot::Sender<WaitResult>,
}

/// The clients that are blocked on one key.
#[derive(Default)]
struct KeyQueue {
    key: Bytes,
    /// Ordered by type, and then with the longest waiting first.
    waiting: BTreeSet<(u8, Began, WaiterId)>,
    /// The deadline by which the client that was woken last must pop.
    woken_until: Option<Instant>,
    /// The clients that wait for a stream.
    readers: Readers,
    /// Set while the key has elements and is serving clients.
    ready: Option<Ready>,
    /// The keys that are held until this one has served its next client.
    holds: BTreeSet<(u64, Bytes)>,
}

/// A key that has elements.
#[derive(Clone, Copy)]
struct Ready {
    /// Orders the keys by when they became ready.
    turn: u64,
    ty: Type,
}

/// The wait queue of one leader.
#[derive(Default)]
pub struct WaitQueue {
    opened: Option<Instant>,
    next: WaiterId,
    bytes: usize,
    waiters: HashMap<WaiterId, Waiter>,
    /// Indexed by the key's name. The overlay's `AwaitedKeys` holds the same names.
    queues: HashMap<Bytes, KeyQueue>,
    /// When each poll times out.
    poll_deadlines: BTreeSet<(Instant, WaiterId)>,
    /// When the next client of each key is woken, unless the previous one pops first.
    wake_deadlines: BTreeSet<(Instant, Bytes)>,
    turns: u64,
    /// Keys that are no longer held and must be served, by turn. Empty between calls.
    released: BTreeSet<(u64, Bytes)>,
}

impl WaitQueue {
    /// Queues a client. Returns its id and the names of its keys, which the caller must check now.
    /// If the queue is full, answers the client and returns `None`.
    pub fn enter(
        &mut self,
        wait: Wait,
        answer: oneshot::Sender<WaitResult>,
        now: Instant,
        waited: &mut AwaitedKeys,
    ) -> Option<(WaiterId, Vec<Bytes>)> {
        let key_bytes = |key: &Bytes| 3 * key.len() + KEY_BYTES;
        let bytes = WAITER_BYTES + wait.keys.iter().map(key_bytes).sum::<usize>();
        let fits = |wait_queue: &WaitQueue| {
            wait_queue.waiters.len() < WAITERS_MAX
                && wait_queue.bytes + bytes <= WAIT_QUEUE_BYTES_MAX
        };
        if !fits(self) {
            self.remove_disconnected(waited);
            self.serve_released(now, waited);
        }
        if !fits(self) {
            let _ = answer.send(WaitResult::Full); // the client may have disconnected
            return None;
        }
        let Some((keys, conditions)) = wait.split() else {
            let _ = answer.send(WaitResult::Nothing);
            return None;
        };
        let opened = *self.opened.get_or_insert(now);
        let micros = |time: Duration| i64::try_from(time.as_micros()).unwrap_or(i64::MAX);
        let began = micros(now.saturating_duration_since(opened)) - micros(wait.waited);
        let (id, until) = (self.next, now + wait.max);
        self.next += 1;
        let names: Vec<Bytes> = keys.iter().map(|key| waited.name_of(key)).collect();
        for (at, (name, key)) in names.iter().zip(keys).enumerate() {
            let queue = self.queues.entry(name.clone()).or_insert_with(|| {
                waited.add(name.clone());
                KeyQueue { key: key.clone(), ..KeyQueue::default() }
            });
            match conditions.get(at) {
                Some(condition) => queue.readers.insert(condition, began, id),
                None => drop(queue.waiting.insert((wait.ty.number(), began, id))),
            }
        }
        self.bytes += bytes;
        self.poll_deadlines.insert((until, id));
        let waiter =
            Waiter { names: names.clone(), conditions, ty: wait.ty, began, until, bytes, answer };
        self.waiters.insert(id, waiter);
        Some((id, names))
    }

    /// Whether a client still waits.
    pub fn has(&self, id: WaiterId) -> bool {
        self.waiters.contains_key(&id)
    }

    /// The key with this name, if a client is blocked on it or has just been woken for it.
    pub fn key(&self, name: &Bytes) -> Option<Bytes> {
        self.queues.get(name).map(|queue| queue.key.clone())
    }

    /// Updates the state of a key, and wakes its next client if possible. `key_type` is its type
    /// if it exists. `popped` is true if a blocking command has just popped from it.
    pub fn update_key(
        &mut self,
        name: &Bytes,
        key_type: Option<Type>,
        popped: bool,
        now: Instant,
        waited: &mut AwaitedKeys,
    ) {
        self.update_key_with_groups(name, (key_type, &[]), popped, now, waited);
    }

    /// The consumer groups that clients wait for under a key. None if no client waits for a stream.
    pub fn awaited_groups(&self, name: &Bytes) -> Option<Vec<Bytes>> {
        let queue = self.queues.get(name).filter(|queue| !queue.readers.is_empty())?;
        Some(queue.readers.groups())
    }

    /// Removes the clients of XREAD that wait after an ID below `last_entry`. The caller wakes
    /// them.
    pub fn take_readers(
        &mut self,
        name: &Bytes,
        last_entry: [u8; 16],
        waited: &mut AwaitedKeys,
    ) -> Vec<oneshot::Sender<WaitResult>> {
        let ids = self.queues.get(name).map(|queue| queue.readers.behind(last_entry));
        let left = ids.into_iter().flatten().filter_map(|id| self.leave(id, waited));
        left.map(|waiter| waiter.answer).collect()
    }

    /// As [`WaitQueue::update_key`], with the consumer groups that can serve a client.
    pub fn update_key_with_groups(
        &mut self,
        name: &Bytes,
        (key_type, groups): (Option<Type>, &[Bytes]),
        popped: bool,
        now: Instant,
        waited: &mut AwaitedKeys,
    ) {
        let drained = key_type == Some(Type::Stream) && groups.is_empty();
        if popped || key_type.is_none() || drained {
            self.clear_woken(name);
        }
        if self.queues.get(name).is_some_and(|queue| queue.woken_until.is_none()) {
            for group in groups {
                while let Some(id) =
                    self.queues.get(name).and_then(|queue| queue.readers.next(group))
                    && !self.wake(id, name, now, waited)
                {}
            }
        }
        if let Some(queue) = self.queues.get_mut(name) {
            self.turns += 1;
            let still = queue.ready.filter(|ready| Some(ready.ty) == key_type);
            queue.ready = still.or(key_type.map(|ty| Ready { turn: self.turns, ty }));
        }
        self.serve(name, now, waited);
        self.serve_released(now, waited);
    }

    /// Wakes the next client of a key, unless a woken client has yet to pop or the key is held.
    fn serve(&mut self, name: &Bytes, now: Instant, waited: &mut AwaitedKeys) {
        while let Some(queue) = self.queues.get_mut(name) {
            self.released.append(&mut queue.holds);
            let Some(ready) = queue.ready.filter(|_| queue.woken_until.is_none()) else { break };
            let ty = ready.ty.number();
            let of_type = (ty, Began::MIN, 0)..=(ty, Began::MAX, u64::MAX);
            let Some(&(_, _, id)) = queue.waiting.range(of_type).next() else {
                queue.ready = None;
                break;
            };
            if let Some(earlier) = self.earlier_key(id, ready)
                && let Some(earlier) = self.queues.get_mut(&earlier)
            {
                earlier.holds.insert((ready.turn, name.clone()));
                break;
            }
            self.wake(id, name, now, waited);
        }
        self.close(name, waited);
    }

    /// A key of this client that became ready before `ready`, and may still have an element for it.
    fn earlier_key(&self, id: WaiterId, ready: Ready) -> Option<Bytes> {
        let is_earlier = |name: &&Bytes| {
            let other = self.queues.get(*name).and_then(|queue| queue.ready);
            other.is_some_and(|other| other.ty == ready.ty && other.turn < ready.turn)
        };
        self.waiters.get(&id)?.names.iter().find(is_earlier).cloned()
    }

    /// Serves the released keys. The loop terminates because a key holds only keys of later turns.
    fn serve_released(&mut self, now: Instant, waited: &mut AwaitedKeys) {
        while let Some((turn, name)) = self.released.pop_first() {
            let ready = self.queues.get(&name).and_then(|queue| queue.ready);
            if ready.is_some_and(|ready| ready.turn == turn) {
                self.serve(&name, now, waited);
            }
        }
    }

    /// When [`WaitQueue::time_out`] must be called next.
    pub fn due(&self) -> Option<Instant> {
        let end = self.poll_deadlines.first().map(|(at, _)| *at);
        let wake = self.wake_deadlines.first().map(|(at, _)| *at);
        end.into_iter().chain(wake).min()
    }

    /// Answers the polls that have timed out. Returns the names of the keys that must be checked
    /// again, because their woken client has not popped in time.
    pub fn time_out(&mut self, now: Instant, waited: &mut AwaitedKeys) -> Vec<Bytes> {
        while let Some((_, id)) = self.poll_deadlines.first().filter(|(at, _)| *at <= now).copied()
        {
            if let Some(waiter) = self.leave(id, waited) {
                let _ = waiter.answer.send(WaitResult::Nothing); // the client may have disconnected
            }
        }
        let mut again = Vec::new();
        while let Some((_, name)) =
            self.wake_deadlines.first().filter(|(at, _)| *at <= now).cloned()
        {
            self.clear_woken(&name);
            self.close(&name, waited);
            again.push(name);
        }
        self.serve_released(now, waited);
        again
    }

    /// Wakes a client and gives it [`NEXT_AFTER`] to pop. Returns false if it has disconnected.
    fn wake(&mut self, id: WaiterId, name: &Bytes, now: Instant, waited: &mut AwaitedKeys) -> bool {
        let Some(key) = self.key(name) else { return false };
        // This key's queue is kept even if it is empty now, because the caller still uses it.
        let Some(waiter) = self.take(id) else { return false };
        for other in waiter.names.iter().filter(|other| *other != name) {
            self.close(other, waited);
        }
        let is_woken = waiter.answer.send(WaitResult::Ready(key)).is_ok();
        if is_woken && let Some(queue) = self.queues.get_mut(name) {
            let until = *queue.woken_until.get_or_insert(now + NEXT_AFTER);
            self.wake_deadlines.insert((until, name.clone()));
        }
        is_woken
    }

    fn leave(&mut self, id: WaiterId, waited: &mut AwaitedKeys) -> Option<Waiter> {
        let waiter = self.take(id)?;
        waiter.names.iter().for_each(|name| self.close(name, waited));
        Some(waiter)
    }

    /// Removes a client from the queues of all its keys, without dropping queues that become empty.
    fn take(&mut self, id: WaiterId) -> Option<Waiter> {
        let waiter = self.waiters.remove(&id)?;
        self.bytes -= waiter.bytes;
        self.poll_deadlines.remove(&(waiter.until, id));
        for (at, name) in waiter.names.iter().enumerate() {
            let Some(queue) = self.queues.get_mut(name) else { continue };
            match waiter.conditions.get(at) {
                Some(condition) => queue.readers.remove(condition, waiter.began, id),
                None => drop(queue.waiting.remove(&(waiter.ty.number(), waiter.began, id))),
            }
        }
        Some(waiter)
    }

    /// Stops waiting for the client that was woken for this key.
    fn clear_woken(&mut self, name: &Bytes) {
        if let Some(queue) = self.queues.get_mut(name)
            && let Some(until) = queue.woken_until.take()
        {
            self.wake_deadlines.remove(&(until, name.clone()));
        }
    }

    /// Drops a key's queue if it has neither a blocked nor a woken client.
    fn close(&mut self, name: &Bytes, waited: &mut AwaitedKeys) {
        let empty = |queue: &KeyQueue| {
            queue.waiting.is_empty() && queue.readers.is_empty() && queue.woken_until.is_none()
        };
        if self.queues.get(name).is_some_and(empty)
            && let Some(queue) = self.queues.remove(name)
        {
            self.released.extend(queue.holds);
            waited.remove(name);
        }
    }

    /// Removes the clients that have disconnected.
    fn remove_disconnected(&mut self, waited: &mut AwaitedKeys) {
        let gone = |(id, waiter): (&WaiterId, &Waiter)| waiter.answer.is_closed().then_some(*id);
        let gone: Vec<WaiterId> = self.waiters.iter().filter_map(gone).collect();
        for id in gone {
            self.leave(id, waited);
        }
    }
}

#[cfg(test)]
impl WaitQueue {
    /// The numbers of clients, keys, deadlines of both kinds, and bytes. All are zero in an empty
    /// queue.
    pub fn sizes(&self) -> [usize; 5] {
        let wake_deadlines = self.wake_deadlines.len();
        [
            self.waiters.len(),
            self.queues.len(),
            self.poll_deadlines.len(),
            wake_deadlines,
            self.bytes,
        ]
    }
}
