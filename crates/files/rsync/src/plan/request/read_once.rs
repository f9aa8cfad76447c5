//! Keeps the lists that were read from standard input or from a pipe. If the installed rsync takes over the command, it
//! must get them again: with an empty list of exclusions, it would delete too much.
use std::ffi::{OsStr, OsString};
use std::sync::{Mutex, PoisonError};

/// A list that cannot be read a second time.
pub(crate) struct Consumed {
    /// As the command line or a filter rule names it.
    pub(crate) path: OsString,
    pub(crate) content: Vec<u8>,
}

impl Consumed {
    pub(crate) fn is_stdin(&self) -> bool {
        ["-", "/dev/stdin", "/dev/fd/0"].iter().any(|name| self.path == *name)
    }
}

/// Records the content of a list, unless it is a regular file.
pub(crate) fn remember(path: &OsStr, content: &[u8]) {
    if find(path).is_none() && (path == "-" || !std::fs::metadata(path).is_ok_and(|found| found.is_file())) {
        let consumed = Consumed { path: path.to_owned(), content: content.to_vec() };
        CONSUMED.lock().unwrap_or_else(PoisonError::into_inner).push(consumed);
    }
}

/// The content of a list that has been read before.
pub(crate) fn find(path: &OsStr) -> Option<Vec<u8>> {
    let consumed = CONSUMED.lock().unwrap_or_else(PoisonError::into_inner);
    consumed.iter().find(|list| list.path == path).map(|list| list.content.clone())
}

/// Returns all recorded lists.
pub(crate) fn take() -> Vec<Consumed> {
    std::mem::take(&mut CONSUMED.lock().unwrap_or_else(PoisonError::into_inner))
}

static CONSUMED: Mutex<Vec<Consumed>> = Mutex::new(Vec::new());
