//! Distinguishes files that were removed from files whose file system was unmounted. An order must not report the latter
//! as missing, because its receivers would delete their copies or switch to a release without them.
use std::sync::OnceLock;

use crate::error::Error;

/// Verifies that the source and the mounts inside it are those with which the order began.
pub(super) struct SourceCheck {
    verify: Box<dyn Fn() -> Result<(), Error> + Send + Sync>,
    /// Files are read ahead, so a file system may be back before its missing files reach a segment.
    first_failure: OnceLock<Error>,
}

impl SourceCheck {
    pub(super) fn new(verify: impl Fn() -> Result<(), Error> + Send + Sync + 'static) -> Self {
        Self { verify: Box::new(verify), first_failure: OnceLock::new() }
    }

    /// Verifies the source, and remembers a failure.
    pub(super) fn run(&self) {
        if self.first_failure.get().is_none()
            && let Err(error) = (self.verify)()
        {
            self.first_failure.get_or_init(|| error);
        }
    }

    /// Fails if any run has failed.
    pub(super) fn result(&self) -> Result<(), Error> {
        self.first_failure.get().cloned().map_or(Ok(()), Err)
    }
}
