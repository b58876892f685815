//! A log of any type. With it, OpenRaft is compiled once, and not in each crate that has a log.

use super::{Flushed, Log, LogState, Record};
use bytes::Bytes;
use flotilla_topology::ids::LogId;
use futures::FutureExt;
use futures::future::BoxFuture;
use std::io;
use std::sync::Arc;

/// [`Log`], with boxed futures.
trait DynLog: Send + Sync {
    fn state(&self) -> LogState;
    fn append(&self, records: Vec<Record>, flushed: Flushed) -> BoxFuture<'_, ()>;
    fn truncate_after(&self, index: u64);
    fn purge(&self, upto: LogId);
    fn applied(&self, upto: LogId);
    fn save_vote(&self, vote: Bytes, flushed: Flushed);
    fn vote(&self) -> Option<Bytes>;
    fn read(&self, from: u64, to: u64, bytes: usize) -> BoxFuture<'_, io::Result<Vec<Record>>>;
}

/// The methods without a future, which both directions pass on unchanged.
macro_rules! pass_on {
    () => {
        fn state(&self) -> LogState {
            self.0.state()
        }

        fn truncate_after(&self, index: u64) {
            self.0.truncate_after(index);
        }

        fn purge(&self, upto: LogId) {
            self.0.purge(upto);
        }

        fn applied(&self, upto: LogId) {
            self.0.applied(upto);
        }

        fn save_vote(&self, vote: Bytes, flushed: Flushed) {
            self.0.save_vote(vote, flushed);
        }

        fn vote(&self) -> Option<Bytes> {
            self.0.vote()
        }
    };
}

struct Boxing<L>(L);

impl<L: Log> DynLog for Boxing<L> {
    pass_on!();

    fn append(&self, records: Vec<Record>, flushed: Flushed) -> BoxFuture<'_, ()> {
        self.0.append(records, flushed).boxed()
    }

    fn read(&self, from: u64, to: u64, bytes: usize) -> BoxFuture<'_, io::Result<Vec<Record>>> {
        self.0.read(from, to, bytes).boxed()
    }
}

#[derive(Clone)]
pub(crate) struct AnyLog(Arc<dyn DynLog>);

impl AnyLog {
    pub(crate) fn new(log: impl Log) -> AnyLog {
        AnyLog(Arc::new(Boxing(log)))
    }
}

impl Log for AnyLog {
    pass_on!();

    fn append(&self, records: Vec<Record>, flushed: Flushed) -> impl Future<Output = ()> + Send {
        self.0.append(records, flushed)
    }

    fn read(
        &self,
        from: u64,
        to: u64,
        max_bytes: usize,
    ) -> impl Future<Output = io::Result<Vec<Record>>> + Send {
        self.0.read(from, to, max_bytes)
    }
}
