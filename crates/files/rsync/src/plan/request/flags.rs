//! Checks how options combine, and derives the flags that depend on several of them.
use dwcp_abi::options::Opt;
use dwcp_api::chmod_grants_set_id;
use dwcp_terminal::exit::CliError;

use super::ResolvedOptions;
use crate::arguments::ParsedOptions;
use crate::mode;

impl ParsedOptions {
    pub(super) fn check_combinations(&self) -> Result<(), CliError> {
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

    /// Decides the flags that depend on other options. A flag is left out if it would change nothing.
    pub(super) fn derive_flags(&self, resolved: &mut ResolvedOptions) {
        use Opt::*;
        let has = |option| self.has(option);
        let ResolvedOptions { options, sync, .. } = &*resolved;
        let comparisons =
            [SkipUnchanged, SizeOnly, Update, Append, LinkDest, CompareDest, CopyDest, ModifyWindow, Retain];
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
            (DeleteBefore, deletes_first && (!has(RemoveSourceFiles) || mode::is_rsync())),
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
            // This flag would let the receiver overwrite a copy that is no prefix of its source.
            (Inplace, has(Inplace) && !has(AppendOnly)),
            (Report, self.is_sync || itemizes),
            (Itemize, itemizes),
        ];
        flags.into_iter().for_each(|(flag, is_set)| resolved.set(flag, is_set));
        // rsync delivers every changing file. A write in place has given up the old version before the change is
        // noticed, so only that case follows rsync entirely. Barman relies on it.
        let follows_rsync = self.has_with_rsync_default(AllowChangingFiles);
        resolved.allows_changing_files = has(AllowChangingFiles) || follows_rsync && has(Inplace);
        resolved.allows_changing_new_files = follows_rsync && !resolved.allows_changing_files;
        resolved.omits_mount_points = self.count(OneFileSystem) > 1;
    }

    fn is_recursive(&self) -> bool {
        self.has(if self.has(Opt::FilesFrom) { Opt::ExplicitRecursive } else { Opt::Recursive })
    }

    fn sends_directories(&self) -> bool {
        self.has(Opt::Dirs) || self.has(Opt::FilesFrom) && !self.was_negated(Opt::Dirs)
    }

    /// As [`Self::has`], for a switch that is on by default if the program runs under the name `rsync`.
    fn has_with_rsync_default(&self, switch: Opt) -> bool {
        self.has(switch) || mode::is_rsync() && !self.was_negated(switch)
    }
}
