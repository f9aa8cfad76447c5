//! The log of trials that `dwcp ml retrain` learns from. It consists of two files: when the newer one is full, it
//! replaces the older.
use std::fs::{self, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::{Path, PathBuf};

use dwcp_inference::selector::log::TrialRecord;

/// The limit of both files together.
const LOG_BYTES_MAX: u64 = 64 << 20;
/// The trainer reads the files in the order of their names.
const OLDER: &str = "trials-1.jsonl";
const NEWER: &str = "trials-2.jsonl";

/// Appends to the log.
#[derive(Clone)]
pub(crate) struct TrainingLog {
    directory: PathBuf,
    file_bytes_max: u64,
}

impl TrainingLog {
    pub(crate) fn new(state_dir: &Path) -> Self {
        Self { directory: state_dir.join("models/training/compression"), file_bytes_max: LOG_BYTES_MAX / 2 }
    }

    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    /// Blocks. The data is not flushed, because the trainer skips damaged lines and can do without recent ones.
    pub(crate) fn append(&self, trials: &[TrialRecord]) -> io::Result<()> {
        let text: String = trials.iter().map(TrialRecord::to_line).collect();
        let path = self.directory.join(NEWER);
        fs::DirBuilder::new().recursive(true).mode(0o750).create(&self.directory)?;
        if fs::metadata(&path).is_ok_and(|file| file.len() + text.len() as u64 > self.file_bytes_max) {
            fs::rename(&path, self.directory.join(OLDER))?;
        }
        OpenOptions::new().append(true).create(true).mode(0o640).open(path)?.write_all(text.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::trial;
    use super::*;

    #[test]
    fn the_log_keeps_the_newest_trials_within_its_limit() {
        let state = tempfile::tempdir().unwrap();
        let file_bytes_max = 3 * trial(100).to_line().len() as u64;
        let log = TrainingLog { file_bytes_max, ..TrainingLog::new(state.path()) };
        (100..111).for_each(|bytes| log.append(&[trial(bytes)]).unwrap());
        let text =
            [OLDER, NEWER].map(|name| fs::read_to_string(log.directory().join(name)).unwrap()).concat();
        let kept: Vec<_> =
            text.lines().map(|line| TrialRecord::from_line(line.as_bytes()).unwrap()).collect();
        assert_eq!(kept, (106..111).map(trial).collect::<Vec<_>>());
    }
}
