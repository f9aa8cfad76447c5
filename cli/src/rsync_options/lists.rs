//! Reads filter rules and lists of paths in the syntax of rsync (rsync(1), "FILTER RULES").
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::ffi::OsStrExt as _;

use dwcp_api::{Filter, PathText, RuleAction, SyncRule};

use super::{Field, Settings, Switch};
use crate::exit::CliError;
use crate::output::plain;

/// The rules of all filter options, in order.
pub(super) fn rules(settings: &Settings) -> Result<Vec<SyncRule>, CliError> {
    let mut list = RuleList { settings, rules: Vec::new(), files_left: FILES_MAX, depth: 0 };
    for (field, value) in &settings.values {
        let added = match field {
            Field::Exclude => list.add_pattern(RuleAction::Exclude, value.as_bytes()),
            Field::Include => list.add_pattern(RuleAction::Include, value.as_bytes()),
            Field::ExcludeFrom => {
                list.add_file(value, |list, line| list.add_pattern(RuleAction::Exclude, line))
            }
            Field::IncludeFrom => {
                list.add_file(value, |list, line| list.add_pattern(RuleAction::Include, line))
            }
            Field::Filter => list.add_rule(value.as_bytes()),
            _ => Ok(()),
        };
        added.map_err(CliError::usage)?;
    }
    if let Some(pattern) = settings.value(Field::PartialDir).and_then(partial_dir_pattern) {
        let added = list.push(RuleAction::Exclude, false, &pattern);
        added.map_err(|why| CliError::usage(format!("--partial-dir: {why}")))?;
    }
    Ok(list.rules)
}

/// The pattern that excludes a relative `--partial-dir` after all other rules, as in rsync. DWCP stores nothing in such
/// a directory, but it may hold the partial files of an rsync run.
fn partial_dir_pattern(directory: &OsStr) -> Option<Vec<u8>> {
    let text = directory.as_bytes();
    let components = text.split(|byte| *byte == b'/').filter(|component| !matches!(component, [] | [b'.']));
    let pattern: Vec<u8> = components.flat_map(|component| [component, b"/"].concat()).collect();
    (!text.starts_with(b"/") && !pattern.is_empty()).then_some(pattern)
}

/// The lines of a file that are neither empty nor comments, each with its number. `-` is the standard input.
pub(super) fn lines(settings: &Settings, path: &OsStr) -> Result<Vec<(usize, Vec<u8>)>, String> {
    let (mut text, shown) = (Vec::new(), plain(&path.to_string_lossy()));
    let read = match path.as_bytes() {
        b"-" => io::stdin().lock().take(FILE_BYTES_MAX + 1).read_to_end(&mut text),
        _ => File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut text)),
    };
    if read.map_err(|error| format!("cannot read {shown}: {error}"))? as u64 > FILE_BYTES_MAX {
        return Err(format!(
            "{shown} exceeds the limit of {} MiB; split it over several transfers",
            FILE_BYTES_MAX >> 20
        ));
    }
    if text.starts_with(b"\xff\xfe") || text.starts_with(b"\xfe\xff") {
        return Err(format!("{shown} is in UTF-16; save it as UTF-8"));
    }
    let (text, is_nul_separated) =
        (text.strip_prefix(b"\xef\xbb\xbf").unwrap_or(&text), settings.has(Switch::From0));
    if !is_nul_separated && text.contains(&0) {
        return Err(format!("{shown} contains NUL bytes; add --from0 if they separate its lines"));
    }
    let lines = (1..).zip(text.split(|byte| *byte == if is_nul_separated { 0 } else { b'\n' }));
    let lines = lines.flat_map(|(number, line)| {
        line.split(|byte| !is_nul_separated && *byte == b'\r').map(move |line| (number, line))
    });
    let is_content = |line: &[u8]| !line.is_empty() && (is_nul_separated || !b"#;".contains(&line[0]));
    Ok(lines.filter(|(_, line)| is_content(line)).map(|(number, line)| (number, line.to_vec())).collect())
}

struct RuleList<'a> {
    settings: &'a Settings,
    rules: Vec<SyncRule>,
    /// Together with `depth`, this ends files that merge each other.
    files_left: usize,
    depth: usize,
}

impl RuleList<'_> {
    fn add_file(
        &mut self,
        path: &OsStr,
        add: impl Fn(&mut Self, &[u8]) -> Result<(), String>,
    ) -> Result<(), String> {
        if self.files_left == 0 || self.depth == DEPTH_MAX {
            return Err(format!(
                "more than {FILES_MAX} files of rules, or {DEPTH_MAX} nested ones: does a file merge itself?"
            ));
        }
        (self.files_left, self.depth) = (self.files_left - 1, self.depth + 1);
        for (number, line) in lines(self.settings, path)? {
            add(self, &line).map_err(|why| format!("{}:{number}: {why}", plain(&path.to_string_lossy())))?;
        }
        self.depth -= 1;
        Ok(())
    }

    /// Adds the pattern of `--include` or `--exclude`, which a prefix may turn into the other one.
    fn add_pattern(&mut self, action: RuleAction, text: &[u8]) -> Result<(), String> {
        match text {
            b"!" => self.rules.clear(),
            [b'+', b' ', pattern @ ..] => self.push(RuleAction::Include, false, pattern)?,
            [b'-', b' ', pattern @ ..] => self.push(RuleAction::Exclude, false, pattern)?,
            pattern => self.push(action, false, pattern)?,
        }
        Ok(())
    }

    /// Adds a rule of the form `NAME[,MODIFIERS] PATTERN`.
    fn add_rule(&mut self, text: &[u8]) -> Result<(), String> {
        let shown = plain(&String::from_utf8_lossy(text));
        let (head, pattern) = match text.iter().position(|byte| b" _".contains(byte)) {
            Some(at) => (&text[..at], &text[at + 1..]),
            None => (text, &[][..]),
        };
        let by_long_name =
            NAMES.iter().find_map(|(long, short)| match head.strip_prefix(long.as_bytes())? {
                rest @ ([] | [b',', ..]) => Some((*short, rest)),
                _ => None,
            });
        let (name, modifiers) = by_long_name
            .or_else(|| head.split_first().map(|(short, rest)| (*short, rest)))
            .unwrap_or_default();
        let modifiers = modifiers.strip_prefix(b",").unwrap_or(modifiers);
        let allowed: &[u8] = match name {
            b'+' | b'-' => b"!sr",
            b'P' | b'R' | b'H' | b'S' => b"!",
            b'.' => b"+-",
            b'!' if pattern.is_empty() => b"",
            b':' => return Err(format!("'{shown}': dir-merge rules are not supported; use 'merge FILE'")),
            _ => {
                return Err(format!(
                    "'{shown}' is not a filter rule; write one such as '- *.o', '+ /keep/' or 'merge FILE'"
                ));
            }
        };
        if let Some(modifier) = modifiers.iter().find(|modifier| !allowed.contains(modifier)) {
            let modifier = modifier.escape_ascii();
            return Err(format!(
                "'{shown}': the modifier '{modifier}' is not supported; is the space before the pattern missing?"
            ));
        }
        if pattern.is_empty() && name != b'!' {
            return Err(format!("'{shown}' has no pattern; put one after a space"));
        }
        let (has, file) = (|modifier| modifiers.contains(&modifier), OsStr::from_bytes(pattern));
        let action = match (name, has(b's'), has(b'r')) {
            (b'!', ..) => return self.add_pattern(RuleAction::Exclude, b"!"),
            (b'.', ..) if has(b'+') => {
                return self.add_file(file, |list, line| list.push(RuleAction::Include, false, line));
            }
            (b'.', ..) if has(b'-') => {
                return self.add_file(file, |list, line| list.push(RuleAction::Exclude, false, line));
            }
            (b'.', ..) => return self.add_file(file, Self::add_rule),
            (b'S', ..) | (b'+', true, false) => RuleAction::Show,
            (b'H', ..) | (b'-', true, false) => RuleAction::Hide,
            (b'R', ..) | (b'+', false, true) => RuleAction::Risk,
            (b'P', ..) | (b'-', false, true) => RuleAction::Protect,
            (b'+', ..) => RuleAction::Include,
            _ => RuleAction::Exclude,
        };
        self.push(action, has(b'!'), pattern)
    }

    fn push(&mut self, action: RuleAction, negated: bool, pattern: &[u8]) -> Result<(), String> {
        // rsync accepts these patterns, which match nothing.
        if self.settings.is_sync && matches!(pattern, b"" | b"/") {
            return Ok(());
        }
        let pattern = PathText::new(pattern).map_err(|error| format!("a pattern cannot be used: {error}"))?;
        Filter::Exclude(pattern.clone()).check().map_err(|refused| refused.to_string())?;
        self.rules.push(SyncRule { action, pattern, negated });
        if self.rules.len() > RULES_MAX {
            return Err(format!("more than {RULES_MAX} patterns; use fewer, more general ones"));
        }
        Ok(())
    }
}

const NAMES: [(&str, u8); 9] = [
    ("include", b'+'),
    ("exclude", b'-'),
    ("protect", b'P'),
    ("risk", b'R'),
    ("hide", b'H'),
    ("show", b'S'),
    ("merge", b'.'),
    ("dir-merge", b':'),
    ("clear", b'!'),
];
const FILE_BYTES_MAX: u64 = dwcp_api::LISTS_BYTES_MAX as u64;
const RULES_MAX: usize = dwcp_api::LIST_RECORDS_MAX;
const FILES_MAX: usize = 1000;
const DEPTH_MAX: usize = 16;
