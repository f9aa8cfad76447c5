//! Turns the options of a command line into those of a transfer request.
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;

use dwcp_api::{
    Direction, FILTER_LIST_BYTES_MAX, FILTERS_MAX, Filter, PathText, RuleAction, SafeguardedRequest,
    Safeguards, SyncExtraFlag, SyncFlag, SyncOptions, SyncRule, TransferOptions, TransferRequest,
    chmod_grants_set_id,
};
use dwcp_job_adapter::options::tree_fields;

use super::super_user::SuperUser;
use super::{Opt, Settings, lists, rules, values};
use crate::exit::CliError;
use crate::multicall;
use crate::output::plain;

/// The validated options, with the contents of the files that they name.
#[derive(Debug, Clone, Default)]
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
    /// Sets or clears a flag, in whichever field the API has it. An option that is no flag of the API is left out.
    pub(crate) fn set(&mut self, option: Opt, is_set: bool) {
        self.sync.flags.retain(|flag| Ok(*flag) != option.try_into());
        self.sync.extra_flags.retain(|flag| Ok(*flag) != option.try_into());
        if is_set {
            self.sync.flags.extend(SyncFlag::try_from(option));
            self.sync.extra_flags.extend(SyncExtraFlag::try_from(option));
        }
        if let Some((_, field)) = tree_fields(&mut self.options).into_iter().find(|(own, _)| *own == option) {
            *field = is_set;
        }
    }

    /// The request that transfers these paths with the options.
    pub(crate) fn request(
        self,
        direction: Direction,
        peer: String,
        sources: Vec<PathText>,
        destination: PathText,
    ) -> Result<SafeguardedRequest, CliError> {
        let request = TransferRequest { direction, peer, sources, destination, options: self.options };
        let mut request = request.with_safeguards(self.safeguards);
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
        let mut resolved = Resolved { super_user: self.super_user()?, ..Resolved::default() };
        resolved.is_relative = self.has(Opt::Relative);
        self.switches.iter().for_each(|switch| resolved.set(*switch, true));
        let Resolved { options, safeguards, sync, .. } = &mut resolved;
        let size =
            |option| self.parsed(option, "a size such as 100, 1.5M or 2G", |text| values::size(text, 1));
        sync.min_size = size(Opt::MinSize)?;
        sync.max_size = size(Opt::MaxSize)?;
        let window =
            self.parsed(Opt::ModifyWindow, "a number of seconds", |text| text.parse::<i32>().ok())?;
        sync.modify_window =
            window.or(self.is_sync.then_some(0)).and_then(|seconds| u32::try_from(seconds).ok());
        // Before version 3.0, rsync needed -1 to delete nothing.
        let limit = |text: &str| if text == "-1" { Some(0) } else { text.parse().ok() };
        safeguards.max_delete = self.parsed(Opt::MaxDelete, "a number", limit)?.filter(|_| options.delete);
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
        let rules = rules::rules(self)?;
        sync.rules = rules.plain;
        sync.rule_texts = rules.texts;
        // A peer of version 0.1.0 understands only short lists of plain rules.
        if let Some(filters) =
            plain_filters(&sync.rules).filter(|_| !self.is_sync && sync.rule_texts.is_empty())
        {
            (options.filters, sync.rules) = (filters, Vec::new());
        }
        if let Some(file) = self.value(Opt::FilesFrom) {
            let lines =
                lists::lines(self, file).map_err(|why| CliError::usage(format!("--files-from: {why}")))?;
            resolved.listed = Some(lines.into_iter().map(|(_, line)| self.listed_path(line)).collect());
        }
        self.add_basis_directories(&mut resolved)?;
        resolved.sync.temp_dir = self.value(Opt::TempDir).map(|dir| path(dir, Opt::TempDir)).transpose()?;
        self.derive_flags(&mut resolved);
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
        let is_flat = self.negated.contains(&Opt::Relative) && !self.has(Opt::Relative);
        if is_flat && components.len() > 1 {
            // Only the last component is kept. After a trailing slash, that means the directory's contents.
            components.retain(|component| *component != b".");
            components.insert(components.len().saturating_sub(1), b".");
        }
        components.join(&b'/')
    }

    fn check_combinations(&self) -> Result<(), CliError> {
        let deletes = self.has(Opt::Delete);
        let stdin_readers =
            [Opt::FilesFrom, Opt::ExcludeFrom, Opt::IncludeFrom].map(|option| self.all(option));
        let problems = [
            (
                deletes && !self.is_recursive() && !self.sends_directories(),
                "--delete needs --recursive or --dirs",
            ),
            (!self.is_sync && !deletes && self.has(Opt::MaxDelete), "--max-delete needs --delete"),
            (
                self.has(Opt::Force) && !deletes && self.has(Opt::MaxDelete),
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
        self.has(if self.has(Opt::FilesFrom) { Opt::ExplicitRecursive } else { Opt::Recursive })
    }

    fn sends_directories(&self) -> bool {
        self.has(Opt::Dirs) || self.has(Opt::FilesFrom) && !self.negated.contains(&Opt::Dirs)
    }

    /// Decides the flags that depend on other options. A flag is left out if it would change nothing, so that the command
    /// still works with an older peer.
    fn derive_flags(&self, resolved: &mut Resolved) {
        use Opt::*;
        let has = |option| self.has(option);
        let Resolved { options, sync, .. } = &*resolved;
        let comparisons =
            [SkipUnchanged, SizeOnly, Update, Append, LinkDest, CompareDest, CopyDest, ModifyWindow];
        let needs_quick_check = self.is_sync || comparisons.into_iter().any(has);
        let itemizes = has(Itemize) || has(Stats) || has(LogFile);
        let omits_implied = self.was_negated(ImpliedDirs) && !has(ImpliedDirs);
        // rsync trusts the sender whenever there are per-directory rules.
        let trusts_sender = self.has_with_rsync_default(TrustSender);
        let deletes_first = has(Delete) && has(DeleteBefore);
        let can_free = has(RemoveSourceFiles) || has(Delete) && !has(DeleteAfter);
        // `--delay-updates` promises that nothing changes until everything has arrived.
        let frees_when_full = self.is_sync && can_free && !has(DelayUpdates) && !has(DryRun);
        let flags = [
            // Only rsync mode lets a move delete, because a second run of the command deletes the moved files.
            (DeleteBefore, deletes_first && (!has(RemoveSourceFiles) || multicall::is_rsync())),
            (FreeWhenFull, frees_when_full),
            // In rsync, --size-only takes precedence over --ignore-times.
            (SkipUnchanged, needs_quick_check && (!has(IgnoreTimes) || has(SizeOnly))),
            (Rsync, self.is_sync),
            (InOrder, self.has_with_rsync_default(InOrder)),
            (NoRecursive, !self.is_recursive()),
            (Dirs, !self.is_recursive() && self.sends_directories()),
            (NoLinks, !has(Links)),
            (NoPerms, !has(Perms)),
            (NoTimes, !has(Times)),
            (NoMkpath, self.is_sync && !has(Mkpath)),
            (NoImpliedDirs, omits_implied && (has(Relative) || has(FilesFrom))),
            (Executability, has(Executability) && !has(Perms)),
            (CopyUnsafeLinks, has(CopyUnsafeLinks) && !has(CopyLinks)),
            (DeleteExcluded, has(DeleteExcluded) && has(Delete)),
            (IgnoreErrors, has(IgnoreErrors) && has(Delete)),
            (Force, has(Force) && !has(Delete)),
            (Backup, sync.suffix.is_some()),
            (TrustSender, trusts_sender && !sync.rule_texts.is_empty()),
            (ChmodSetId, !options.owner && chmod_grants_set_id(&sync.chmod)),
            (Report, self.is_sync || itemizes),
            (Itemize, itemizes),
        ];
        flags.into_iter().for_each(|(flag, is_set)| resolved.set(flag, is_set));
    }

    /// Adds the parts of rsync's behaviour that need a far end newer than 0.3.0. The caller knows that it has one.
    pub(crate) fn add_newer_defaults(&self, resolved: &mut Resolved, direction: Direction) {
        resolved.set(Opt::AllowChangingFiles, self.has_with_rsync_default(Opt::AllowChangingFiles));
        resolved.set(Opt::Super, resolved.super_user.is_required(direction));
        resolved.set(Opt::AllXattrs, resolved.options.xattrs);
        resolved.set(Opt::OmitMountPoints, self.count(Opt::OneFileSystem) > 1);
    }

    /// As [`Self::has`], for a switch that is on by default if the program runs under the name `rsync`.
    fn has_with_rsync_default(&self, switch: Opt) -> bool {
        self.has(switch) || multicall::is_rsync() && !self.was_negated(switch)
    }

    /// Adds `--link-dest`, `--compare-dest` or `--copy-dest`, which share one list.
    fn add_basis_directories(&self, resolved: &mut Resolved) -> Result<(), CliError> {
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

    fn parsed<T>(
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
