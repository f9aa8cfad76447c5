//! rsync mode: under the name `rsync`, the program also has those of rsync's defaults, messages and exit codes that
//! differ from the ones of `dwcp sync`.
use std::ffi::OsStr;
use std::path::Path;

/// Whether this process was called through a link named `rsync`.
pub fn is_rsync() -> bool {
    std::env::args_os().next().is_some_and(|first| Path::new(&first).file_name() == Some(OsStr::new("rsync")))
}
