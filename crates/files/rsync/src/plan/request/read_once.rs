//! Keeps the lists that were read from standard input or from a pipe. If the installed rsync takes over the command, it
//! must get them again: with an empty list of exclusions, it would delete too much.
use std::ffi::{OsStr, OsString};
use std::fs::File;
use std::io::{self, Read, Seek as _};
use std::sync::{Mutex, PoisonError};

use dwcp_fstree::Spool;

/// A list that cannot be read a second time.
pub(crate) struct Consumed {
    /// As the command line or a filter rule names it.
    pub(crate) path: OsString,
    /// `None` if only a part of it has been read.
    pub(crate) content: Option<File>,
}

impl Consumed {
    pub(crate) fn is_stdin(&self) -> bool {
        ["-", "/dev/stdin", "/dev/fd/0"].iter().any(|name| self.path == *name)
    }
}

/// Opens a list at its start. Unless it is a regular file, the result is a copy, which is recorded. The copy of a list
/// that exceeds `bytes_max` ends one byte after that.
pub(super) fn open(path: &OsStr, bytes_max: u64) -> io::Result<File> {
    let mut consumed = CONSUMED.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(known) = consumed.iter().find(|list| list.path == path) {
        return rewound(known.content.as_ref().ok_or_else(|| io::Error::other("it has been read already"))?);
    }
    let input: Box<dyn Read> = if path == "-" {
        Box::new(io::stdin().lock())
    } else {
        let file = File::open(path)?;
        if file.metadata()?.is_file() {
            return Ok(file);
        }
        Box::new(file)
    };
    let mut spool = Spool::temporary();
    let copied =
        io::copy(&mut input.take(bytes_max + 1), &mut spool).and_then(|bytes| Ok((spool.finish()?, bytes)));
    let complete = copied.as_ref().ok().filter(|(_, bytes)| *bytes <= bytes_max);
    let content = complete.and_then(|(copy, _)| copy.try_clone().ok());
    consumed.push(Consumed { path: path.to_owned(), content });
    copied.map(|(copy, _)| copy)
}

/// Another descriptor of a file, at its start.
pub(crate) fn rewound(file: &File) -> io::Result<File> {
    let mut duplicate = file.try_clone()?;
    duplicate.rewind()?;
    Ok(duplicate)
}

/// Returns all recorded lists.
pub(crate) fn take() -> Vec<Consumed> {
    std::mem::take(&mut CONSUMED.lock().unwrap_or_else(PoisonError::into_inner))
}

static CONSUMED: Mutex<Vec<Consumed>> = Mutex::new(Vec::new());
