//! Reads a group's function libraries and indexes for their replication between clusters.

use super::libraries::StoredLibrary;
use bytes::Bytes;
use flotilla_definitions::messages::{GroupLedgers, Kind};
use flotilla_definitions::{Contents, Ledger, fingerprint};
use flotilla_eval::notify::{format_flags, read_setting};
use flotilla_eval::versions::{self, index_contents, index_name};
use flotilla_model::view::{Overlay, Rows, View};
use flotilla_script::Digest;
use flotilla_topology::ids::GroupId;
use std::collections::BTreeMap;
use std::io;

/// The subcommand of `FUNCTION` that applies an [`Update`](flotilla_definitions::Update), given as
/// JSON and followed by the code of its libraries. It answers OK, or null if the update is outdated.
/// It is not in the command table, so no client can send it.
pub const FOLLOW: &str = "follow";

/// Attempts at reading definitions while they change.
const READS_MAX: usize = 4;

fn of_code(code: &[u8]) -> u64 {
    fingerprint(&Digest::of(code).0)
}

pub(super) fn library_contents(libraries: &[StoredLibrary]) -> Contents {
    libraries.iter().map(|it| (it.library.name.clone(), of_code(&it.code))).collect()
}

/// The ledger of the definitions in `rows`, which may be changing. It reads no library's code.
pub fn ledger(rows: &dyn Rows, kind: Kind) -> io::Result<Ledger> {
    for _ in 0..READS_MAX {
        let (stored, mut overlay) = (versions::read(rows, kind)?, Overlay::new());
        let view = View::new(rows, &mut overlay);
        let contents = match kind {
            Kind::Library => {
                let digests = StoredLibrary::digests(&view)?.into_iter();
                digests.map(|(name, digest)| (name, fingerprint(&digest.0))).collect()
            }
            Kind::Index => index_contents(&*view.catalog()?),
        };
        if versions::read(rows, kind)? == stored {
            return Ok(stored.of(&contents));
        }
    }
    Err(io::Error::other("the definitions keep changing"))
}

/// What PD compares of a namespace whose first group has these rows.
pub fn ledgers(rows: &dyn Rows, group: GroupId) -> io::Result<GroupLedgers> {
    let (libraries, indexes) = (ledger(rows, Kind::Library)?, ledger(rows, Kind::Index)?);
    let flags = read_setting(&View::new(rows, &mut Overlay::new()))?.flags;
    Ok(GroupLedgers { group, libraries, indexes, events: Some(format_flags(flags)) })
}

/// The code of each library, or the encoded definition of each index, by name and fingerprint.
pub fn bodies(rows: &dyn Rows, kind: Kind) -> io::Result<BTreeMap<(String, u64), Bytes>> {
    let mut overlay = Overlay::new();
    let view = View::new(rows, &mut overlay);
    Ok(match kind {
        Kind::Library => {
            let libraries = StoredLibrary::read_all(&view)?.into_iter();
            libraries.map(|it| ((it.library.name, of_code(&it.code)), it.code)).collect()
        }
        Kind::Index => {
            let catalog = view.catalog()?;
            let indexes =
                catalog.indexes.iter().map(|it| (&it.definition, it.definition.to_wire()));
            indexes.map(|(it, body)| ((index_name(it), fingerprint(&body)), body)).collect()
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{Solo, command, show};
    use flotilla_definitions::messages::encode;
    use flotilla_definitions::{Update, merge};
    use flotilla_eval::search::{Call, Request};
    use flotilla_protocol::command::Command;

    fn load(solo: &mut Solo, library: &str, function: &str) {
        let mut load = command("FUNCTION LOAD REPLACE code");
        let code = format!("#!lua name={library}\nredis.register_function('{function}', tostring)");
        load.args[3] = code.into();
        assert!(!solo.exec(vec![load])[0].is_error());
    }

    /// The command with which `own` takes what is newer in `peer`.
    fn update(own: &Solo, peer: &Solo, kind: Kind) -> Command {
        let (ours, theirs) = (ledger(&own.rows, kind).unwrap(), ledger(&peer.rows, kind).unwrap());
        let (changes, all) = (merge::changes(&ours, &theirs, 1), bodies(&peer.rows, kind).unwrap());
        let wanted = changes.iter().filter_map(|it| Some((it.name.clone(), it.body()?)));
        let bodies = Vec::from_iter(wanted.map(|key| all[&key].clone()));
        let update = encode(&Update { changes, ..Update::default() });
        if kind == Kind::Index {
            return Call::Follow(update, bodies).command();
        }
        let mut follow = command("FUNCTION follow");
        follow.args.extend([update].into_iter().chain(bodies));
        follow
    }

    fn pull(own: &mut Solo, peer: &Solo, kind: Kind) -> String {
        let update = update(own, peer, kind);
        show(&own.exec(vec![update])[0])
    }

    #[test]
    fn libraries_follow_together_unless_they_clash_or_have_changed() {
        let (mut east, mut west) = (Solo::new(true), Solo::new(true));
        load(&mut east, "a", "f");
        assert_eq!(pull(&mut west, &east, Kind::Library), "+OK");
        east.line("FUNCTION DELETE a");
        load(&mut east, "b", "f");
        let outdated = update(&west, &east, Kind::Library);
        assert_eq!(pull(&mut west, &east, Kind::Library), "+OK");
        assert_eq!(west.line("FUNCTION LIST"), east.line("FUNCTION LIST"));
        assert_eq!(west.exec(vec![outdated]), [flotilla_protocol::resp::Reply::Null]);

        load(&mut east, "c", "g");
        load(&mut west, "d", "g");
        let before = west.rows.clone();
        assert_eq!(pull(&mut west, &east, Kind::Library), "-ERR Function g already exists");
        assert_eq!(west.rows, before);
    }

    #[test]
    fn a_library_is_shared_until_a_client_gives_it_other_code() {
        let (mut east, mut west) = (Solo::new(true), Solo::new(true));
        let is_shared = |solo: &Solo| ledger(&solo.rows, Kind::Library).unwrap().is_all_shared();
        load(&mut east, "a", "f");
        pull(&mut west, &east, Kind::Library);
        assert!(is_shared(&west) && !is_shared(&east));
        load(&mut west, "a", "f");
        assert!(is_shared(&west));
        load(&mut west, "a", "g");
        assert!(!is_shared(&west));
    }

    #[test]
    fn loading_the_same_code_again_wins_against_an_earlier_load_elsewhere() {
        let (mut east, mut west) = (Solo::new(true), Solo::new(true));
        load(&mut east, "a", "good");
        pull(&mut west, &east, Kind::Library);
        let good = east.line("FUNCTION LIST");
        load(&mut west, "a", "bad");
        // The two clocks are independent, and each load advances the version's time.
        for _ in 0..4 {
            load(&mut east, "a", "good");
        }
        assert_eq!(pull(&mut east, &west, Kind::Library), "+OK");
        assert_eq!(pull(&mut west, &east, Kind::Library), "+OK");
        assert_eq!(east.line("FUNCTION LIST"), good);
        assert_eq!(west.line("FUNCTION LIST"), good);
    }

    #[test]
    fn an_index_is_created_replaced_and_dropped_like_that_of_the_peer() {
        let (mut east, mut west) = (Solo::new(true), Solo::new(true));
        let (name, kind) = (Bytes::from("i"), Kind::Index);
        for schema in [Some("t TAG"), Some("n NUMERIC"), None] {
            east.exec(vec![Call::Drop(&name).command()]);
            if let Some(schema) = schema {
                let request = Request::parse(&command(&format!("FT.CREATE i SCHEMA {schema}")));
                let Ok(Request::Create(definition)) = request else { panic!("{request:?}") };
                east.exec(vec![Call::Create(&definition).command()]);
            }
            assert_eq!(pull(&mut west, &east, kind), "+OK");
            let taken = bodies(&west.rows, kind).unwrap();
            assert_eq!(taken.len(), usize::from(schema.is_some()));
            assert_eq!(taken, bodies(&east.rows, kind).unwrap());
        }
    }
}
