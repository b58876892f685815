//! `integrity.json`: what a node knows about its own stores, across restarts.

use super::stores::SET_ASIDE;
use flotilla_base::{checked_json, files};
use flotilla_raft::log::FilePosition;
use flotilla_topology::api::DirectoryVersion;
use flotilla_topology::ids::ReplicaId;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;
use std::io;
use std::path::Path;

const FILE: &str = "integrity.json";
/// `lost_below` until PD has said which ids exist. The node's own map may be an older copy.
const ALL: ReplicaId = ReplicaId(u64::MAX);

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct State {
    /// See [`DirectoryVersion`]. It rises only after PD has accepted the previous one, so an older
    /// copy cannot catch up by running while PD is down.
    pub generation: u64,
    /// Set from a start until PD has accepted the directory.
    pub unchecked: Option<Unchecked>,
    /// The last process shut down cleanly.
    pub clean: bool,
    /// See `stores::instance`; `None` for new stores.
    pub instance: Option<u64>,
    /// Set until the lost replicas are rebuilt or repaired.
    pub damage: Option<Damage>,
    /// Replicas with a lower id are lost, except the `repaired` ones.
    pub lost_below: ReplicaId,
    pub repaired: BTreeSet<ReplicaId>,
    /// Replicas whose deletion has begun and not ended. Their rows may have outlasted their log.
    pub dropping: BTreeSet<ReplicaId>,
    /// The file whose I/O error last ended a process. A second error in it is damage.
    pub unreadable: Option<String>,
}

/// The directory as it was found at the first start that PD has not checked.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unchecked {
    pub version: DirectoryVersion,
    /// Its files are not the ones that the last process wrote.
    pub copied: bool,
    /// The files are a copy made without a clean shutdown.
    pub doubtful: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Damage {
    /// The file and what is wrong with it.
    pub cause: String,
    /// The damage was detected on opening the stores. If they open later, the right files were put
    /// back and the damage is cleared.
    pub seen_at_open: bool,
    /// The number of the directory that the stores move to, once it is chosen.
    pub number: Option<u32>,
    /// The stores have been moved to that directory.
    pub set_aside: bool,
}

impl State {
    /// Reads the file. If it is damaged, it may have said that replicas are lost, so all are.
    pub fn load(dir: &Path) -> io::Result<State> {
        let path = dir.join(FILE);
        let problem = match std::fs::read(&path) {
            Ok(bytes) => match parse(&bytes) {
                Ok(state) => return Ok(state),
                Err(problem) => problem,
            },
            Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
            Err(_) if dir.join(SET_ASIDE).exists() => "it is missing".to_owned(),
            Err(_) => return Ok(State::default()),
        };
        let mut state = State::default();
        state.condemn(&format!("{} is damaged: {problem}", path.display()));
        Ok(state)
    }

    pub fn save(&self, dir: &Path) -> io::Result<()> {
        files::replace(&dir.join(FILE), &checked_json::add(&serde_json::to_vec_pretty(self)?))
    }

    /// Marks the current stores as damaged and all their replicas as lost.
    pub fn condemn(&mut self, cause: &str) {
        let damage = Some(Damage { cause: cause.to_owned(), ..Damage::default() });
        *self = State { generation: self.generation, damage, lost_below: ALL, ..State::default() };
    }

    pub fn is_lost(&self, replica: ReplicaId) -> bool {
        replica < self.lost_below && !self.repaired.contains(&replica)
    }

    /// Whether PD has said up to which id replicas are lost, or none are.
    pub fn is_bounded(&self) -> bool {
        self.lost_below != ALL
    }

    /// Notes that a process starts on a log that ends at `end`.
    pub fn begin_run(&mut self, end: FilePosition, instance: u64) {
        let copied = self.instance.replace(instance).is_some_and(|known| known != instance);
        let (clean, version) = (std::mem::take(&mut self.clean), self.version_at(end));
        if self.is_bounded() {
            let found = Unchecked { version, copied: false, doubtful: false };
            let unchecked = self.unchecked.get_or_insert(found);
            unchecked.copied |= copied;
            unchecked.doubtful |= copied && !clean;
        }
    }

    pub fn version_at(&self, end: FilePosition) -> DirectoryVersion {
        DirectoryVersion { generation: self.generation, log_file: end.file, log_offset: end.offset }
    }
}

/// Parses a JSON file that must have a checksum.
pub fn parse<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Result<T, String> {
    if !checked_json::verify(bytes).map_err(|error| error.to_string())? {
        return Err("it has no checksum".to_owned());
    }
    serde_json::from_slice(bytes).map_err(|error| error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(offset: u64) -> FilePosition {
        FilePosition { file: 1, offset }
    }

    #[test]
    fn a_damaged_file_loses_all_replicas_and_a_missing_one_only_beside_damaged_stores() {
        let dir = tempfile::tempdir().unwrap();
        let is_lost = || State::load(dir.path()).unwrap().is_lost(ReplicaId(9));
        assert!(!is_lost());
        State { lost_below: ReplicaId(9), ..State::default() }.save(dir.path()).unwrap();
        assert!(!is_lost());
        let bytes = std::fs::read(dir.path().join(FILE)).unwrap();
        for bit in 0..bytes.len() * 8 {
            let mut flipped = bytes.clone();
            flipped[bit / 8] ^= 1 << (bit % 8);
            std::fs::write(dir.path().join(FILE), flipped).unwrap();
            assert!(is_lost(), "bit {bit}");
        }
        std::fs::remove_file(dir.path().join(FILE)).unwrap();
        std::fs::create_dir(dir.path().join(SET_ASIDE)).unwrap();
        assert!(is_lost());
    }

    #[test]
    fn what_the_first_unchecked_start_found_is_kept_until_pd_has_seen_it() {
        let mut state = State { instance: Some(1), ..State::default() };
        state.begin_run(at(100), 2);
        state.clean = true;
        state.begin_run(at(900), 2);
        let found = Unchecked { version: state.version_at(at(100)), copied: true, doubtful: true };
        assert_eq!(state.unchecked, Some(found));

        let mut moved = State { instance: Some(1), clean: true, ..State::default() };
        moved.begin_run(at(100), 2);
        assert_eq!(moved.unchecked, Some(Unchecked { doubtful: false, ..found }));
    }
}
