//! Reads the files that options name: filter rules, patterns and lists of paths.
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;

use dwcp_abi::options::Opt;
use dwcp_rule_file::{BadLine, Fault};
use dwcp_terminal::output::plain;

use super::{read_once, rule_files};
use crate::arguments::ParsedOptions;
use crate::mode;

/// Lines that are not empty, each with its number.
type Lines = Vec<(usize, Vec<u8>)>;

/// Reads the lists of one command line.
#[derive(Clone, Copy)]
pub(super) struct ListReader<'a> {
    pub(super) parsed: &'a ParsedOptions,
    /// The content of `--files-from`, if it names a file on another host.
    pub(super) remote_list: Option<&'a [u8]>,
}

impl ListReader<'_> {
    /// The paths in a list, each with the number of its line. They keep their bytes, because a name may have any encoding.
    pub(super) fn paths(self, path: &OsStr) -> Result<Lines, String> {
        Ok(self.without_comments(self.raw_lines(path, &self.read(path)?)?))
    }

    /// The lines of a file of patterns, without its comments.
    pub(super) fn patterns(self, path: &OsStr) -> Result<Lines, String> {
        Ok(self.without_comments(self.rule_lines(path)?))
    }

    /// The lines of a file of rules that are not blank.
    pub(super) fn rule_lines(self, path: &OsStr) -> Result<Lines, String> {
        let text = self.read(path)?;
        rule_files::remember(path, &text);
        if self.is_from_program() {
            return self.raw_lines(path, &text);
        }
        dwcp_rule_file::lines(&text).map_err(|BadLine { number, fault }| {
            let other_fix =
                if fault == Fault::Nul { ", or add --from0 if they separate its lines" } else { "" };
            format!("{}:{number}: {fault}{other_fix}", plain(&path.to_string_lossy()))
        })
    }

    /// Whether the files have NUL separators. Their bytes are then meant exactly.
    pub(super) fn is_from_program(self) -> bool {
        self.parsed.has(Opt::From0)
    }

    fn without_comments(self, mut lines: Lines) -> Lines {
        // A list with NUL separators usually comes from a program, and may have any name. rsync skips comments even there.
        if !self.is_from_program() || mode::is_rsync() {
            lines.retain(|(_, line)| !b"#;".contains(&line[0]));
        }
        lines
    }

    /// `-` is the standard input.
    fn read(self, path: &OsStr) -> Result<Vec<u8>, String> {
        let mut text = Vec::new();
        let shown = plain(&path.to_string_lossy());
        let remote_list = self.remote_list.filter(|_| self.parsed.value(Opt::FilesFrom) == Some(path));
        let read = match path.as_bytes() {
            _ if let Some(mut list) = remote_list => list.read_to_end(&mut text),
            _ if let Some(list) = read_once::find(path) => list.as_slice().read_to_end(&mut text),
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
            read_once::remember(path, &text);
        }
        Ok(text)
    }

    fn raw_lines(self, path: &OsStr, text: &[u8]) -> Result<Lines, String> {
        let shown = plain(&path.to_string_lossy());
        if text.starts_with(b"\xff\xfe") || text.starts_with(b"\xfe\xff") {
            return Err(format!("{shown} is in UTF-16; save it as UTF-8"));
        }
        let text = text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(text);
        let is_nul_separated = self.is_from_program();
        if !is_nul_separated && text.contains(&0) {
            return Err(format!("{shown} contains NUL bytes; add --from0 if they separate its lines"));
        }
        let lines = (1..).zip(text.split(|byte| *byte == if is_nul_separated { 0 } else { b'\n' }));
        let lines = lines.flat_map(|(number, line)| {
            line.split(|byte| !is_nul_separated && *byte == b'\r').map(move |line| (number, line))
        });
        Ok(lines.filter(|(_, line)| !line.is_empty()).map(|(number, line)| (number, line.to_vec())).collect())
    }
}

const FILE_BYTES_MAX: u64 = dwcp_api::LISTS_BYTES_MAX as u64;
