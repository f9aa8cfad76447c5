//! The table of transfer options, in the order of the help. The [parent module](super) explains the columns.
use self::Opt::*;
use super::{CHECK, COPY, FETCH_DATASET, Orders, Row, SEND, STORE, SYNC, derived, marker, switch, value};
use crate::wire::TreeOptions as Tree;

super::options! {
    // Metadata.
    Archive = switch("a archive").means(&[Recursive, Links, Perms, Times, Owner, Group, Devices, Specials]),
        "Same as -rlptgoD";
    Recursive = switch("r recursive").means(&[Recursive, ExplicitRecursive]).of(ALL).orders(ALWAYS),
        "Descend into directories";
    Dirs = switch("d dirs").orders(READING), flag(2), "Without -r: transfer directories without their contents";
    Links = switch("l links").orders(ALWAYS), "Transfer symbolic links as links";
    Perms = switch("p perms").orders(ALWAYS), "Preserve permissions";
    Times = switch("t times").orders(ALWAYS), "Preserve modification times";
    Owner = switch("o owner").tree(Tree::OWNER).orders(ALWAYS),
        "Preserve owners and set-user-ID bits if the receiver is permitted to; a peer's export must be `privileged`";
    Group = switch("g group").tree(Tree::GROUP).orders(ALWAYS), "Preserve groups, under the same conditions as --owner";
    DevicesAndSpecials = switch("D devices-and-specials").means(&[Devices, Specials]), "Same as --devices --specials";
    Devices = switch("devices").tree(Tree::DEVICES).orders(NOT_IN_POOLS),
        "Recreate device files, under the same conditions as --owner";
    Specials = switch("specials").tree(Tree::SPECIALS).orders(NOT_IN_POOLS), "Recreate named pipes and sockets";
    HardLinks = switch("H hard-links").tree(Tree::HARD_LINKS).orders(NOT_IN_POOLS)
        .no_watch("cannot be combined with -H, because sending one changed name would separate it from its other names"),
        "Preserve hard links between names in the same transfer";
    Acls = switch("A acls").means(&[Acls, Perms]).tree(Tree::ACLS).orders(ALWAYS),
        "Preserve access control lists and permissions";
    Xattrs = switch("X xattrs").tree(Tree::XATTRS).orders(ALWAYS),
        "Preserve extended attributes: user.*, and with privilege also security.* and trusted.*";
    RequireSuper = marker("super").of(SYNC), "Fail if the receiver cannot set owners or create devices";
    NoSuper = marker("no-super").of(SYNC).hidden(), "Do not set owners or create devices";
    FakeSuper = marker("fake-super"),
        "On this host, keep owners, devices and other privileged metadata in extended attributes, in rsync's format";
    RemoteOption = value("M remote-option", "OPTION"),
        "Apply --fake-super, --super or --no-super to the far end";
    NumericIds = switch("numeric-ids").tree(Tree::NUMERIC_IDS).orders(ALWAYS),
        "Map owners and groups by number, not by name";
    Executability = switch("E executability").orders(WRITING), flag(8),
        "Without -p: preserve whether a file is executable";
    OmitDirTimes = switch("O omit-dir-times").orders(WRITING), flag(6), "Do not preserve the times of directories";
    OmitLinkTimes = switch("J omit-link-times").orders(WRITING), flag(7), "Do not preserve the times of symbolic links";
    Chown = value("chown", "USER:GROUP").orders(WRITING),
        "Give every entry this owner and group at the receiver";
    Usermap = value("usermap", "MAP"),
        "Replace the sender's users, as in 0-99:nobody,ann:admin,*:guest; implies -o";
    Groupmap = value("groupmap", "MAP"), "Replace the sender's groups in the same way; implies -g";
    Atimes = switch("U atimes"), extra(43), "Preserve the access times of regular files";
    Chmod = value("chmod", "CHANGES").orders(WRITING),
        "Change every entry's permissions, as in D755,F644 or go-w";

    // Selection.
    Exclude = value("exclude", "PATTERN").of(ALL).orders(READING),
        "Exclude names that match an rsync pattern: *, **, ?, [a-z]; a leading / anchors it at the transfer root, and \
         a trailing / matches only directories. Repeatable";
    Include = value("include", "PATTERN").of(ALL).orders(READING),
        "Include matching names despite a later --exclude: the first matching pattern decides";
    ExcludeFrom = value("exclude-from", "FILE").of(ALL).orders(READING),
        "Read --exclude patterns from FILE, or from stdin for -";
    IncludeFrom = value("include-from", "FILE").of(ALL).orders(READING),
        "Read --include patterns from FILE, or from stdin for -";
    Filter = value("f filter", "RULE").of(ALL).orders(READING),
        "Add a rule: include (+), exclude (-), protect (P), risk (R), hide (H), show (S), merge (.), dir-merge (:) or \
         clear (!). ':- .gitignore' excludes what each directory's .gitignore lists";
    FilterFiles = marker("F rsync-filter").of(ALL),
        "Apply the rules of the file .rsync-filter in each directory; given twice, also exclude those files";
    CvsExclude = switch("C cvs-exclude").of(ALL),
        "Exclude what CVS ignores, such as *.o, .git/ and the patterns in .cvsignore";
    TrustSender = switch("trust-sender").of(ALL), extra(42),
        "In a pull, let the sender's per-directory rules include what a later rule excludes";
    FilesFrom = value("files-from", "FILE").orders(READING).no_watch(LISTS_PATHS),
        "Transfer the paths that FILE lists, relative to the source; implies -R and -d, and needs -r to descend";
    From0 = switch("0 from0").of(ALL).orders(READING), "Lines in all these files end with NUL";
    IgnoreMissing = switch("ignore-missing-args").orders(READING), flag(20),
        "Skip sources and listed paths that do not exist";
    Relative = switch("R relative").orders(READING).no_watch(LISTS_PATHS),
        "Keep the path of each source, or the part of it after /./. With --no-implied-dirs, the parents on that path \
         keep what the receiver has";
    ImpliedDirs = switch("implied-dirs").hidden(), "Undo --no-implied-dirs";
    MaxSize = value("max-size", "SIZE").of(ALL).orders(READING), "Skip larger files, such as 1.5G";
    MinSize = value("min-size", "SIZE").of(ALL).orders(READING), "Skip smaller files";
    OneFileSystem = switch("x one-file-system").of(ALL).tree(Tree::ONE_FILE_SYSTEM).orders(READING),
        "Do not cross file system boundaries; mount points arrive as empty directories";
    PruneEmptyDirs = switch("m prune-empty-dirs").orders(READING), flag(16),
        "Leave out directories that contain no files";
    CopyLinks = switch("L copy-links").of(ALL).orders(READING).no_watch(FOLLOWS_LINKS), flag(13),
        "Transfer what symbolic links refer to";
    CopyUnsafeLinks = switch("copy-unsafe-links").of(ALL).no_watch(FOLLOWS_LINKS), extra(34),
        "Transfer what links refer to if they lead out of the tree";
    SafeLinks = switch("safe-links"), extra(33), "Ignore symbolic links that lead out of the tree";
    CopyDirlinks = switch("k copy-dirlinks").orders(READING).no_watch(FOLLOWS_LINKS), flag(14),
        "Transfer the directories that symbolic links refer to";
    KeepDirlinks = switch("K keep-dirlinks").orders(WRITING), flag(15),
        "Follow the receiver's symbolic links to directories. Use it only if you trust the sender: a link from an \
         earlier run lets it write outside the destination";

    // Comparison.
    SkipUnchanged = switch("skip-unchanged").of(SEND).tree(Tree::SKIP_UNCHANGED).orders(COMPARING),
        "Skip files whose size and modification time match at the receiver; their mode is still updated";
    Checksum = switch("c checksum").tree(Tree::CHECKSUM).orders(COMPARING),
        "Skip files whose content matches at the receiver, regardless of modification time. Both sides read every file";
    IgnoreTimes = switch("I ignore-times").orders(COMPARING), "Transfer files even if their size and time match";
    SizeOnly = switch("size-only").orders(SKIPPING), flag(10), "Skip files whose size matches";
    ModifyWindow = value("@ modify-window", "SECONDS").orders(SKIPPING),
        "Treat times as equal if they differ by at most this much; -1 compares nanoseconds";
    Update = switch("u update").orders(SKIPPING), flag(9), "Skip files that are newer at the receiver";
    Existing = switch("existing").orders(SKIPPING), flag(12), "Create nothing at the receiver";
    IgnoreExisting = switch("ignore-existing").orders(SKIPPING), flag(11), "Skip files that exist at the receiver";

    // Deletion, backups and writing.
    Delete = switch("delete").tree(Tree::DELETE).orders(WRITING),
        "After everything has arrived, delete entries of the transferred directories that the source does not have. \
         Nothing is deleted if any entry failed (skipped pipes and sockets are not failures), and names that match \
         --exclude are kept. Also lets a file replace a non-empty directory";
    DeleteAfter = switch("delete-after").means(&[Delete, DeleteAfter]).orders(WRITING),
        "Like --delete, but do not delete early to make room on a full disk";
    DeleteBefore = switch("delete-before").means(&[Delete, DeleteBefore])
        .no_orders("receivers build new files from their old ones, and delete at the end; use --delete"),
        extra(58), "Like --delete, but delete before anything is copied";
    DeleteExcluded = switch("delete-excluded").means(&[Delete, DeleteExcluded]).orders(WRITING), flag(19),
        "Like --delete, and also delete excluded entries";
    IgnoreErrors = switch("ignore-errors"), extra(35),
        "With --delete: delete even if entries have failed";
    Force = switch("force").no_orders("only --delete lets a file replace a non-empty directory there"),
        extra(36), "Let a file replace a non-empty directory, even without --delete";
    MaxDelete = value("max-delete", "N").orders(WRITING),
        "Delete nothing, and fail, if --delete would delete more than N entries";
    Backup = switch("b backup").orders(WRITING), flag(22),
        "Keep replaced and deleted files under their name plus a suffix";
    BackupDir = value("backup-dir", "DIR").orders(WRITING),
        "Keep replaced and deleted entries in DIR at the receiver, under their relative paths. A relative DIR starts \
         at the destination directory; on a peer it must be in the same export";
    Suffix = value("suffix", "SUFFIX").orders(WRITING),
        "Suffix of backups [default: ~, or none with --backup-dir]";
    Retain = value("retain", "RULES")
        .no_watch("cannot be combined with --retain; `dwcp schedules add` makes snapshots at intervals"),
        "Add a dated snapshot to the destination, and then keep only those that RULES select, as in \
         daily=14,weekly=8,monthly=12; the other rules are last, hourly and yearly. Implies -a and --numeric-ids";
    LinkDest = value("link-dest", "DIR").orders(SKIPPING),
        "Hard-link files that DIR at the receiver has unchanged. A relative DIR starts at the destination. Repeatable";
    CompareDest = value("compare-dest", "DIR"), extra(39), "Like --link-dest, but leave those files out";
    CopyDest = value("copy-dest", "DIR"), extra(40),
        "Like --link-dest, but copy those files at the receiver";
    TempDir = value("T temp-dir", "DIR"),
        "Assemble large files in DIR at the receiver. A relative DIR starts at the destination";
    DelayUpdates = switch("delay-updates"), extra(37),
        "Give files their names only after all of them have arrived";
    InOrder = switch("in-order"), extra(61),
        "Give files their names in rsync's order, so that a marker follows its data";
    Append = switch("append-verify").means(&[Append, Inplace]).orders(OVERWRITING), extra(38),
        "Like --inplace, but skip files that are not shorter at the receiver";
    // A request expresses this as `Append` without `Inplace`. The dataplane gets both, and `TreeOptions::KEEPS_PREFIX`.
    AppendOnly = switch("append").means(&[AppendOnly, Append, Inplace]),
        "Like --append-verify, but a file fails unless it starts with the content of its copy";
    RemoveSourceFiles = switch("remove-source-files")
        .no_orders("the source must keep its files until the last receiver has them")
        .no_watch("cannot be combined with --remove-source-files, which would remove files that are still being written"),
        flag(23), "Remove the source's files, but not its directories, once each has arrived";
    Inplace = switch("inplace").orders(OVERWRITING), flag(24),
        "Write into existing files or a block device. An interruption leaves them partly written";
    // This flag occurs only in requests and stored jobs. The dataplane gets `TreeOptions::WRITE_DEVICES` instead.
    WriteDevices = switch("write-devices").means(&[WriteDevices, Inplace]), extra(55),
        "Like --inplace, and write into each block device or link to one. No device is replaced";
    CopyDevices = switch("copy-devices").of(ALL), extra(54),
        "Treat the contents of block devices as regular files";
    AllowChangingFiles = switch("allow-changing-files"), extra(49),
        "Deliver a file that changes while it is read, with a warning; its copy may mix several versions";
    Sparse = switch("S sparse").orders(READING), flag(17),
        "Turn blocks of zeros into holes; existing holes are always preserved";
    WholeFile = switch("W whole-file").orders(READING), flag(18), "Do not send deltas";
    Mkpath = switch("mkpath").of(SYNC), "Create the missing parents of the destination";

    // Output.
    DryRun = switch("n dry-run").tree(Tree::DRY_RUN).orders(QUOTING).no_watch(PREVIEWS),
        "Show what would be sent, replaced and deleted, but change nothing; -v lists names";
    Itemize = switch("i itemize-changes").orders(REPORTING), flag(27), "Print a line for each change, in rsync's format";
    Stats = switch("stats").orders(REPORTING), "Print the totals";
    LogFile = value("log-file", "FILE").orders(REPORTING),
        "Append the changes, failures and totals to FILE";
    HumanReadable = switch("h human-readable").of(SYNC).orders(ALWAYS), "Print sizes with units";
    Progress = switch("progress").of(SYNC), "Show the progress";
    Partial = switch("partial").of(SYNC), "With a configured peer, Ctrl-C pauses the transfer instead of cancelling it";
    PartialAndProgress = switch("P partial-and-progress").means(&[Partial, Progress]).of(SYNC),
        "Same as --partial --progress";
    OutFormat = value("out-format", "FORMAT").of(SYNC), "Print each change in this format, such as '%i %n%L'";
    LogFormat = value("log-file-format", "FORMAT").of(SYNC), "The format of the changes in --log-file";
    Info = value("info", "FLAGS").of(SYNC), "Choose what is printed, as in name1,stats2; `help` lists the flags";
    Debug = value("debug", "FLAGS").of(SYNC).hidden(), "Only `help` has an effect";
    NotVerbose = switch("no-verbose").of(SYNC).hidden(), "Undo -v";
    ListOnly = switch("list-only").of(SYNC).no_watch(PREVIEWS), "List the sources instead of transferring them";

    // The remote shell and the process.
    Route = value("route", "ROUTE").of(SYNC | CHECK),
        "How HOST is reached: peer, ssh, or auto, which prefers a configured peer [default: $DWCP_SYNC_ROUTE, else auto]";
    Shell = value("e rsh", "COMMAND").of(SYNC | CHECK), "The remote shell [default: $RSYNC_RSH, else ssh]";
    Program = value("dwcp-path", "PROGRAM").of(SYNC | CHECK), "The dwcp program at the far end of the remote shell";
    RsyncPath = value("rsync-path", "COMMAND").of(SYNC | CHECK),
        "Run this command at the far end, with dwcp in place of rsync, as in 'sudo rsync'";
    InstallRemote = switch("install-remote").of(SYNC | CHECK),
        "First copy the far end's program into ~/.cache/dwcp there, unless it is current";
    RsyncFallback = switch("rsync-fallback").of(SYNC),
        "Run the installed rsync if the far end has no DWCP, or if an operand names an rsync daemon";
    OldArgs = switch("old-args").of(SYNC),
        "Split remote paths at spaces, and remove their quotes, as rsync did before 3.2.4";
    StopAfter = value("stop-after", "MINUTES").of(SYNC).no_watch("has no end"),
        "Stop the transfer with exit code 30 after this many minutes";
    StopAt = value("stop-at", "TIME").of(SYNC).no_watch("has no end"),
        "Stop it at this time, such as 06:00 or 2026-12-31T23:59";
    CopyAs = value("copy-as", "USER[:GROUP]").of(SYNC), "As root: read and write this host's files as this user";
    Stderr = value("stderr", "MODE").of(SYNC), "What goes to standard error: errors (the default), or all";
    MessagesToStderr = switch("msgs2stderr").of(SYNC).hidden(), "Same as --stderr=all";
    Ipv4 = switch("4 ipv4").of(SYNC | CHECK), "Let ssh use only IPv4";
    Ipv6 = switch("6 ipv6").of(SYNC | CHECK), "Let ssh use only IPv6";
    PartialDir = value("partial-dir", "DIR").hidden(), "Exclude the directory of rsync's partial files";
    ChecksumChoice = value("checksum-choice", "NAME").hidden().orders(ALWAYS), "The checksum that %C prints";
    SecludedArgs = switch("s secluded-args").hidden().orders(ALWAYS), "Ignore `RSYNC_OLD_ARGS`";
    EightBitOutput = switch("8 8-bit-output").hidden().orders(ALWAYS), "Print high bytes unescaped";
    Compress = switch("z compress").of(SYNC).orders(ALWAYS), "Over ssh, compress even if the link is faster without it";

    // The command derives these from other options. A client of the API sets the flags among them directly.
    ExplicitRecursive = derived().orders(ALWAYS), "-r itself, which --files-from does not override";
    Rsync = derived(), flag(0),
        "Follow rsync if it differs from a plain job. Entries of types that are not sent, and those that lose against \
         an earlier source, are not failures. An existing destination gets the source's metadata";
    NoRecursive = derived().orders(READING).no_watch("needs -r or -a"), flag(1), "Do not descend into directories";
    NoLinks = derived().orders(READING), flag(3), "Skip symbolic links";
    NoPerms = derived().orders(WRITING), flag(4),
        "Existing entries keep their mode, and new ones get the source's mode less the umask";
    NoTimes = derived().orders(WRITING), flag(5), "Do not set modification times";
    DeleteMissing = derived(), flag(21), "With --delete: delete listed paths that the source does not have";
    NoMkpath = derived(), flag(25), "Fail if more than the last component of the destination is missing";
    Report = derived(), flag(26), "Give the job's owner a report with a summary and the skipped entries";
    Proof = derived(), extra(31), "In a send to a peer: the receiver signs the digests of the delivered files";
    List = derived(), flag(28),
        "With `report`, in a dry run: report the source's entries without inspecting the destination";
    ListExports = derived(), flag(29), "With `list`, in a fetch: report the peer's exports";
    ListDigests = derived(), extra(57),
        "With `list`, in a fetch: read every file from its storage, and report `contents` instead of `items`";
    NoImpliedLinks = derived(), flag(30), "A listed path counts as missing if a symbolic link is on the way to it";
    NoImpliedDirs = derived(), extra(41),
        "The directories on the way to a listed path keep their type and metadata, or get the default mode";
    ChmodSetId = derived(), extra(44),
        "The job needs the set-ID bits that `chmod` gives to files, even if owners are not preserved";
    // This flag occurs only in requests and stored jobs. The dataplane gets `TreeOptions::INTERMEDIATE` instead.
    Intermediate = derived(), extra(47),
        "This send does not complete the data, so the export's hook does not run";
    ItemizeUnchanged = derived(), extra(48), "With `itemize`: also report the entries that do not change";
    Super = derived(), extra(50),
        "The receiver tries to set owners and to create devices even if it lacks the capabilities";
    FakeSuperSender = derived(), extra(51),
        "The sender reads privileged metadata from the attributes of rsync's `--fake-super`";
    FakeSuperReceiver = derived(), extra(52),
        "The receiver stores privileged metadata in those attributes";
    AllXattrs = derived(), extra(53),
        "Extended attributes include all of `security.*`, and those of symbolic links and special files";
    OmitMountPoints = derived(), extra(60), "With -x: do not send the mount points themselves";
    AllowChangingNewFiles = derived(), extra(46),
        "A file that changes during every read fails, but is still delivered if the destination has no copy of it";
    MakeRoom = derived(), extra(62),
        "With `delete` and `ignore_existing`: also empty the directories whose names belong to other types at the \
         source";
    FreeWhenFull = derived(), extra(59),
        "If the receiver's disk fills up, a job with `delete` deletes early, and a move removes the sources that have \
         arrived. The job then continues";
}

const ALL: u8 = SYNC | SEND | CHECK;

/// The source records this metadata and the receiver applies it, or the option concerns only the command.
const ALWAYS: Orders = Orders { commands: COPY | STORE | FETCH_DATASET, reason: "" };
/// An order always compares content, so it does what these options ask for.
const COMPARING: Orders = ALWAYS;
const READING: Orders = Orders {
    commands: COPY | STORE,
    reason: "a data set arrives as it was stored; pass the option to `dwcp store`",
};
const WRITING: Orders = Orders {
    commands: COPY | FETCH_DATASET,
    reason: "it decides how files are written at a destination; pass it to `dwcp fetch @NAME`",
};
const NOT_IN_POOLS: Orders = Orders {
    reason: "a pool holds only files, directories and symbolic links; write -og instead of -a",
    ..WRITING
};
const QUOTING: Orders =
    Orders { commands: COPY, reason: "only `dwcp copy` and `dwcp replicate` have a dry run" };
const SKIPPING: Orders = Orders::none(
    "receivers forward the files to each other, so each must verify their content and end with the source's version",
);
const OVERWRITING: Orders =
    Orders::none("pieces arrive in any order, and are verified before a file gets its name");
const REPORTING: Orders = Orders::none("receivers report only counts and failures; see `dwcp orders show`");

const PREVIEWS: &str = "cannot be combined with --dry-run or --list-only; omit --watch to preview";
const LISTS_PATHS: &str = "cannot be combined with --files-from or -R; select paths with --include";
const FOLLOWS_LINKS: &str = "cannot be combined with -L or -k, or with --copy-unsafe-links, because it does not \
    observe the targets of links";
