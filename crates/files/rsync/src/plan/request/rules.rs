//! Collects the rules of all filter options (rsync(1), "FILTER RULES"). It expands `merge`, `clear` and `-C`, and leaves
//! `dir-merge` to the nodes.
use std::env;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use dwcp_abi::options::Opt;
use dwcp_api::rule_syntax::{CVS_IGNORED, Modifier, Modifiers, RuleKind, RuleText};
use dwcp_api::{Filter, PathText, RuleAction, SyncRule};
use dwcp_terminal::exit::CliError;
use dwcp_terminal::output::{self, plain};

use super::lists::ListReader;
use crate::arguments::ParsedOptions;

/// The rules in order. They start in the structured form of the API, and continue as texts from the first one
/// that does not fit that form.
#[derive(Debug, Default)]
pub(super) struct Rules {
    pub(super) plain: Vec<SyncRule>,
    pub(super) texts: Vec<PathText>,
}

/// The rules of all filter options.
pub(super) fn rules(parsed: &ParsedOptions, reader: ListReader<'_>) -> Result<Rules, CliError> {
    let mut list = RuleList { parsed, reader, rules: Rules::default(), files_left: FILES_MAX, depth: 0 };
    list.add_options().and_then(|()| list.add_implied()).map_err(CliError::usage)?;
    Ok(list.rules)
}

struct RuleList<'a> {
    parsed: &'a ParsedOptions,
    reader: ListReader<'a>,
    rules: Rules,
    /// Together with `depth`, this ends files that merge each other.
    files_left: usize,
    depth: usize,
}

impl RuleList<'_> {
    fn add_options(&mut self) -> Result<(), String> {
        let mut filter_files = [&b": /.rsync-filter"[..], b"- .rsync-filter"].into_iter();
        for (option, value) in &self.parsed.values {
            match option {
                Opt::Exclude => self.add_pattern(RuleKind::Exclude, value.as_bytes())?,
                Opt::Include => self.add_pattern(RuleKind::Include, value.as_bytes())?,
                Opt::ExcludeFrom => self.add_patterns(RuleKind::Exclude, value)?,
                Opt::IncludeFrom => self.add_patterns(RuleKind::Include, value)?,
                // Scripts pass an empty variable here, which rsync accepts.
                Opt::Filter if value.is_empty() && self.parsed.is_sync => {}
                Opt::Filter => self.add_text(value.as_bytes())?,
                Opt::FilterFiles => filter_files.next().map_or(Ok(()), |text| self.add_text(text))?,
                _ => {}
            }
        }
        Ok(())
    }

    /// Adds the rules that rsync puts after all others.
    fn add_implied(&mut self) -> Result<(), String> {
        if self.parsed.has(Opt::CvsExclude) {
            self.add_text(b":C")?;
            self.add_text(b"-C")?;
        }
        match self.parsed.value(Opt::PartialDir) {
            Some(directory) => partial_dir_pattern(directory)
                .map_or(Ok(()), |pattern| self.add_bare(RuleKind::Exclude, &pattern))
                .map_err(|why| format!("--partial-dir: {why}")),
            // An rsync run may keep its delayed files there.
            None if self.parsed.has(Opt::DelayUpdates) => self.add_text(b"-p .~tmp~/"),
            None => Ok(()),
        }
    }

    fn add_patterns(&mut self, kind: RuleKind, path: &OsStr) -> Result<(), String> {
        self.add_lines(path, self.reader.patterns(path)?, |list, line| list.add_pattern(kind, line))
    }

    /// Adds the pattern of `--include` or `--exclude`, which a prefix may turn into the other one.
    fn add_pattern(&mut self, kind: RuleKind, text: &[u8]) -> Result<(), String> {
        match text {
            b"!" => self.add_bare(RuleKind::Clear, b""),
            [b'+', b' ', pattern @ ..] => self.add_bare(RuleKind::Include, pattern),
            [b'-', b' ', pattern @ ..] => self.add_bare(RuleKind::Exclude, pattern),
            pattern => self.add_bare(kind, pattern),
        }
    }

    fn add_bare(&mut self, kind: RuleKind, pattern: &[u8]) -> Result<(), String> {
        self.add(RuleText { kind, modifiers: Modifiers::NONE, pattern })
    }

    fn add_text(&mut self, text: &[u8]) -> Result<(), String> {
        self.add(RuleText::parse(text).map_err(|error| format!("'{}': {error}", shown(text)))?)
    }

    fn add(&mut self, rule: RuleText<'_>) -> Result<(), String> {
        if self.depth > 0 && !self.reader.is_from_program() {
            dwcp_rule_file::readings(rule).try_for_each(|reading| self.add_exactly(reading))
        } else {
            self.add_exactly(rule)
        }
    }

    fn add_exactly(&mut self, rule: RuleText<'_>) -> Result<(), String> {
        match rule.kind {
            RuleKind::Clear => self.rules = Rules::default(),
            RuleKind::Merge => {
                if rule.has(Modifier::ExcludesFile) {
                    self.add_bare(RuleKind::Exclude, rule.file_name())?;
                }
                self.merge(OsStr::from_bytes(rule.pattern), rule.modifiers)?;
            }
            RuleKind::Exclude if rule.has(Modifier::Cvs) => self.add_cvs_defaults(rule.modifiers)?,
            // rsync accepts these patterns, which match nothing.
            RuleKind::Include | RuleKind::Exclude
                if self.parsed.is_sync && matches!(rule.pattern, b"" | b"/") => {}
            RuleKind::Include | RuleKind::Exclude | RuleKind::DirMerge => self.push(rule)?,
        }
        Ok(())
    }

    fn merge(&mut self, path: &OsStr, modifiers: Modifiers) -> Result<(), String> {
        self.add_lines(path, self.reader.rule_lines(path)?, |list, line| list.add_line(line, modifiers))
    }

    /// Adds the rules in a line of a merge file.
    fn add_line(&mut self, line: &[u8], modifiers: Modifiers) -> Result<(), String> {
        for rule in modifiers.rules_in(line) {
            self.add(rule.map_err(|error| format!("'{}': {error}", shown(line)))?)?;
        }
        Ok(())
    }

    /// Adds the built-in patterns of `-C`, and then those of `~/.cvsignore` and `$CVSIGNORE`.
    fn add_cvs_defaults(&mut self, modifiers: Modifiers) -> Result<(), String> {
        let home_file = env::var_os("HOME").map(|home| Path::new(&home).join(".cvsignore"));
        let mut user_lines = match home_file.filter(|path| path.is_file()) {
            Some(path) => self.reader.rule_lines(path.as_os_str())?,
            None => Vec::new(),
        };
        user_lines.push((0, env::var_os("CVSIGNORE").unwrap_or_default().into_encoded_bytes()));
        let words = modifiers.union(Modifiers::of(b"-w"));
        let built_in = words.union(Modifiers::of(b"p")).rules_in(CVS_IGNORED);
        let of_user = user_lines.iter().flat_map(|(_, line)| words.rules_in(line));
        let rules: Vec<_> = built_in.chain(of_user).flatten().collect();
        // A `!` clears only these patterns, and not the rules of other options.
        let current = rules.rsplit(|rule| rule.kind == RuleKind::Clear).next().unwrap_or_default();
        current.iter().try_for_each(|rule| self.add(*rule))
    }

    fn add_lines(
        &mut self,
        path: &OsStr,
        lines: Vec<(usize, Vec<u8>)>,
        add: impl Fn(&mut Self, &[u8]) -> Result<(), String>,
    ) -> Result<(), String> {
        if self.files_left == 0 || self.depth == DEPTH_MAX {
            return Err(format!(
                "more than {FILES_MAX} files of rules, or {DEPTH_MAX} nested ones: does a file merge itself?"
            ));
        }
        self.files_left -= 1;
        self.depth += 1;
        for (number, line) in lines {
            add(self, &line).map_err(|why| format!("{}:{number}: {why}", shown(path.as_bytes())))?;
        }
        self.depth -= 1;
        Ok(())
    }

    fn push(&mut self, rule: RuleText<'_>) -> Result<(), String> {
        let unusable = |error| format!("a pattern cannot be used: {error}");
        let pattern = PathText::new(rule.pattern).map_err(unusable)?;
        if rule.kind != RuleKind::DirMerge {
            Filter::Exclude(pattern.clone()).check().map_err(|refused| refused.to_string())?;
        }
        // On the command line, the user has quoted the blank, so it is part of the pattern.
        if self.depth == 0 && String::from_utf8_lossy(rule.pattern).ends_with(char::is_whitespace) {
            output::error(&format!("dwcp: warning: the rule for '{}' {TRAILING_BLANK}", shown(rule.pattern)));
        }
        let Rules { plain, texts } = &mut self.rules;
        match plain_action(rule) {
            Some(action) if texts.is_empty() => {
                plain.push(SyncRule { action, pattern, negated: rule.has(Modifier::Negated) })
            }
            _ => texts.push(PathText::new(rule.bytes().collect::<Vec<u8>>()).map_err(unusable)?),
        }
        if plain.len() + texts.len() > RULES_MAX {
            return Err(format!("more than {RULES_MAX} patterns; use fewer, more general ones"));
        }
        Ok(())
    }
}

/// The action of a rule that fits a [`SyncRule`].
fn plain_action(rule: RuleText<'_>) -> Option<RuleAction> {
    if rule.kind == RuleKind::DirMerge || rule.has(Modifier::Perishable) || rule.has(Modifier::Xattr) {
        return None;
    }
    Some(match (rule.kind == RuleKind::Include, rule.has(Modifier::Sender), rule.has(Modifier::Receiver)) {
        (true, true, false) => RuleAction::Show,
        (false, true, false) => RuleAction::Hide,
        (true, false, true) => RuleAction::Risk,
        (false, false, true) => RuleAction::Protect,
        (true, ..) => RuleAction::Include,
        (false, ..) => RuleAction::Exclude,
    })
}

/// The pattern that excludes a relative `--partial-dir` after all other rules, as in rsync. DWCP stores nothing in such
/// a directory, but it may hold the partial files of an rsync run.
fn partial_dir_pattern(directory: &OsStr) -> Option<Vec<u8>> {
    let text = directory.as_bytes();
    let components = text.split(|byte| *byte == b'/').filter(|component| !matches!(component, [] | [b'.']));
    let pattern: Vec<u8> = components.flat_map(|component| [component, b"/"].concat()).collect();
    (!text.starts_with(b"/") && !pattern.is_empty()).then_some(pattern)
}

fn shown(text: &[u8]) -> String {
    plain(&String::from_utf8_lossy(text))
}

const TRAILING_BLANK: &str =
    "ends in a blank, and matches only names that do; remove the blank, or write it as [ ]";
const RULES_MAX: usize = dwcp_api::LIST_RECORDS_MAX;
const FILES_MAX: usize = 1000;
const DEPTH_MAX: usize = 16;
