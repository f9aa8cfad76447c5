//! Stores the record of a hook that is due, before the sender learns that its transfer is done. Control runs the hook.
//! The dataplane writes the record, because a transfer can finish while control is down.
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::Path;

use dwcp_abi::codec::{Encoded as _, SHORT_BYTES_MAX};
use dwcp_abi::disk::{DUE_HOOKS_DIRECTORY, DueHook};

use dwcp_outcome::CauseKind;
use dwcp_sys::fs::{Durability, replace};

use crate::runtime_config::Refusal;

/// An encoded [`DueHook`], and the name of its file.
#[derive(Debug)]
pub(crate) struct HookFile {
    name: String,
    content: Vec<u8>,
}

impl HookFile {
    pub(crate) fn new(hook: &DueHook<'_>) -> Self {
        let mut content = vec![0; SHORT_BYTES_MAX];
        let length = hook.encode(&mut content).expect("the names and the list of paths are bounded");
        content.truncate(length);
        Self { name: format!("{:016x}-{:016x}-{:016x}", hook.at_ms, hook.instance, hook.serial), content }
    }

    /// Stores the file durably. It blocks on disk.
    ///
    /// # Errors
    /// The refusal with which the attempt ends, so that the sender retries.
    pub(crate) fn store(&self, state: &Path) -> Result<(), Refusal> {
        self.write(state).map_err(|error| unstored_hook(&error))
    }

    fn write(&self, state: &Path) -> io::Result<()> {
        let directory = state.join(DUE_HOOKS_DIRECTORY);
        match fs::create_dir(&directory) {
            Ok(()) => File::open(state)?.sync_all()?,
            Err(error) if error.kind() == ErrorKind::AlreadyExists => {}
            Err(error) => return Err(error),
        }
        // Uploads may arrive faster than their hooks run, and must not fill the state directory.
        if fs::read_dir(&directory)?.nth(DUE_MAX - 1).is_some() {
            return Err(io::Error::other(format!("{DUE_MAX} hooks are waiting, which is the limit")));
        }
        replace(&directory.join(&self.name), &self.content, MODE, Durability::Synced)
    }
}

pub(crate) fn unstored_hook(error: &io::Error) -> Refusal {
    let text = format!("the data has arrived, but the receiver cannot record that its hook is due: {error}");
    Refusal::new(CauseKind::Postponed, text)
}

const DUE_MAX: usize = 10_000;
/// Control may run as another user. The state directory keeps all others out.
const MODE: u32 = 0o644;
