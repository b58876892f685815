//! The fuzz targets for the ledgers of function libraries, indexes and users.

use flotilla_base::codec::Decoder;
use flotilla_base::fuzz::Target;
use flotilla_definitions::{Ledger, merge, messages};

pub(super) fn target() -> Target {
    let versions = [("a".into(), (5, 4, Some(9)).into()), ("b".into(), (6, 0, None).into())];
    let ledger = Ledger {
        versions: versions.into(),
        forgotten_ms: 3,
        unfinished: Some(7),
        ..Ledger::default()
    };
    Target::new("ledger of definitions", vec![ledger], |b| Ledger::decode(b), Ledger::encode)
}

pub(super) fn users_target() -> Target {
    let json = br#"{"versions":{"a":[5,4,9]},"forgotten_ms":0,"unfinished":null,"histories":{"a":
        {"base_ms":0,"merged_ms":0,"deleted":{"1":3},"enabled":{"1":4},"passwords":{"1":4,"2":5},
        "rights":{"1":4},"revoked":{"0":{"1":3},"77":{"2":5}}}}}"#;
    let own: Ledger = messages::decode(json).expect("the sample is valid");
    let values = vec![own.clone()];
    let read = move |bytes: &bytes::Bytes| {
        let peer = messages::decode::<Ledger>(bytes);
        let compared = peer.inspect(|peer| drop(merge::changes(&own, peer, 1)));
        compared.map_err(|_| Decoder::new(bytes).error("a ledger as JSON"))
    };
    Target::new("ledger of users", values, read, |it: &Ledger| messages::encode(it))
}
