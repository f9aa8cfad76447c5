//! Notices when a file changes from which the watch's rules were read. The watch must then stop, because the new rules may
//! protect what it would send or delete. It cannot apply them itself, because the file may be half written.
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, ErrorKind, Read as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::OpenOptionsExt as _;

use dwcp_abi::codec::{CodecError, Encoded as _, Reader};
use dwcp_abi::ipc::WatchedRuleFile;
use dwcp_abi::wire::{LISTS_BYTES_MAX, checksum};
use dwcp_fstree::Escaped;

/// The paths and the checksums.
#[derive(Debug)]
pub(crate) struct RuleFiles(Vec<(Vec<u8>, u32)>);

impl RuleFiles {
    pub(crate) fn parse(records: &[u8]) -> Result<Self, CodecError> {
        let mut reader = Reader::new(records);
        let mut files = Vec::new();
        while reader.remaining() > 0 {
            let file = WatchedRuleFile::read(&mut reader)?;
            files.push((file.path.to_vec(), file.checksum));
        }
        Ok(Self(files))
    }

    /// Verifies their content. A script may remove its temporary file, so only a new watch needs to find them.
    ///
    /// # Errors
    /// The reason why nothing may be sent.
    pub(crate) fn check(&self, is_new: bool) -> Result<(), String> {
        for (path, expected) in &self.0 {
            let name = Escaped(path);
            match read(path) {
                Ok(content) if checksum(&content) == *expected => {}
                Ok(_) => {
                    return Err(format!(
                        "the rule file {name} has changed; run the watch's command again to use the new rules, or restore the file"
                    ));
                }
                Err(error) if error.kind() == ErrorKind::NotFound && !is_new => {}
                Err(error) => return Err(format!("cannot read the rule file {name}: {error}")),
            }
        }
        Ok(())
    }
}

fn read(path: &[u8]) -> io::Result<Vec<u8>> {
    // The name may lead to a pipe by now.
    let file =
        File::options().read(true).custom_flags(nix::libc::O_NONBLOCK).open(OsStr::from_bytes(path))?;
    let mut content = Vec::new();
    file.take(LISTS_BYTES_MAX as u64 + 1).read_to_end(&mut content).map(|_| content)
}
