//! A watch channel for few receivers.
//!
//! The library's core sends on some ten of them for each entry, and most have no receiver that waits. Tokio's is made
//! for many: each send locks eight lists of waiters. This one has one list.
//!
//! * No change is missed: a sender counts it before it takes the list, and a receiver looks at the count under the
//!   list's lock.
//! * A receiver stays in the list when it gives up waiting, so its task may be woken once in vain. It is there once at
//!   most, and not after it was dropped.
//! * Only a send waits for those who borrow the value, as with Tokio's.

use openraft::async_runtime::watch::{self, RecvError, SendError, WatchReceiver, WatchSender};
use openraft::{OptionalSend, OptionalSync};
use parking_lot::{Mutex, MutexGuard, RwLock, RwLockReadGuard};
use smallvec::SmallVec;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicU64, AtomicUsize};
use std::task::{Context, Poll, Waker};

/// See the module.
pub struct Watch;

struct Shared<T> {
    value: RwLock<T>,
    /// Counts changes, under the value's lock.
    version: AtomicU64,
    receivers: AtomicUsize,
    ends: Mutex<Ends>,
}

#[derive(Default)]
struct Ends {
    /// Receivers by their numbers; as a rule a group's replication streams, or nobody.
    waiting: SmallVec<[(u64, Waker); 2]>,
    last_receiver: u64,
    senders: usize,
}

/// Wakes all who wait, without the lock.
fn wake(mut ends: MutexGuard<'_, Ends>) {
    if !ends.waiting.is_empty() {
        let waiting = std::mem::take(&mut ends.waiting);
        drop(ends);
        waiting.into_iter().for_each(|(_, waker)| waker.wake());
    }
}

impl watch::Watch for Watch {
    type Sender<T: OptionalSend + OptionalSync> = Sender<T>;
    type Receiver<T: OptionalSend + OptionalSync> = Receiver<T>;
    type Ref<'a, T: OptionalSend + 'a> = RwLockReadGuard<'a, T>;

    fn channel<T: OptionalSend + OptionalSync>(value: T) -> (Sender<T>, Receiver<T>) {
        let (version, receivers, ends) = Default::default();
        let shared = Arc::new(Shared { value: RwLock::new(value), version, receivers, ends });
        (Sender::new(&shared), Receiver::new(&shared, 0))
    }
}

/// A sending end.
pub struct Sender<T>(Arc<Shared<T>>);

impl<T> Sender<T> {
    fn new(shared: &Arc<Shared<T>>) -> Sender<T> {
        shared.ends.lock().senders += 1;
        Sender(shared.clone())
    }
}

impl<T: Send + Sync> WatchSender<Watch, T> for Sender<T> {
    fn send(&self, mut value: T) -> Result<(), SendError<T>> {
        if self.0.receivers.load(Relaxed) == 0 {
            return Err(SendError(value));
        }
        self.send_if_modified(|former| {
            std::mem::swap(former, &mut value);
            true
        });
        Ok(())
    }

    fn send_if_modified<F: FnOnce(&mut T) -> bool>(&self, modify: F) -> bool {
        let mut value = self.0.value.write();
        if !modify(&mut value) {
            return false;
        }
        self.0.version.store(self.0.version.load(Relaxed) + 1, Release);
        drop(value);
        wake(self.0.ends.lock());
        true
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.0.value.read()
    }

    fn subscribe(&self) -> Receiver<T> {
        Receiver::new(&self.0, self.0.version.load(Acquire))
    }
}

impl<T> Clone for Sender<T> {
    fn clone(&self) -> Sender<T> {
        Sender::new(&self.0)
    }
}

impl<T> Drop for Sender<T> {
    fn drop(&mut self) {
        let mut ends = self.0.ends.lock();
        ends.senders -= 1;
        if ends.senders == 0 {
            wake(ends);
        }
    }
}

/// A receiving end.
pub struct Receiver<T> {
    shared: Arc<Shared<T>>,
    number: u64,
    /// The last version that it was told of.
    seen: u64,
}

impl<T> Receiver<T> {
    fn new(shared: &Arc<Shared<T>>, seen: u64) -> Receiver<T> {
        shared.receivers.fetch_add(1, Relaxed);
        let mut ends = shared.ends.lock();
        ends.last_receiver += 1;
        Receiver { shared: shared.clone(), number: ends.last_receiver, seen }
    }

    fn poll_changed(&mut self, cx: &Context<'_>) -> Poll<Result<(), RecvError>> {
        let mut ends = self.shared.ends.lock();
        let version = self.shared.version.load(Acquire);
        if std::mem::replace(&mut self.seen, version) != version {
            return Poll::Ready(Ok(()));
        }
        if ends.senders == 0 {
            return Poll::Ready(Err(RecvError(())));
        }
        match ends.waiting.iter_mut().find(|(number, _)| *number == self.number) {
            Some((_, waker)) => waker.clone_from(cx.waker()),
            None => ends.waiting.push((self.number, cx.waker().clone())),
        }
        Poll::Pending
    }
}

impl<T: Send + Sync> WatchReceiver<Watch, T> for Receiver<T> {
    fn changed(&mut self) -> impl Future<Output = Result<(), RecvError>> + Send {
        tokio::task::coop::cooperative(poll_fn(|cx| self.poll_changed(cx)))
    }

    fn borrow_watched(&self) -> RwLockReadGuard<'_, T> {
        self.shared.value.read()
    }

    fn borrow_and_update(&mut self) -> RwLockReadGuard<'_, T> {
        let value = self.shared.value.read();
        self.seen = self.shared.version.load(Acquire);
        value
    }
}

impl<T> Clone for Receiver<T> {
    fn clone(&self) -> Receiver<T> {
        Receiver::new(&self.shared, self.seen)
    }
}

impl<T> Drop for Receiver<T> {
    fn drop(&mut self) {
        self.shared.receivers.fetch_sub(1, Relaxed);
        let mut ends = self.shared.ends.lock();
        let at = ends.waiting.iter().position(|(number, _)| *number == self.number);
        let waiter = at.map(|at| ends.waiting.swap_remove(at));
        drop((ends, waiter)); // in this order: the last waker of a task may drop other receivers
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures::FutureExt;
    use futures::executor::block_on;
    use watch::Watch as _;

    #[test]
    fn no_change_is_missed_between_threads_nor_the_end_of_the_last_sender() {
        let ((ask, mut asked), (answer, mut answered)) = (Watch::channel(0), Watch::channel(0));
        let echo = std::thread::spawn(move || {
            while block_on(asked.changed()).is_ok() {
                answer.send(*asked.borrow_watched()).unwrap();
            }
        });
        drop(ask.clone());
        for number in 1..=5_000 {
            ask.send(number).unwrap();
            block_on(answered.changed()).unwrap();
            assert_eq!(*answered.borrow_watched(), number);
        }
        drop(ask);
        assert!(block_on(answered.changed()).is_err());
        echo.join().unwrap();
    }

    #[test]
    fn a_receiver_is_listed_once_and_not_after_it_is_gone_and_borrowing_holds_up_no_other() {
        let (sender, receiver) = Watch::channel(0);
        let _borrowed = receiver.borrow_watched();
        let listed = || sender.0.ends.lock().waiting.len();
        let mut other = receiver.clone();
        for _ in 0..3 {
            assert!(other.changed().now_or_never().is_none());
            assert_eq!(listed(), 1);
        }
        drop(other);
        assert_eq!(listed(), 0);
    }
}
