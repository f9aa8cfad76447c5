//! Stores each gate's evidence, because the allocator is scored only while a path yields, and a restart would otherwise
//! discard days of it. The files can be rebuilt, so they are not synced, and an invalid one is ignored.
use std::io::{self, Read as _};
use std::path::{Path, PathBuf};

use dwcp_inference::gate::Evidence;
use dwcp_inference::model::Component;
use dwcp_sys::fs::Durability;
use serde::{Deserialize, Serialize};

const FILE_BYTES_MAX: u64 = 1 << 20;

/// The content of one file.
#[derive(Serialize, Deserialize)]
pub(super) struct StoredEvidence {
    /// The ID of the model that was scored.
    pub(super) model: String,
    pub(super) evidence: Evidence,
}

pub(super) fn read(directory: &Path, component: Component) -> Option<StoredEvidence> {
    let file = std::fs::File::open(Some(path(directory, component)).filter(|path| path.is_file())?).ok()?;
    serde_json::from_reader(io::BufReader::new(file.take(FILE_BYTES_MAX))).ok()
}

pub(super) fn write(directory: &Path, component: Component, stored: &StoredEvidence) -> io::Result<()> {
    std::fs::create_dir_all(directory)?;
    dwcp_sys::fs::replace(
        &path(directory, component),
        &serde_json::to_vec(stored)?,
        0o644,
        Durability::Unsynced,
    )
}

fn path(directory: &Path, component: Component) -> PathBuf {
    directory.join(format!("{component}.gate.json"))
}
