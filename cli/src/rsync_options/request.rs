//! Turns the options of a command line into those of a transfer request.
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use dwcp_api::{
    FILTER_LIST_BYTES_MAX, FILTERS_MAX, Filter, PathText, RuleAction, SafeguardedRequest, Safeguards,
    SyncFlag, SyncOptions, SyncRule, TransferOptions, TransferRequest,
};

use super::super_user::SuperUser;
use super::{Field, Settings, Switch, lists, rules, values};
use crate::exit::CliError;
use crate::output::plain;

/// The validated options, with the contents of the files that they name.
#[derive(Debug, Clone)]
pub(crate) struct Resolved {
    pub(crate) options: TransferOptions,
    pub(crate) safeguards: Safeguards,
    pub(crate) sync: SyncOptions,
    /// The paths of `--files-from`.
    pub(crate) listed: Option<Vec<Vec<u8>>>,
    /// Sources keep their paths.
    pub(crate) is_relative: bool,
    pub(crate) super_user: SuperUser,
}

impl Resolved {
    /// Adds the options to a request that has only its paths, lanes, priority and bandwidth limit.
    pub(crate) fn complete(self, request: TransferRequest) -> Result<SafeguardedRequest, CliError> {
        let TransferOptions { streams, priority, bandwidth_limit, .. } = request.options.clone();
        let options = TransferOptions { streams, priority, bandwidth_limit, ..self.options };
        let mut request = TransferRequest { options, ..request }.with_safeguards(self.safeguards);
        request.sync = self.sync;
        self.super_user.apply(&mut request);
        request.check_sync().map_err(CliError::usage)?;
        Ok(request)
    }
}

impl Settings {
    /// Validates the values and reads the lists.
    pub(crate) fn resolve(&self) -> Result<Resolved, CliError> {
        self.check_combinations()?;
        let mut resolved = Resolved {
            options: self.transfer_options(),
            safeguards: Safeguards::default(),
            sync: SyncOptions::default(),
            listed: None,
            is_relative: self.has(Switch::Relative),
            super_user: self.super_user()?,
        };
        let Resolved { options, safeguards, sync, .. } = &mut resolved;
        sync.flags = self.flags().collect();
        let size = |field, name| {
            self.parsed(field, name, "a size such as 100, 1.5M or 2G", |text| values::size(text, 1))
        };
        (sync.min_size, sync.max_size) =
            (size(Field::MinSize, "min-size")?, size(Field::MaxSize, "max-size")?);
        let window = self.parsed(Field::ModifyWindow, "modify-window", "a number of seconds", |text| {
            text.parse::<i32>().ok()
        })?;
        sync.modify_window =
            window.or(self.is_sync.then_some(0)).and_then(|seconds| u32::try_from(seconds).ok());
        // Before version 3.0, rsync needed -1 to delete nothing.
        let limit = |text: &str| if text == "-1" { Some(0) } else { text.parse().ok() };
        safeguards.max_delete =
            self.parsed(Field::MaxDelete, "max-delete", "a number", limit)?.filter(|_| options.delete);
        safeguards.backup_dir =
            self.value(Field::BackupDir).map(|dir| path(dir, "backup-dir")).transpose()?;
        let default_suffix = if safeguards.backup_dir.is_some() { "" } else { "~" };
        let suffix = self.value(Field::Suffix).unwrap_or(default_suffix.as_ref());
        if safeguards.backup_dir.is_some() && !suffix.is_empty()
            || self.has(Switch::Backup) && safeguards.backup_dir.is_none()
        {
            sync.suffix = Some(path(suffix, "suffix")?);
            sync.flags.insert(SyncFlag::Backup);
        }
        sync.chmod = self.all(Field::Chmod).map(OsStr::to_string_lossy).collect::<Vec<_>>().join(",");
        if let Some(owner) = self.value(Field::Chown).map(OsStr::to_string_lossy) {
            let (user, group) = owner.split_once(':').unwrap_or((&owner, ""));
            [sync.user, sync.group] = [user, group].map(|name| (!name.is_empty()).then(|| name.to_owned()));
            options.owner |= sync.user.is_some();
            options.group |= sync.group.is_some();
        }
        let rules = rules::rules(self)?;
        sync.rules = rules.plain;
        sync.rule_texts = rules.texts;
        // A peer of version 0.1.0 understands only short lists of plain rules.
        if let Some(filters) =
            plain_filters(&sync.rules).filter(|_| !self.is_sync && sync.rule_texts.is_empty())
        {
            (options.filters, sync.rules) = (filters, Vec::new());
        }
        if let Some(file) = self.value(Field::FilesFrom) {
            let lines =
                lists::lines(self, file).map_err(|why| CliError::usage(format!("--files-from: {why}")))?;
            resolved.listed = Some(lines.into_iter().map(|(_, line)| self.listed_path(line)).collect());
        }
        self.add_extra_options(&mut resolved)?;
        Ok(resolved)
    }

    /// A line of `--files-from` as a path below the source.
    fn listed_path(&self, line: Vec<u8>) -> Vec<u8> {
        let mut components = Vec::new();
        for component in line.split(|byte| *byte == b'/') {
            // As in rsync, `..` removes the previous name, and cannot leave the source.
            if component == b".." && self.is_sync {
                components.pop_if(|previous: &mut &[u8]| !matches!(*previous, b"" | b"."));
            } else {
                components.push(component);
            }
        }
        let is_flat = self.negated.contains(&Switch::Relative) && !self.has(Switch::Relative);
        if is_flat && components.len() > 1 {
            // Only the last component is kept. After a trailing slash, that means the directory's contents.
            components.retain(|component| *component != b".");
            components.insert(components.len().saturating_sub(1), b".");
        }
        components.join(&b'/')
    }

    fn check_combinations(&self) -> Result<(), CliError> {
        let deletes = self.has(Switch::Delete);
        let stdin_readers =
            [Field::FilesFrom, Field::ExcludeFrom, Field::IncludeFrom].map(|field| self.all(field));
        let problems = [
            (
                deletes && !self.is_recursive() && !self.sends_directories(),
                "--delete needs --recursive or --dirs",
            ),
            (
                !self.is_sync && !deletes && self.value(Field::MaxDelete).is_some(),
                "--max-delete needs --delete",
            ),
            (
                self.has(Switch::Force) && !deletes && self.value(Field::MaxDelete).is_some(),
                "--max-delete limits --force only together with --delete; add --delete, or omit one of them",
            ),
            (
                stdin_readers.into_iter().flatten().filter(|file| *file == "-").count() > 1,
                "only one option can read stdin",
            ),
        ];
        problems
            .into_iter()
            .find(|(applies, _)| *applies)
            .map_or(Ok(()), |(_, text)| Err(CliError::usage(text)))
    }

    fn is_recursive(&self) -> bool {
        self.has(if self.value(Field::FilesFrom).is_some() {
            Switch::ExplicitRecursive
        } else {
            Switch::Recursive
        })
    }

    fn sends_directories(&self) -> bool {
        self.has(Switch::Dirs)
            || self.value(Field::FilesFrom).is_some() && !self.negated.contains(&Switch::Dirs)
    }

    fn transfer_options(&self) -> TransferOptions {
        let needs_quick_check = [Switch::SkipUnchanged, Switch::SizeOnly, Switch::Update, Switch::Append]
            .iter()
            .any(|switch| self.has(*switch))
            || [Field::LinkDest, Field::CompareDest, Field::CopyDest, Field::ModifyWindow]
                .iter()
                .any(|field| self.value(*field).is_some());
        TransferOptions {
            // In rsync, --size-only takes precedence over --ignore-times.
            skip_unchanged: (self.is_sync || needs_quick_check)
                && (!self.has(Switch::IgnoreTimes) || self.has(Switch::SizeOnly)),
            checksum: self.has(Switch::Checksum),
            delete: self.has(Switch::Delete),
            dry_run: self.has(Switch::DryRun),
            hard_links: self.has(Switch::HardLinks),
            xattrs: self.has(Switch::Xattrs),
            acls: self.has(Switch::Acls),
            owner: self.has(Switch::Owner),
            group: self.has(Switch::Group),
            numeric_ids: self.has(Switch::NumericIds),
            devices: self.has(Switch::Devices),
            specials: self.has(Switch::Specials),
            one_file_system: self.has(Switch::OneFileSystem),
            ..TransferOptions::default()
        }
    }

    fn flags(&self) -> impl Iterator<Item = SyncFlag> {
        let itemizes =
            self.has(Switch::Itemize) || self.has(Switch::Stats) || self.value(Field::LogFile).is_some();
        let flags = [
            (SyncFlag::Rsync, self.is_sync),
            (SyncFlag::NoRecursive, !self.is_recursive()),
            (SyncFlag::Dirs, !self.is_recursive() && self.sends_directories()),
            (SyncFlag::NoLinks, !self.has(Switch::Links)),
            (SyncFlag::NoPerms, !self.has(Switch::Perms)),
            (SyncFlag::NoTimes, !self.has(Switch::Times)),
            (SyncFlag::OmitDirTimes, self.has(Switch::OmitDirTimes)),
            (SyncFlag::OmitLinkTimes, self.has(Switch::OmitLinkTimes)),
            (SyncFlag::Executability, self.has(Switch::Executability) && !self.has(Switch::Perms)),
            (SyncFlag::Update, self.has(Switch::Update)),
            (SyncFlag::SizeOnly, self.has(Switch::SizeOnly)),
            (SyncFlag::IgnoreExisting, self.has(Switch::IgnoreExisting)),
            (SyncFlag::Existing, self.has(Switch::Existing)),
            (SyncFlag::CopyLinks, self.has(Switch::CopyLinks)),
            (SyncFlag::CopyDirlinks, self.has(Switch::CopyDirlinks)),
            (SyncFlag::KeepDirlinks, self.has(Switch::KeepDirlinks)),
            (SyncFlag::PruneEmptyDirs, self.has(Switch::PruneEmptyDirs)),
            (SyncFlag::Sparse, self.has(Switch::Sparse)),
            (SyncFlag::WholeFile, self.has(Switch::WholeFile)),
            (SyncFlag::DeleteExcluded, self.has(Switch::DeleteExcluded) && self.has(Switch::Delete)),
            (SyncFlag::IgnoreMissing, self.has(Switch::IgnoreMissing)),
            (SyncFlag::RemoveSourceFiles, self.has(Switch::RemoveSourceFiles)),
            (SyncFlag::Inplace, self.has(Switch::Inplace)),
            (SyncFlag::NoMkpath, self.is_sync && !self.has(Switch::Mkpath)),
            (SyncFlag::Report, self.is_sync || itemizes),
            (SyncFlag::Itemize, itemizes),
        ];
        flags.into_iter().filter(|(_, is_set)| *is_set).map(|(flag, _)| flag)
    }

    fn parsed<T>(
        &self,
        field: Field,
        name: &str,
        expected: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>, CliError> {
        let parse = |value: &OsStr| {
            let text = value.to_string_lossy();
            parse(&text)
                .ok_or_else(|| CliError::usage(format!("--{name}: '{}' is not {expected}", plain(&text))))
        };
        self.value(field).map(parse).transpose()
    }
}

pub(super) fn path(value: &OsStr, option: &str) -> Result<PathText, CliError> {
    PathText::new(value.as_bytes()).map_err(|error| CliError::usage(format!("--{option}: {error}")))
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

/// The first transfer of `--delete-before`, which deletes and changes nothing else. A dry run needs none.
pub(crate) fn deletion_pass(settings: &Settings, request: &SafeguardedRequest) -> Option<SafeguardedRequest> {
    if !settings.has(Switch::DeleteBefore) || !request.options.delete || request.options.dry_run {
        return None;
    }
    let mut pass = request.clone();
    let (options, sync) = (&mut pass.options, &mut pass.sync);
    (options.checksum, options.owner, options.group, options.xattrs, options.acls) =
        (false, false, false, false, false);
    (sync.user, sync.group, sync.link_dest) = (None, None, Vec::new());
    sync.usermap.clear();
    sync.groupmap.clear();
    sync.flags.extend([SyncFlag::Existing, SyncFlag::IgnoreExisting, SyncFlag::NoPerms, SyncFlag::NoTimes]);
    sync.extra_flags.extend([dwcp_api::SyncExtraFlag::Intermediate]);
    (pass.deadline, pass.expected_bytes) = (None, None);
    Some(pass)
}
