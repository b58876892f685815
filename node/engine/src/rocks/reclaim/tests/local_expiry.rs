//! Strings that expire under the `local` policy.

use super::{GROUP, ROOMY, Store};
use crate::rows::{FrozenRows, TabletRows};
use bytes::Bytes;
use flotilla_model::keys::{self, HEAD};
use flotilla_model::local_expiry::{Horizon, INDEX, index_after, index_row};
use flotilla_model::view::Rows;
use flotilla_model::{Expiry, Head, Type, TypeRegister, encode_head};
use flotilla_topology::slot::Slot;
use flotilla_topology::stamp::Stamp;
use std::ops::Range;

impl Store {
    /// A store whose only tablet expires locally.
    fn local() -> Store {
        let mut store = Store::new();
        store.follow();
        store
    }

    fn follow(&mut self) {
        self.expired();
        self.pass(1, ROOMY);
    }

    fn expired(&self) -> u64 {
        self.engine.expire_locally(&[self.meta.tablet])[0]
    }

    fn put(&self, row: &[u8], value: Bytes) {
        self.engine.write_rows(GROUP, &self.meta, &[(self.meta.tablet.key(row), Some(value))]);
    }

    /// Writes incompressible strings of 5 KB that expire at `at`, or never if that is 0.
    fn set(&self, numbers: Range<u32>, at: u64) {
        let (stamp, ty) = (Stamp::ZERO, Type::String);
        let expiry = (at != 0).then_some(Expiry { stamp, ty, at, low: 0 });
        let mut head = Head { claim: Some(TypeRegister { stamp, ty }), expiry, ..Head::default() };
        let mut noise = vec![0; 5000];
        rand::fill(&mut noise[..]);
        head.string.write(stamp, Some(noise.into()));
        for name in numbers.map(u32::to_be_bytes) {
            self.put(&keys::head(Slot(7), &name), encode_head(&head));
            if at != 0 {
                self.put(&index_row(at, Slot(7), &name), Bytes::new());
            }
        }
    }

    fn advance(&self, ms: u64) {
        self.put(&Horizon::ROW, Horizon { next: index_after(ms) }.encode());
    }
}

#[test]
fn expired_strings_are_freed_although_as_much_was_inserted_since() {
    let mut store = Store::local();
    store.set(0..1000, 100);
    store.age();
    store.advance(100);
    store.pass(2, ROOMY);
    store.set(1000..2000, 101);
    store.pass(12, ROOMY);
    assert_eq!((store.scan(HEAD), store.scan(INDEX)), ((1000, 0), (1000, 0)));
    assert!(store.bytes() < 6_000_000, "{} bytes", store.bytes());
    assert_eq!([store.expired(), store.expired()], [1000, 0]);
    assert_eq!(store.engine.reclaimer.progress.lock().expired.ledger.total().bytes, 0);
}

#[test]
fn an_older_snapshot_keeps_its_strings_and_a_newer_one_holds_nothing_back() {
    let mut store = Store::local();
    store.set(0..500, 100);
    let older = FrozenRows::new(&store.engine, store.meta.tablet).unwrap();
    store.advance(100);
    store.engine.flush().unwrap();
    store.pass(12, ROOMY);
    store.age();
    assert_eq!(older.scan(keys::of_kind(HEAD), false).flatten().count(), 500);
    let _newer = FrozenRows::new(&store.engine, store.meta.tablet).unwrap();
    drop(older);
    store.pass(12, ROOMY);
    assert_eq!(store.scan(HEAD).0, 0);
}

#[test]
fn a_horizon_counts_only_once_it_is_flushed() {
    let mut store = Store::local();
    store.set(0..1, 100);
    store.age();
    store.advance(100);
    store.pass(12, ROOMY);
    assert_eq!(store.engine.drops_expired_until(store.meta.tablet), 0);
    store.engine.flush().unwrap();
    store.pass(1, ROOMY);
    assert_eq!(store.engine.drops_expired_until(store.meta.tablet), 100);
}

#[test]
fn dropping_a_string_uncovers_no_older_value_and_spares_a_newer_one() {
    let mut store = Store::local();
    store.set(0..500, 0);
    store.age();
    store.set(0..500, 100);
    store.engine.flush().unwrap();
    store.advance(100);
    store.set(0..10, 0);
    store.pass(12, ROOMY);
    assert_eq!(store.scan(HEAD), (10, 0));
    let rows = TabletRows::new(&store.engine, store.meta.tablet);
    assert_eq!(rows.get(&keys::head(Slot(7), &10_u32.to_be_bytes())).unwrap(), None);
}

#[test]
fn a_restart_finds_the_expired_strings_again() {
    let store = Store::new();
    store.set(0..500, 100);
    store.advance(100);
    let full = store.age();
    let mut store = store.restart();
    store.follow();
    store.pass(12, ROOMY);
    assert!(store.bytes() < full / 10, "{} of {full} bytes", store.bytes());
    assert_eq!(store.expired(), 0, "they did not expire in this process");
}
