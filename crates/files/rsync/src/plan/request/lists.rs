//! Reads the files that options name: filter rules, patterns and lists of paths.
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read};

use dwcp_abi::options::Opt;
use dwcp_abi::wire::LONG_LIST_BYTES_MAX;
use dwcp_rule_file::{BadLine, Fault};
use dwcp_terminal::output::plain;

use super::lines::{LineReader, is_comment};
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
    pub(super) remote_list: Option<&'a File>,
}

impl ListReader<'_> {
    /// The paths in a list. They keep their bytes, because a name may have any encoding.
    pub(super) fn paths(self, path: &OsStr) -> Result<LineReader<File>, String> {
        let lines = self.lines(path, self.open(path, LONG_LIST_BYTES_MAX)?);
        Ok(if self.has_comments() { lines.without_comments() } else { lines })
    }

    /// The lines of a file of patterns, without its comments.
    pub(super) fn patterns(self, path: &OsStr) -> Result<Lines, String> {
        let mut lines = self.rule_lines(path)?;
        if self.has_comments() {
            lines.retain(|(_, line)| !is_comment(line));
        }
        Ok(lines)
    }

    /// The lines of a file of rules that are not blank.
    pub(super) fn rule_lines(self, path: &OsStr) -> Result<Lines, String> {
        let text = self.read(path)?;
        rule_files::remember(path, &text);
        if self.is_from_program() {
            let mut reader = self.lines(path, &text[..]);
            let mut lines = Vec::new();
            while let Some((number, line)) = reader.next()? {
                lines.push((number, line.to_vec()));
            }
            return Ok(lines);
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

    /// A list with NUL separators usually comes from a program, and may have any name. rsync skips comments even there.
    fn has_comments(self) -> bool {
        !self.is_from_program() || mode::is_rsync()
    }

    fn lines<R: Read>(self, path: &OsStr, content: R) -> LineReader<R> {
        let separator = if self.is_from_program() { 0 } else { b'\n' };
        LineReader::new(content, separator, plain(&path.to_string_lossy()))
    }

    fn read(self, path: &OsStr) -> Result<Vec<u8>, String> {
        let mut text = Vec::new();
        let read = self.open(path, FILE_BYTES_MAX)?.take(FILE_BYTES_MAX + 1).read_to_end(&mut text);
        check_size(path, read.map_err(|error| unreadable(path, &error))? as u64, FILE_BYTES_MAX)?;
        Ok(text)
    }

    /// `-` is the standard input.
    fn open(self, path: &OsStr, bytes_max: u64) -> Result<File, String> {
        let remote_list = self.remote_list.filter(|_| self.parsed.value(Opt::FilesFrom) == Some(path));
        let opened = remote_list.map_or_else(|| read_once::open(path, bytes_max), read_once::rewound);
        let file = opened.map_err(|error| unreadable(path, &error))?;
        check_size(path, file.metadata().map_err(|error| unreadable(path, &error))?.len(), bytes_max)?;
        Ok(file)
    }
}

fn unreadable(path: &OsStr, error: &io::Error) -> String {
    format!("cannot read {}: {error}", plain(&path.to_string_lossy()))
}

fn check_size(path: &OsStr, bytes: u64, bytes_max: u64) -> Result<(), String> {
    if bytes <= bytes_max {
        return Ok(());
    }
    let shown = plain(&path.to_string_lossy());
    Err(format!("{shown} exceeds the limit of {} MiB; split it over several transfers", bytes_max >> 20))
}

const FILE_BYTES_MAX: u64 = dwcp_api::LISTS_BYTES_MAX as u64;
