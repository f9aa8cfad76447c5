//! The names, effects and help texts of rsync's options, and the reasons why some are refused.
use super::{CHECK, SEND, SYNC};

/// An option without a value, or a part of one.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Switch {
    Recursive,
    Links,
    Perms,
    Times,
    /// `-r` itself, which `--files-from` does not override.
    ExplicitRecursive,
    Dirs,
    Owner,
    Group,
    Devices,
    Specials,
    HardLinks,
    Acls,
    Xattrs,
    NumericIds,
    Executability,
    OmitDirTimes,
    OmitLinkTimes,
    CopyLinks,
    CopyDirlinks,
    KeepDirlinks,
    Relative,
    OneFileSystem,
    PruneEmptyDirs,
    From0,
    IgnoreMissing,
    SkipUnchanged,
    Checksum,
    IgnoreTimes,
    SizeOnly,
    Update,
    Existing,
    IgnoreExisting,
    Delete,
    DeleteBefore,
    DeleteExcluded,
    Force,
    IgnoreErrors,
    DelayUpdates,
    Append,
    SafeLinks,
    CopyUnsafeLinks,
    ImpliedDirs,
    CvsExclude,
    TrustSender,
    Atimes,
    Backup,
    RemoveSourceFiles,
    Inplace,
    Sparse,
    WholeFile,
    CopyDevices,
    Compress,
    Mkpath,
    DryRun,
    Itemize,
    Stats,
    HumanReadable,
    NotVerbose,
    ListOnly,
    Ipv4,
    Ipv6,
    RsyncFallback,
    InstallRemote,
    OldArgs,
    SecludedArgs,
    Progress,
    Partial,
    EightBitOutput,
    MessagesToStderr,
    AllowChangingFiles,
}

impl Switch {
    /// What `send` and `fetch` do without options, in ascending order.
    pub(super) const SEND_DEFAULTS: &[Self] = &[Self::Recursive, Self::Links, Self::Perms, Self::Times];
}

/// An option with a value.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Field {
    Exclude,
    Include,
    ExcludeFrom,
    IncludeFrom,
    Filter,
    /// `-F`, which has no value but takes its place among the filter rules.
    FilterFiles,
    FilesFrom,
    MaxSize,
    MinSize,
    ModifyWindow,
    MaxDelete,
    BackupDir,
    Suffix,
    LinkDest,
    CompareDest,
    CopyDest,
    TempDir,
    Usermap,
    Groupmap,
    PartialDir,
    Chown,
    Chmod,
    LogFile,
    LogFormat,
    OutFormat,
    Info,
    Debug,
    RsyncPath,
    Shell,
    Program,
    StopAfter,
    StopAt,
    Stderr,
    CopyAs,
    ChecksumChoice,
    /// `--super`. The last of this and the next two options counts.
    Super,
    NoSuper,
    FakeSuper,
    RemoteOption,
    /// A tuning value that DWCP chooses by itself.
    Unneeded,
}

#[derive(Debug, Clone, Copy)]
pub(super) enum Effect {
    /// An empty list means that DWCP always does what the option asks for.
    Sets(&'static [Switch]),
    /// The value's name in the help, and its meaning.
    Value(&'static str, Field),
    /// The option has no value, but its position among the values matters.
    Marks(Field),
}

#[derive(Debug)]
pub(super) struct Row {
    pub(super) long: &'static str,
    pub(super) short: Option<char>,
    pub(super) effect: Effect,
    /// The commands that have the option.
    pub(super) commands: u8,
    /// Empty if the help does not list the option.
    pub(super) help: &'static str,
    /// The option cannot change a result, and `help` is the reason.
    pub(super) is_inert: bool,
}

/// `names` is the long name, optionally after a short name and a space.
const fn row(names: &'static str, effect: Effect, help: &'static str) -> Row {
    let (short, long) = match names.as_bytes() {
        [short, b' ', ..] => (Some(*short as char), names.split_at(2).1),
        _ => (None, names),
    };
    Row { long, short, effect, commands: SYNC | SEND, help, is_inert: false }
}

const fn sets(names: &'static str, switches: &'static [Switch], help: &'static str) -> Row {
    row(names, Effect::Sets(switches), help)
}

const fn value(names: &'static str, name: &'static str, field: Field, help: &'static str) -> Row {
    row(names, Effect::Value(name, field), help)
}

const fn inert(names: &'static str, reason: &'static str) -> Row {
    Row { is_inert: true, ..sets(names, &[], reason) }
}

const fn inert_value(names: &'static str, name: &'static str, reason: &'static str) -> Row {
    Row { is_inert: true, ..value(names, name, Field::Unneeded, reason) }
}

impl Row {
    const fn of(self, commands: u8) -> Self {
        Self { commands, ..self }
    }
}

const ALL: u8 = SYNC | SEND | CHECK;
const COMPRESSION: &str = "Compression is lossless, and is used whenever it is faster";
const DELTAS: &str = "Deltas only save traffic, and their result is verified";
const FILE_LIST: &str = "There is no separate file list";
const DAEMON: &str = "It applies only to an rsync daemon";

#[rustfmt::skip]
pub(super) const OPTIONS: &[Row] = {
    use Switch as S;
    &[
        sets("a archive", &[S::Recursive, S::Links, S::Perms, S::Times, S::Owner, S::Group, S::Devices, S::Specials],
            "Same as -rlptgoD"),
        sets("r recursive", &[S::Recursive, S::ExplicitRecursive], "Descend into directories").of(ALL),
        sets("d dirs", &[S::Dirs], "Without -r: transfer directories without their contents"),
        sets("l links", &[S::Links], "Transfer symbolic links as links"),
        sets("p perms", &[S::Perms], "Preserve permissions"),
        sets("t times", &[S::Times], "Preserve modification times"),
        sets("o owner", &[S::Owner],
            "Preserve owners and set-user-ID bits if the receiver is permitted to; a peer's export must be `privileged`"),
        sets("g group", &[S::Group], "Preserve groups, under the same conditions as --owner"),
        sets("D devices-and-specials", &[S::Devices, S::Specials], "Same as --devices --specials"),
        sets("devices", &[S::Devices], "Recreate device files, under the same conditions as --owner"),
        sets("specials", &[S::Specials], "Recreate named pipes and sockets"),
        sets("H hard-links", &[S::HardLinks], "Preserve hard links between names in the same transfer"),
        sets("A acls", &[S::Acls, S::Perms], "Preserve access control lists and permissions"),
        sets("X xattrs", &[S::Xattrs],
            "Preserve extended attributes: user.*, and with privilege also security.* and trusted.*"),
        row("super", Effect::Marks(Field::Super), "Fail if the receiver cannot set owners or create devices").of(SYNC),
        row("no-super", Effect::Marks(Field::NoSuper), "").of(SYNC),
        row("fake-super", Effect::Marks(Field::FakeSuper),
            "On this host, keep owners, devices and other privileged metadata in extended attributes, in rsync's format"),
        value("M remote-option", "OPTION", Field::RemoteOption, "Apply --fake-super, --super or --no-super to the far end"),
        sets("numeric-ids", &[S::NumericIds], "Map owners and groups by number, not by name"),
        sets("E executability", &[S::Executability], "Without -p: preserve whether a file is executable"),
        sets("O omit-dir-times", &[S::OmitDirTimes], "Do not preserve the times of directories"),
        sets("J omit-link-times", &[S::OmitLinkTimes], "Do not preserve the times of symbolic links"),
        value("chown", "USER:GROUP", Field::Chown, "Give every entry this owner and group at the receiver"),
        value("usermap", "MAP", Field::Usermap, "Replace the sender's users, as in 0-99:nobody,ann:admin,*:guest; implies -o"),
        value("groupmap", "MAP", Field::Groupmap, "Replace the sender's groups in the same way; implies -g"),
        sets("U atimes", &[S::Atimes], "Preserve the access times of regular files"),
        value("chmod", "CHANGES", Field::Chmod, "Change every entry's permissions, as in D755,F644 or go-w"),

        value("exclude", "PATTERN", Field::Exclude,
            "Exclude names that match an rsync pattern: *, **, ?, [a-z]; a leading / anchors it at the transfer root, \
             and a trailing / matches only directories. Repeatable").of(ALL),
        value("include", "PATTERN", Field::Include,
            "Include matching names despite a later --exclude: the first matching pattern decides").of(ALL),
        value("exclude-from", "FILE", Field::ExcludeFrom, "Read --exclude patterns from FILE, or from stdin for -").of(ALL),
        value("include-from", "FILE", Field::IncludeFrom, "Read --include patterns from FILE, or from stdin for -").of(ALL),
        value("f filter", "RULE", Field::Filter,
            "Add a rule: include (+), exclude (-), protect (P), risk (R), hide (H), show (S), merge (.), \
             dir-merge (:) or clear (!). ':- .gitignore' excludes what each directory's .gitignore lists").of(ALL),
        row("F rsync-filter", Effect::Marks(Field::FilterFiles),
            "Apply the rules of the file .rsync-filter in each directory; given twice, also exclude those files").of(ALL),
        sets("C cvs-exclude", &[S::CvsExclude],
            "Exclude what CVS ignores, such as *.o, .git/ and the patterns in .cvsignore").of(ALL),
        sets("trust-sender", &[S::TrustSender],
            "In a pull, let the sender's per-directory rules include what a later rule excludes").of(ALL),
        value("files-from", "FILE", Field::FilesFrom,
            "Transfer the paths that FILE lists, relative to the source; implies -R and -d, and needs -r to descend"),
        sets("0 from0", &[S::From0], "Lines in all these files end with NUL").of(ALL),
        sets("ignore-missing-args", &[S::IgnoreMissing], "Skip sources and listed paths that do not exist"),
        sets("R relative", &[S::Relative], "Keep the path of each source, or the part of it after /./. With --no-implied-dirs, the parents on \
             that path keep what the receiver has"),
        sets("implied-dirs", &[S::ImpliedDirs], ""),
        value("max-size", "SIZE", Field::MaxSize, "Skip larger files, such as 1.5G").of(ALL),
        value("min-size", "SIZE", Field::MinSize, "Skip smaller files").of(ALL),
        sets("x one-file-system", &[S::OneFileSystem],
            "Do not cross file system boundaries; mount points arrive as empty directories").of(ALL),
        sets("m prune-empty-dirs", &[S::PruneEmptyDirs], "Leave out directories that contain no files"),
        sets("L copy-links", &[S::CopyLinks], "Transfer what symbolic links refer to").of(ALL),
        sets("copy-unsafe-links", &[S::CopyUnsafeLinks], "Transfer what links refer to if they lead out of the tree").of(ALL),
        sets("safe-links", &[S::SafeLinks], "Ignore symbolic links that lead out of the tree"),
        sets("k copy-dirlinks", &[S::CopyDirlinks], "Transfer the directories that symbolic links refer to"),
        sets("K keep-dirlinks", &[S::KeepDirlinks], 
            "Follow the receiver's symbolic links to directories. Use it only if you trust the sender: a link from an \
             earlier run lets it write outside the destination"),

        sets("skip-unchanged", &[S::SkipUnchanged],
            "Skip files whose size and modification time match at the receiver; their mode is still updated").of(SEND),
        sets("c checksum", &[S::Checksum],
            "Skip files whose content matches at the receiver, regardless of modification time. Both sides read every file"),
        sets("I ignore-times", &[S::IgnoreTimes], "Transfer files even if their size and time match"),
        sets("size-only", &[S::SizeOnly], "Skip files whose size matches"),
        value("@ modify-window", "SECONDS", Field::ModifyWindow,
            "Treat times as equal if they differ by at most this much; -1 compares nanoseconds"),
        sets("u update", &[S::Update], "Skip files that are newer at the receiver"),
        sets("existing", &[S::Existing], "Create nothing at the receiver"),
        sets("ignore-non-existing", &[S::Existing], ""),
        sets("ignore-existing", &[S::IgnoreExisting], "Skip files that exist at the receiver"),

        sets("delete", &[S::Delete],
            "After everything has arrived, delete entries of the transferred directories that the source does not have. \
             Nothing is deleted if any entry failed (skipped pipes and sockets are not failures), and names that match \
             --exclude are kept. Also lets a file replace a non-empty directory"),
        sets("delete-after", &[S::Delete], "Same as --delete"),
        sets("delete-delay", &[S::Delete], ""),
        sets("delete-before", &[S::Delete, S::DeleteBefore], "Delete in a first transfer, to make room"),
        sets("delete-during", &[S::Delete, S::DeleteBefore], ""),
        sets("del", &[S::Delete, S::DeleteBefore], ""),
        sets("delete-excluded", &[S::Delete, S::DeleteExcluded], "Like --delete, and also delete excluded entries"),
        sets("ignore-errors", &[S::IgnoreErrors], "With --delete: delete even if entries have failed"),
        sets("force", &[S::Force], "Let a file replace a non-empty directory, even without --delete"),
        value("max-delete", "N", Field::MaxDelete, "Delete nothing, and fail, if --delete would delete more than N entries"),
        sets("b backup", &[S::Backup], "Keep replaced and deleted files under their name plus a suffix"),
        value("backup-dir", "DIR", Field::BackupDir,
            "Keep replaced and deleted entries in DIR at the receiver, under their relative paths. A relative DIR starts \
             at the destination directory; on a peer it must be in the same export"),
        value("suffix", "SUFFIX", Field::Suffix, "Suffix of backups [default: ~, or none with --backup-dir]"),
        value("link-dest", "DIR", Field::LinkDest,
            "Hard-link files that DIR at the receiver has unchanged. A relative DIR starts at the destination. Repeatable"),
        value("compare-dest", "DIR", Field::CompareDest, "Like --link-dest, but leave those files out"),
        value("copy-dest", "DIR", Field::CopyDest, "Like --link-dest, but copy those files at the receiver"),
        value("T temp-dir", "DIR", Field::TempDir,
            "Assemble large files in DIR at the receiver. A relative DIR starts at the destination"),
        sets("delay-updates", &[S::DelayUpdates], "Give files their names only after all of them have arrived"),
        sets("append-verify", &[S::Append, S::Inplace], "Like --inplace, but skip files that are not shorter at the receiver"),
        sets("append", &[S::Append, S::Inplace], "Same as --append-verify"),
        sets("remove-source-files", &[S::RemoveSourceFiles],
            "Remove the source's files, but not its directories, once everything has arrived"),
        sets("inplace", &[S::Inplace],
            "Write into existing files or a block device. An interruption leaves them partly written"),
        sets("write-devices", &[S::Inplace], "Same as --inplace"),
        sets("copy-devices", &[S::CopyDevices], "Send the contents of block devices as regular files"),
        sets("allow-changing-files", &[S::AllowChangingFiles],
            "Deliver a file that changes while it is read, with a warning; its copy may mix several versions"),
        sets("S sparse", &[S::Sparse], "Turn blocks of zeros into holes; existing holes are always preserved"),
        sets("W whole-file", &[S::WholeFile], "Do not send deltas"),
        sets("mkpath", &[S::Mkpath], "Create the missing parents of the destination").of(SYNC),
        sets("mkpath", &[], "").of(SEND),

        sets("n dry-run", &[S::DryRun], "Show what would be sent, replaced and deleted, but change nothing; -v lists names"),
        sets("i itemize-changes", &[S::Itemize], "Print a line for each change, in rsync's format"),
        sets("stats", &[S::Stats], "Print the totals"),
        value("log-file", "FILE", Field::LogFile, "Append the changes, failures and totals to FILE"),
        sets("h human-readable", &[S::HumanReadable], "Print sizes with units").of(SYNC),
        sets("human-readable", &[S::HumanReadable], "").of(SEND),
        sets("progress", &[S::Progress], "Show the progress").of(SYNC),
        sets("partial", &[S::Partial], "With a configured peer, Ctrl-C pauses the transfer instead of cancelling it").of(SYNC),
        sets("partial", &[], "").of(SEND),
        sets("P partial-and-progress", &[S::Partial, S::Progress], "Same as --partial --progress").of(SYNC),
        sets("P partial-and-progress", &[], "").of(SEND),
        value("out-format", "FORMAT", Field::OutFormat, "Print each change in this format, such as '%i %n%L'").of(SYNC),
        value("log-format", "FORMAT", Field::OutFormat, "").of(SYNC),
        value("log-file-format", "FORMAT", Field::LogFormat, "The format of the changes in --log-file").of(SYNC),
        value("info", "FLAGS", Field::Info, "Choose what is printed, as in name1,stats2; `help` lists the flags").of(SYNC),
        value("debug", "FLAGS", Field::Debug, "").of(SYNC),
        sets("no-verbose", &[S::NotVerbose], "").of(SYNC),
        sets("no-v", &[S::NotVerbose], "").of(SYNC),
        sets("list-only", &[S::ListOnly], "List the sources instead of transferring them").of(SYNC),
        value("e rsh", "COMMAND", Field::Shell, "The remote shell [default: $RSYNC_RSH, else ssh]").of(SYNC | CHECK),
        value("dwcp-path", "PROGRAM", Field::Program, "The dwcp program at the far end of the remote shell").of(SYNC | CHECK),
        value("rsync-path", "COMMAND", Field::RsyncPath,
            "Run this command at the far end, with dwcp in place of rsync, as in 'sudo rsync'").of(SYNC | CHECK),
        sets("install-remote", &[S::InstallRemote],
            "First copy the far end's program into ~/.cache/dwcp there, unless it is current").of(SYNC | CHECK),
        sets("rsync-fallback", &[S::RsyncFallback],
            "Run the installed rsync if the far end has no DWCP, or if an operand names an rsync daemon").of(SYNC),
        sets("old-args", &[S::OldArgs], "Split remote paths at spaces, and remove their quotes, as rsync did before 3.2.4").of(SYNC),
        value("stop-after", "MINUTES", Field::StopAfter, "Stop the transfer with exit code 30 after this many minutes").of(SYNC),
        value("stop-at", "TIME", Field::StopAt, "Stop it at this time, such as 06:00 or 2026-12-31T23:59").of(SYNC),
        value("time-limit", "MINUTES", Field::StopAfter, "").of(SYNC),
        value("copy-as", "USER[:GROUP]", Field::CopyAs, "As root: read and write this host's files as this user").of(SYNC),
        value("stderr", "MODE", Field::Stderr, "What goes to standard error: errors (the default), or all").of(SYNC),
        sets("msgs2stderr", &[S::MessagesToStderr], "").of(SYNC),
        sets("4 ipv4", &[S::Ipv4], "Let ssh use only IPv4").of(SYNC | CHECK),
        sets("6 ipv6", &[S::Ipv6], "Let ssh use only IPv6").of(SYNC | CHECK),

        value("partial-dir", "DIR", Field::PartialDir, ""),
        value("checksum-choice", "NAME", Field::ChecksumChoice, ""),
        value("cc", "NAME", Field::ChecksumChoice, ""),
        sets("s secluded-args", &[S::SecludedArgs], ""),
        sets("protect-args", &[S::SecludedArgs], ""),
        sets("8 8-bit-output", &[S::EightBitOutput], ""),
        sets("super", &[], "").of(SEND),
        sets("z compress", &[], "Not needed: data is compressed whenever that is faster").of(SEND),

        sets("z compress", &[S::Compress], "Over ssh, compress even if the link is faster without it").of(SYNC),
        inert("old-compress", COMPRESSION),
        inert("new-compress", COMPRESSION),
        inert_value("compress-choice", "NAME", COMPRESSION),
        inert_value("zc", "NAME", COMPRESSION),
        inert_value("compress-level", "NUMBER", COMPRESSION),
        inert_value("zl", "NUMBER", COMPRESSION),
        inert_value("compress-threads", "NUMBER", COMPRESSION),
        inert_value("zt", "NUMBER", COMPRESSION),
        inert_value("skip-compress", "LIST", COMPRESSION),
        inert_value("B block-size", "NUMBER", DELTAS),
        inert_value("checksum-seed", "NUMBER", DELTAS),
        inert("y fuzzy", "Similar files are always looked for"),
        inert("inc-recursive", FILE_LIST),
        inert("i-r", FILE_LIST),
        inert("qsort", FILE_LIST),
        inert_value("max-alloc", "SIZE", "All buffers have fixed limits"),
        inert_value("protocol", "VERSION", "The nodes use their own protocol"),
        inert_value("address", "ADDRESS", DAEMON),
        inert_value("sockopts", "OPTIONS", DAEMON),
        inert("motd", DAEMON),
        inert_value("outbuf", "MODE", "The output is never buffered"),
        inert("blocking-io", "The remote shell always gets blocking pipes"),
        inert("fsync", "Every file is flushed before it gets its name"),
        inert("open-noatime", "Files are always read with O_NOATIME if that is permitted"),
        inert("preallocate", "It changes only where a file's blocks are stored"),
    ]
};

/// Options of rsync that DWCP cannot honour, each with the reason or the alternative.
#[rustfmt::skip]
pub(super) const REFUSED: &[(&str, Option<char>, &str)] = &[
    ("crtimes", Some('N'), "creation times are not preserved"),
    ("munge-links", None, "links are sent as they are; the receiver never follows them"),
    ("delete-missing-args", None, "use --delete on the directory that held them"),
    ("iconv", None, "names are transferred as bytes"),
    ("port", None, "DWCP does not talk to rsync daemons; for ssh use -e 'ssh -p PORT'"),
    ("password-file", None, "DWCP does not talk to rsync daemons; use ssh or a configured peer"),
    ("contimeout", None, "use --timeout"),
    ("daemon", None, "run `dwcp server`"),
    ("write-batch", None, "use `dwcp replicate` to update many hosts"),
    ("only-write-batch", None, "use `dwcp replicate` to update many hosts"),
    ("read-batch", None, "use `dwcp replicate` to update many hosts"),
];

#[cfg(test)]
mod tests {
    use super::*;

    /// An end-to-end test runs every option that the help lists with such a reason.
    #[test]
    fn every_option_that_sync_ignores_has_a_reason() {
        for row in OPTIONS.iter().filter(|row| row.commands & SYNC != 0) {
            let is_ignored = matches!(row.effect, Effect::Sets([]) | Effect::Value(_, Field::Unneeded));
            assert_eq!(is_ignored, row.is_inert, "--{}", row.long);
        }
    }
}
