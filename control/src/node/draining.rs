//! Preserves the draining state across a crash of control, so that the node does not accept transfers during
//! maintenance. The HTTP handler sets the marker file; `main` reads it at startup and removes it on a clean shutdown.
//! The file is in the runtime directory, so a reboot clears it.
use std::io::ErrorKind;
use std::path::PathBuf;

/// A marker file that exists while the node is draining.
#[derive(Debug, Default)]
pub(crate) struct DrainMark {
    file: PathBuf,
}

impl DrainMark {
    pub(crate) fn new(file: PathBuf) -> Self {
        Self { file }
    }

    /// Whether the node was draining when the previous control process ended.
    pub(crate) fn is_set(&self) -> bool {
        self.file.exists()
    }

    /// Creates or removes the file. It only has to survive a process crash, so it is not synced.
    pub(crate) fn set(&self, is_draining: bool) {
        let result =
            if is_draining { std::fs::write(&self.file, "") } else { std::fs::remove_file(&self.file) };
        if let Err(error) = result
            && (is_draining || error.kind() != ErrorKind::NotFound)
        {
            tracing::warn!(component = "control", %error, is_draining, "cannot store the draining state; a crash of control would revert it");
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn mark_persists_until_cleared() {
        let directory = tempfile::tempdir().unwrap();
        let mark = || DrainMark::new(directory.path().join("draining"));
        assert!(!mark().is_set());
        for is_draining in [true, true, false, false] {
            mark().set(is_draining);
            assert_eq!(mark().is_set(), is_draining);
        }
    }
}
