//! The disks and the peer of a job that deletes or moves, as one end remembers them.
use std::collections::HashMap;
use std::path::{Path, PathBuf};

use super::Run;
use super::records::{Fact, as_field, as_path, digest, fact, fields};
use crate::roots::Role;
use crate::roots::disk::Disk;

#[derive(Debug, Default)]
pub(super) struct JobRecord {
    /// The disks that have been accepted at each place, the latest one last.
    disks: HashMap<PathBuf, Vec<Disk>>,
    /// The fingerprint of each peer's name.
    peers: HashMap<Vec<u8>, Vec<u8>>,
}

impl JobRecord {
    pub(super) fn new(facts: &[Fact]) -> Self {
        let mut record = Self::default();
        facts.iter().for_each(|fact| record.apply(fact));
        record
    }

    pub(super) fn apply(&mut self, fact: &Fact) {
        let text = |field| String::from_utf8_lossy(field).into_owned();
        match fields(fact)[..] {
            [b"disk", place, fs_type, key, shown, root] => {
                let (key, root) = (text(key).parse().ok(), as_path(root).to_owned());
                let disk = Disk { fs_type: text(fs_type), key, shown: text(shown), root };
                self.disks.entry(as_path(place).to_owned()).or_default().push(disk);
            }
            [b"peer", name, fingerprint] => drop(self.peers.insert(name.to_vec(), fingerprint.to_vec())),
            // A later release may add other facts.
            _ => {}
        }
    }

    pub(super) fn disks_at(&self, place: &Path) -> &[Disk] {
        self.disks.get(place).map_or(&[], Vec::as_slice)
    }

    /// Whether a disk is the latest one at any place.
    pub(super) fn follows(&self, disk: &Disk) -> bool {
        self.disks.values().filter_map(|disks| disks.last()).any(|latest| latest.is_same(disk))
    }

    pub(super) fn fingerprint_of(&self, peer: &str) -> Option<&[u8]> {
        self.peers.get(peer.as_bytes()).map(Vec::as_slice)
    }
}

/// The name of the file in which one end of a job remembers the disk at a place.
pub(super) fn job_file(run: &Run<'_>, role: Role, place: &Path) -> String {
    let key = match role {
        Role::Source if run.deletes => digest(&[b"source", run.counterpart]),
        // A move empties its source wherever the files go, and its destination often has a date.
        Role::Source => digest(&[b"moved", as_field(place)]),
        Role::Destination => digest(&[b"destination", as_field(place)]),
    };
    match run.owner {
        None => format!("jobs/{key}"),
        Some(peer) => format!("jobs-{}/{key}", &digest(&[peer])[..8]),
    }
}

pub(super) fn disk_fact(place: &Path, disk: &Disk) -> Fact {
    let key = disk.key.map(|key| key.to_string()).unwrap_or_default();
    let Disk { fs_type, shown, root, .. } = disk;
    fact([b"disk", as_field(place), fs_type.as_bytes(), key.as_bytes(), shown.as_bytes(), as_field(root)])
}

pub(super) fn peer_fact(name: &str, fingerprint: &str) -> Fact {
    fact([b"peer", name.as_bytes(), fingerprint.as_bytes()])
}
