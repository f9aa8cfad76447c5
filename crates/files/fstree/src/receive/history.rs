//! Carries what one pass of a job has found to the later ones, in a file next to the job's change counts.
use std::path::{Path, PathBuf};

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::disk::PassRecord;
use dwcp_sys::state_files;

/// The extension of the file.
pub const HISTORY_EXTENSION: &str = "passes";

/// The findings of a job's passes. If the file is lost, a move that deletes keeps its sources.
#[derive(Debug)]
pub(crate) struct History {
    pub(crate) record: PassRecord,
    /// An earlier pass has stored the record.
    pub(crate) has_earlier_pass: bool,
    file: Option<PathBuf>,
}

impl Default for History {
    fn default() -> Self {
        Self { record: PassRecord::NOTHING, has_earlier_pass: false, file: None }
    }
}

impl History {
    pub(super) fn load(counts: &Path) -> Self {
        let file = counts.with_extension(HISTORY_EXTENSION);
        let stored = state_files::read(&file).ok().and_then(|bytes| PassRecord::decode(&bytes).ok());
        Self {
            record: stored.unwrap_or(PassRecord::NOTHING),
            has_earlier_pass: stored.is_some(),
            file: Some(file),
        }
    }

    pub(super) fn save(&self) {
        let mut bytes = [0; size_of::<PassRecord>()];
        if let Some(file) = &self.file
            && let Ok(length) = self.record.encode(&mut bytes)
            && let Err(error) = state_files::write(file, &bytes[..length])
        {
            tracing::warn!(%error, "cannot save the findings of a pass");
        }
    }
}
