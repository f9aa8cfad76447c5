//! Reads the files that options name: filter rules, patterns and lists of paths.
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;

use super::{Opt, Settings};
use crate::output::plain;

/// The lines of a file that are neither empty nor comments, each with its number. `-` is the standard input.
pub(super) fn lines(settings: &Settings, path: &OsStr) -> Result<Vec<(usize, Vec<u8>)>, String> {
    let mut lines = lines_with_comments(settings, path)?;
    // A list with NUL separators usually comes from a program, and may have any name. rsync skips comments even there.
    if !settings.has(Opt::From0) || crate::multicall::is_rsync() {
        lines.retain(|(_, line)| !b"#;".contains(&line[0]));
    }
    Ok(lines)
}

/// The lines of a file that are not empty.
pub(super) fn lines_with_comments(
    settings: &Settings,
    path: &OsStr,
) -> Result<Vec<(usize, Vec<u8>)>, String> {
    let (mut text, shown) = (Vec::new(), plain(&path.to_string_lossy()));
    let remote_list = settings.remote_list.as_ref().filter(|_| settings.value(Opt::FilesFrom) == Some(path));
    let read = match path.as_bytes() {
        _ if let Some(list) = remote_list => list.as_slice().read_to_end(&mut text),
        b"-" => io::stdin().lock().take(FILE_BYTES_MAX + 1).read_to_end(&mut text),
        _ => File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut text)),
    };
    if read.map_err(|error| format!("cannot read {shown}: {error}"))? as u64 > FILE_BYTES_MAX {
        return Err(format!(
            "{shown} exceeds the limit of {} MiB; split it over several transfers",
            FILE_BYTES_MAX >> 20
        ));
    }
    if remote_list.is_none() {
        crate::read_once::remember(path, &text);
    }
    if text.starts_with(b"\xff\xfe") || text.starts_with(b"\xfe\xff") {
        return Err(format!("{shown} is in UTF-16; save it as UTF-8"));
    }
    let (text, is_nul_separated) =
        (text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&text), settings.has(Opt::From0));
    if !is_nul_separated && text.contains(&0) {
        return Err(format!("{shown} contains NUL bytes; add --from0 if they separate its lines"));
    }
    let lines = (1..).zip(text.split(|byte| *byte == if is_nul_separated { 0 } else { b'\n' }));
    let lines = lines.flat_map(|(number, line)| {
        line.split(|byte| !is_nul_separated && *byte == b'\r').map(move |line| (number, line))
    });
    Ok(lines.filter(|(_, line)| !line.is_empty()).map(|(number, line)| (number, line.to_vec())).collect())
}

const FILE_BYTES_MAX: u64 = dwcp_api::LISTS_BYTES_MAX as u64;
