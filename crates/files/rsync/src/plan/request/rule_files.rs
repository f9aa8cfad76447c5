//! Remembers the regular files from which the rules of this command were read, so that a watch can notice an edit.
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::sync::{Mutex, PoisonError};

use dwcp_api::{PathText, RuleFile};

/// Records a file with the content that has been read.
pub(super) fn remember(path: &OsStr, content: &[u8]) {
    // A descriptor's name means something else in another process, or at a later time.
    let is_descriptor = ["/dev/stdin", "/dev/fd/", "/proc/"]
        .iter()
        .any(|start| path.as_bytes().starts_with(start.as_bytes()));
    if is_descriptor || path == "-" || !std::fs::metadata(path).is_ok_and(|found| found.is_file()) {
        return;
    }
    let Some(path) =
        std::path::absolute(path).ok().and_then(|path| PathText::new(path.as_os_str().as_bytes()).ok())
    else {
        return;
    };
    let file = RuleFile { path, checksum: dwcp_abi::wire::checksum(content) };
    let mut files = FILES.lock().unwrap_or_else(PoisonError::into_inner);
    if !files.contains(&file) {
        files.push(file);
    }
}

/// Returns all recorded files.
pub(crate) fn take() -> Vec<RuleFile> {
    std::mem::take(&mut FILES.lock().unwrap_or_else(PoisonError::into_inner))
}

static FILES: Mutex<Vec<RuleFile>> = Mutex::new(Vec::new());
