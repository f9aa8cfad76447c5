//! Turns the options of a command line into those of a transfer request.
use std::ffi::OsStr;
use std::fs::File;
use std::os::unix::ffi::OsStrExt as _;

use dwcp_abi::options::{Opt, SEND};
use dwcp_abi::wire::Retention;
use dwcp_api::{FILTER_LIST_BYTES_MAX, FILTERS_MAX, Filter, PathText, RuleAction, SyncRule};
use dwcp_terminal::exit::CliError;
use dwcp_terminal::output::plain;

use super::lists::ListReader;
use super::{ResolvedOptions, rules, values};
use crate::arguments::{ParsedOptions, RsyncOptions};
use crate::plan::places::{ListedPaths, Selections};

impl RsyncOptions<SEND> {
    /// Validates the values and reads the lists, for `send` and `fetch`.
    pub fn resolve(&self) -> Result<ResolvedOptions, CliError> {
        self.0.resolve(None)
    }
}

impl ParsedOptions {
    /// Validates the values and reads the lists. `remote_list` is the content of a remote `--files-from`.
    pub(crate) fn resolve(&self, remote_list: Option<&File>) -> Result<ResolvedOptions, CliError> {
        self.check_combinations()?;
        let mut resolved = ResolvedOptions { super_user: self.super_user()?, ..ResolvedOptions::default() };
        resolved.is_relative = self.has(Opt::Relative);
        self.switches.iter().for_each(|switch| resolved.set(*switch, true));
        let ResolvedOptions { options, safeguards, sync, .. } = &mut resolved;
        let size =
            |option| self.parse_value(option, "a size such as 100, 1.5M or 2G", |text| values::size(text, 1));
        sync.min_size = size(Opt::MinSize)?;
        sync.max_size = size(Opt::MaxSize)?;
        let window =
            self.parse_value(Opt::ModifyWindow, "a number of seconds", |text| text.parse::<i32>().ok())?;
        sync.modify_window =
            window.or(self.is_sync.then_some(0)).and_then(|seconds| u32::try_from(seconds).ok());
        // Before version 3.0, rsync needed -1 to delete nothing.
        let limit = |text: &str| if text == "-1" { Some(0) } else { text.parse().ok() };
        let max_delete = self.parse_value(Opt::MaxDelete, "a number", limit)?;
        safeguards.max_delete = if options.delete { max_delete } else { None };
        safeguards.backup_dir =
            self.value(Opt::BackupDir).map(|dir| path(dir, Opt::BackupDir)).transpose()?;
        let default_suffix = if safeguards.backup_dir.is_some() { "" } else { "~" };
        let suffix = self.value(Opt::Suffix).unwrap_or(default_suffix.as_ref());
        if safeguards.backup_dir.is_some() && !suffix.is_empty()
            || self.has(Opt::Backup) && safeguards.backup_dir.is_none()
        {
            sync.suffix = Some(path(suffix, Opt::Suffix)?);
        }
        let joined = |option| self.all(option).map(OsStr::to_string_lossy).collect::<Vec<_>>().join(",");
        sync.chmod = joined(Opt::Chmod);
        sync.usermap = joined(Opt::Usermap);
        sync.groupmap = joined(Opt::Groupmap);
        if let Some(owner) = self.value(Opt::Chown).map(OsStr::to_string_lossy) {
            let (user, group) = owner.split_once(':').unwrap_or((&owner, ""));
            [sync.user, sync.group] = [user, group].map(|name| (!name.is_empty()).then(|| name.to_owned()));
        }
        options.owner |= sync.user.is_some() || !sync.usermap.is_empty();
        options.group |= sync.group.is_some() || !sync.groupmap.is_empty();
        let reader = ListReader { parsed: self, remote_list };
        let rules = rules::rules(self, reader)?;
        sync.rules = rules.plain;
        sync.rule_texts = rules.texts;
        // `send` and `fetch` show a short list of plain rules in the documented field `options.filters`.
        if !self.is_sync
            && sync.rule_texts.is_empty()
            && let Some(filters) = plain_filters(&sync.rules)
        {
            options.filters = filters;
            sync.rules.clear();
        }
        if let Some(file) = self.value(Opt::FilesFrom) {
            resolved.listed = Some(self.listed_paths(reader, file)?);
        }
        self.add_basis_directories(&mut resolved)?;
        resolved.sync.temp_dir = self.value(Opt::TempDir).map(|dir| path(dir, Opt::TempDir)).transpose()?;
        if let Some(rules) = self.value(Opt::Retain) {
            // An empty variable in a script must not turn a snapshot into a plain copy.
            let retention = rules.to_string_lossy().parse::<Retention>();
            resolved.sync.retain =
                retention.map_err(|why| CliError::usage(format!("--retain: {why}")))?.to_string();
            let offset = jiff::tz::TimeZone::system().to_offset(jiff::Timestamp::now());
            resolved.sync.retain_utc_offset_seconds = Some(offset.seconds());
        }
        self.derive_flags(&mut resolved);
        Ok(resolved)
    }

    /// Reads the list of `--files-from`.
    fn listed_paths(&self, reader: ListReader<'_>, file: &OsStr) -> Result<Selections, CliError> {
        let unreadable = |why| CliError::usage(format!("--files-from: {why}"));
        let is_flat = self.was_negated(Opt::Relative) && !self.has(Opt::Relative);
        let mut lines = reader.paths(file).map_err(unreadable)?;
        let mut paths = ListedPaths::default();
        while let Some((_, line)) = lines.next().map_err(unreadable)? {
            paths.add(&self.listed_path(line, is_flat))?;
        }
        paths.finish()
    }

    /// A line of `--files-from` as a path below the source. `is_flat` stands for `--no-relative`.
    fn listed_path(&self, line: &[u8], is_flat: bool) -> Vec<u8> {
        let mut components = Vec::new();
        for component in line.split(|byte| *byte == b'/') {
            // As in rsync, `..` removes the previous name, and cannot leave the source.
            if component == b".." && self.is_sync {
                components.pop_if(|previous: &mut &[u8]| !matches!(*previous, b"" | b"."));
            } else {
                components.push(component);
            }
        }
        if is_flat && components.len() > 1 {
            // Only the last component is kept. After a trailing slash, that means the directory's contents.
            components.retain(|component| *component != b".");
            components.insert(components.len().saturating_sub(1), b".");
        }
        components.join(&b'/')
    }

    /// Adds `--link-dest`, `--compare-dest` or `--copy-dest`, which share one list.
    fn add_basis_directories(&self, resolved: &mut ResolvedOptions) -> Result<(), CliError> {
        for option in [Opt::LinkDest, Opt::CompareDest, Opt::CopyDest] {
            // A script that has no earlier snapshot yet passes an empty variable.
            let values = self.all(option).filter(|value| !(self.is_sync && value.is_empty()));
            let directories: Vec<_> = values.map(|value| path(value, option)).collect::<Result<_, _>>()?;
            if directories.is_empty() {
                continue;
            }
            if !resolved.sync.link_dest.is_empty() {
                return Err(CliError::usage(
                    "only one of --link-dest, --compare-dest and --copy-dest can be used",
                ));
            }
            resolved.sync.link_dest = directories;
            resolved.set(option, true);
        }
        Ok(())
    }

    fn parse_value<T>(
        &self,
        option: Opt,
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>, CliError> {
        let name = option.row().long;
        let parse = |value: &OsStr| {
            let text = value.to_string_lossy();
            parse(&text)
                .ok_or_else(|| CliError::usage(format!("--{name}: '{}' is not {expected}", plain(&text))))
        };
        self.value(option).map(parse).transpose()
    }
}

fn path(value: &OsStr, option: Opt) -> Result<PathText, CliError> {
    let name = option.row().long;
    PathText::new(value.as_bytes()).map_err(|error| CliError::usage(format!("--{name}: {error}")))
}

/// The rules as [`TransferOptions::filters`], if they fit that form.
fn plain_filters(rules: &[SyncRule]) -> Option<Vec<Filter>> {
    // Each rule has an action and a length.
    let bytes: usize = rules.iter().map(|rule| 3 + rule.pattern.as_bytes().len()).sum();
    let filter = |rule: &SyncRule| match (rule.action, rule.negated) {
        (RuleAction::Include, false) => Some(Filter::Include(rule.pattern.clone())),
        (RuleAction::Exclude, false) => Some(Filter::Exclude(rule.pattern.clone())),
        _ => None,
    };
    (rules.len() <= FILTERS_MAX && bytes <= FILTER_LIST_BYTES_MAX)
        .then(|| rules.iter().map(filter).collect())?
}
