//! Generates a case from a seed: the trees, and a command line that avoids the documented differences from rsync.
use std::collections::BTreeSet;
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fmt, fs};

use dwcp_testkit::Need;
use dwcp_transfersim::Rng;
use nix::sys::signal::Signal;

use crate::differential::host::{LARGE_BYTES, Mounts, Trouble};
use crate::differential::tree::{Features, Kind, Tree};
use crate::differential::volumes::Volume;

/// The remote shell runs the far end on this host.
pub(crate) const HOST: &str = "127.0.0.1:";

/// Groups of options that exclude each other, each with its chance in thousandths.
const OPTIONS: &[(u64, &[&str])] = &[
    (1000, &["-a", "-a", "-a", "-a", "-rlptgoD", "-rlt", "-rt", "-r", "-rl", "-rp", "-rlE", "-dlt"]),
    (150, &["--no-perms", "--no-times", "--no-owner", "--no-g", "--no-links", "--no-D", "-O", "-J"]),
    (400, &["-c", "-u", "-I", "--size-only", "--modify-window=1", "--existing", "--ignore-existing"]),
    (400, &["--delete", "--delete", "--delete-after", "--delete-before", "--delete-excluded"]),
    (
        200,
        &[
            "-b",
            "-b --suffix=.old",
            "-b --backup-dir=../saved",
            "--backup-dir=../saved --suffix=.1",
            "--inplace",
            "--inplace --no-whole-file -b",
            "--append-verify",
        ],
    ),
    (300, &["-L", "-K", "-k", "--safe-links", "--copy-unsafe-links"]),
    (150, &["--max-size=1K", "--min-size=101", "--min-size=1 --max-size=20kb"]),
    (100, &["--chmod=D750,F640", "--chmod=go-rwx", "--chmod=a+X,Fu+w", "--chmod=Fg+s"]),
    (
        150,
        &["--chown=1:2", "--chown=:4322", "--numeric-ids", "--usermap=0:1,4000-5000:2", "--groupmap=:7,*:2"],
    ),
    (200, &["--link-dest=../old", "--compare-dest=../old", "--copy-dest=../old"]),
    (250, &["--delay-updates", "--force", "--ignore-errors", "--temp-dir", "-C"]),
    (70, &["--remove-source-files"]),
    (150, &["-pHogt"]),
    (250, &["-pX", "-AX", "-A"]),
    (100, &["-m"]),
    (100, &["-n"]),
    (300, &["-z", "-S", "-W", "-x", "--partial", "--bwlimit=100M", "--timeout=600", "--mkpath"]),
];

/// Pairs of options whose combination is a row of docs/rsync-differences.md.
const DIFFERENT: &[(&str, &str)] = &[
    ("--remove-source-files", "--delete"),
    ("-I", "-b"),
    ("-I", "--backup-dir"),
    ("-pH", "-k"),
    ("-pH", "-L"),
    ("-pH", "--inplace"),
    ("-pH", "--append"),
    ("-pH", "--copy-unsafe-links"),
    ("-pH", "--link-dest"),
    ("-pH", "--compare-dest"),
    ("-pH", "--copy-dest"),
    ("--link-dest", "-b"),
    ("--link-dest", "--backup-dir"),
    ("--link-dest", "--inplace --no-whole-file -b"),
    ("--compare-dest", "-b"),
    ("--compare-dest", "--backup-dir"),
    ("--compare-dest", "--inplace --no-whole-file -b"),
    ("--compare-dest", "--remove-source-files"),
    ("--delay-updates", "--inplace"),
    ("--delay-updates", "--append"),
    ("--append", "-I"),
    ("--append", "-W"),
    ("--remove-source-files", "--link-dest"),
    ("--append", "--link-dest"),
    ("--append", "--compare-dest"),
    ("--append", "--copy-dest"),
    ("-pX", "-k"),
    ("-AX", "-k"),
    ("-pX", "-L"),
    ("-AX", "-L"),
    ("--inplace", "-I"),
    ("--inplace", "-c"),
    ("--remove-source-files", "-k"),
    ("--remove-source-files", "-L"),
    ("--remove-source-files", "--copy-unsafe-links"),
    ("--delete-before", "-k"),
    ("--delete-before", "-L"),
    ("--append", "-c"),
    ("--append", "--size-only"),
    ("--ignore-existing", "-k"),
    ("--ignore-existing", "-L"),
    ("-pH", "-u"),
    ("-pH", "--existing"),
    ("-pH", "--ignore-existing"),
];

const PATTERNS: &[&str] = &[
    "*.log", "*.tmp", "a", "b/", "/c", "/src/a", "a/*", "**/d", "a/**", "b/***", "*/", "[a-c]", "?", ".*",
    "* *", "*",
];

#[derive(Debug, Default)]
pub(crate) struct Case {
    /// The user and group that run the commands; root if none.
    pub(crate) user: Option<(u32, u32)>,
    pub(crate) arguments: Vec<OsString>,
    pub(crate) trees: Vec<(&'static str, Tree)>,
    pub(crate) lists: Vec<(&'static str, Vec<u8>)>,
    /// The paths below `src` that `-R` or `--files-from` names.
    pub(crate) selected: Vec<PathBuf>,
    pub(crate) mounts: BTreeSet<PathBuf>,
    pub(crate) trouble: Option<Trouble>,
    /// A dry run precedes the real one.
    pub(crate) has_dry_run: bool,
    /// The destination's rule files differ from the source's.
    pub(crate) has_changed_rules: bool,
    /// The far end has other numbers for the same accounts.
    pub(crate) has_other_accounts: bool,
    pub(crate) volumes: Vec<Volume>,
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { user, mounts, trouble, has_other_accounts, volumes, .. } = self;
        write!(
            f,
            "{}; user {user:?}, mounts {mounts:?}, trouble {trouble:?}, other accounts {has_other_accounts}, {volumes:?}",
            self.arguments.join(" ".as_ref()).display()
        )?;
        self.lists.iter().try_for_each(|(name, text)| write!(f, "; {name}: {}", text.escape_ascii()))
    }
}

impl Case {
    /// `user` is the unprivileged user. If `may_be_root`, half of the cases run as root instead.
    pub(crate) fn generate(seed: u64, user: (u32, u32), may_be_root: bool, may_mount: bool) -> Self {
        let rng = &mut Rng::new(seed);
        let user = (rng.chance(500) || !may_be_root).then_some(user);
        let mut case = Self { user, arguments: vec!["-i".into()], ..Self::default() };
        case.choose_options(rng, OPTIONS);
        let features = Features { owner: user, hard_links: case.has("-pH"), acls: case.has("-A") };
        let mut source = Tree::generate(rng, features);
        let is_remote = [(false, false), (false, true), (true, false)];
        let (is_pull, is_push) = rng.pick(&is_remote);
        let (sources, place) = case.choose_sources(rng, &source);

        case.choose_filters(rng);
        // The sender's rule files must not override the user's rules in a pull, so they come last.
        if rng.chance(300) && (case.selected.is_empty() || !case.has("-m")) {
            case.choose_rule_files(rng, &mut source);
        } else if case.has("-R") && !case.has_nested_paths() {
            case.arguments.extend(rng.chance(400).then(|| "--no-implied-dirs".into()));
        }
        let has_sudo = may_mount && user.is_some() && (is_pull || is_push) && rng.chance(300);
        case.arguments.extend(has_sudo.then(|| "--rsync-path=sudo rsync".into()));
        // With -R, the path of the home directory would be kept, and with --files-from rsync does not expand it.
        let home = if has_sudo && (is_push || case.selected.is_empty()) { "~/" } else { "" };
        let operand = |is_remote: bool, path: &Path| {
            let prefix = if is_remote { format!("{HOST}{home}") } else { String::new() };
            OsString::from_iter([prefix.as_ref(), path.as_os_str()])
        };
        case.arguments.extend(sources.iter().map(|path| operand(is_pull, path)));
        let exists = rng.chance(850) || case.has("--mkpath") || case.has("--existing");
        // rsync renames the only entry of its list to a missing destination.
        let may_rename = !exists
            && (sources.len() > 1
                || ["-R", "-d", "--f", "-F", "--ex", "--inc", "-m", "-xx"]
                    .iter()
                    .any(|option| case.has(option)));
        case.arguments
            .push(operand(is_push, if may_rename { "dst/" } else { rng.pick(&["dst", "dst/"]) }.as_ref()));
        if exists {
            let mut destination = source.changed(rng, features);
            case.has_changed_rules = rng.chance(300) && destination.change_rules(rng);
            case.avoid_safer_results(&source, &mut destination);
            // This option removes a rule file that the basis has.
            case.has_changed_rules |= case.has("--compare-dest")
                && source.0.values().any(|entry| matches!(entry.kind, Kind::Text(_)));
            if case.has("--compare-dest") || case.has("--ignore-existing") && !case.selected.is_empty() {
                destination.remove_type_conflicts(&source);
            }
            if may_mount {
                case.choose_destination_mount(rng, &source, &destination, place);
            }
            case.trees.push((place, destination));
        }
        if case.has("--temp-dir") {
            case.trees.push(("tmp", Tree::empty(rng, features)));
        }
        if case.has_basis() {
            let mut basis = source.changed(rng, features);
            if !case.has("-c") {
                basis.undo_unseen_changes(&source);
            }
            // rsync follows links in a basis.
            basis.remove_type_conflicts(&source);
            if case.has("-L") || case.has("-k") {
                basis.0.retain(|_, entry| !matches!(entry.kind, Kind::Symlink(_)));
            }
            case.trees.push((if place == "dst" { "old" } else { "old/src" }, basis));
        }
        if may_mount {
            case.choose_source_mounts(rng, &source);
        }
        if exists {
            case.choose_trouble(rng, may_mount, place);
        }
        if case.trouble.is_some() {
            source.add_file(Path::new("large"), Kind::File { seed: 1, size: LARGE_BYTES });
        }
        case.has_dry_run = case.trouble.is_none()
            && !case.has("-n")
            && rng.chance(if case.has("--delete") { 600 } else { 200 });
        if may_mount && user.is_none() {
            case.has_other_accounts = rng.chance(600);
            if rng.chance(700) && case.trouble.is_none() && Need::LoopDevices.is_met() {
                case.choose_volumes(rng, &mut source, place);
            }
        }
        case.trees.push(("src", source));
        case
    }

    /// Removes from a destination what makes rsync lose a source's content, or change a name outside the transfer.
    pub(crate) fn avoid_safer_results(&self, source: &Tree, destination: &mut Tree) {
        let has_any = |options: &[&str]| options.iter().any(|option| self.has(option));
        if has_any(&["-pH", "--remove-source-files"]) {
            destination.undo_unseen_changes(source);
        }
        let may_skip = has_any(&["--ex", "--inc", "--f", "-F", "-C", "-R", "-d", "--no-D"]);
        destination.split_partly_updated_links(
            source,
            may_skip,
            has_any(&["--ch", "--usermap", "--groupmap"]),
        );
    }

    fn choose_source_mounts(&mut self, rng: &mut Rng, source: &Tree) {
        // Hard links cannot cross a mount point.
        if self.has("-pH") || !rng.chance(400) {
            return;
        }
        self.mounts.extend(rng.chance(300).then(PathBuf::new));
        for _ in 0..rng.between(1, 3) {
            self.mounts.extend(
                source.any(rng, |kind| *kind == Kind::Directory).map(|path| Path::new("src").join(path)),
            );
        }
        if rng.chance(700) && !self.has("-x") {
            self.arguments.insert(
                1,
                if rng.chance(250) && !self.has_destination_mount() { "-xx" } else { "-x" }.into(),
            );
        }
    }

    fn choose_destination_mount(&mut self, rng: &mut Rng, source: &Tree, destination: &Tree, place: &str) {
        let path = destination.any(rng, |kind| *kind == Kind::Directory).unwrap_or_default();
        // DWCP reports a mount point that it would have to delete, whereas rsync empties it or is silent.
        let may_be_deleted = source.0.get(&path).is_none_or(|entry| entry.kind != Kind::Directory)
            || ["--delete-excluded", "--filter", "-F", "-m"].iter().any(|option| self.has(option));
        if rng.chance(200) && !may_be_deleted && !self.has("-pH") && !self.has("--link-dest") {
            self.mounts.insert(Path::new(place).join(path));
        }
    }

    fn choose_trouble(&mut self, rng: &mut Rng, may_mount: bool, place: &str) {
        // With these, two runs differ from one even without trouble.
        let options = ["-b", "--backup", "--remove-source-files", "-n", "--bwlimit"];
        if !rng.chance(if self.has("--delete") { 400 } else { 160 })
            || self.has_changed_rules
            || options.iter().any(|option| self.has(option))
        {
            return;
        }
        // A basis on another file system cannot be linked.
        if may_mount && !self.has_basis() && rng.chance(500) {
            self.mounts.insert("dst".into());
            self.trouble = Some(Trouble::FullDisk);
            if self.has("--delete") && rng.chance(800) {
                self.trouble = Some(Trouble::FullMirror);
                // The source's large file has either been renamed, or has replaced another one.
                let obsolete = Kind::File { seed: rng.pick(&[1, 2]), size: LARGE_BYTES };
                let (_, destination) = self.trees.iter_mut().find(|(name, _)| *name == place).unwrap();
                destination.add_file(Path::new("obsolete"), obsolete);
            }
        } else {
            let signal = rng.pick(&[Signal::SIGINT, Signal::SIGTERM, Signal::SIGHUP, Signal::SIGKILL]);
            self.trouble = Some(Trouble::Interruption(signal, Duration::from_millis(rng.between(50, 900))));
        }
    }

    pub(crate) fn has(&self, prefix: &str) -> bool {
        self.arguments.iter().any(|argument| argument.as_bytes().starts_with(prefix.as_bytes()))
    }

    pub(crate) fn has_destination_mount(&self) -> bool {
        self.mounts.iter().any(|point| point.starts_with("dst"))
    }

    pub(crate) fn preserves_modes(&self) -> bool {
        self.has("-p")
            || self.has("-A")
            || ["-a", "-rlp", "-rp"].iter().any(|option| self.has(option)) && !self.has("--no-perms")
    }

    /// Whether the case has `--link-dest` or one of its relatives.
    pub(crate) fn has_basis(&self) -> bool {
        ["--link-dest", "--compare-dest", "--copy-dest"].iter().any(|option| self.has(option))
    }

    pub(crate) fn choose_options(&mut self, rng: &mut Rng, groups: &[(u64, &[&str])]) {
        for (chance, group) in groups {
            let option = rng.pick(group);
            let conflicts = |(first, second): &(&str, &str)| {
                let is_chosen = |options: &str| options.split(' ').all(|option| self.has(option));
                option.starts_with(first) && is_chosen(second)
                    || option.starts_with(second) && is_chosen(first)
            };
            let needs_root =
                ["--chown", "--usermap", "--groupmap"].iter().any(|name| option.starts_with(name));
            let is_allowed = !DIFFERENT.iter().any(conflicts) && (self.user.is_none() || !needs_root);
            if rng.chance(*chance) && is_allowed {
                self.arguments.extend(option.split(' ').map(OsString::from));
            }
        }
    }

    /// `--from0` applies to files of rules too.
    fn lines(&self, text: &str) -> String {
        text.replace('\n', if self.has("--from0") { "\0" } else { "\n" })
    }

    pub(crate) fn choose_filters(&mut self, rng: &mut Rng) {
        for name in &["rules1", "rules2", "rules3"][..rng.pick(&[0, 0, 0, 1, 1, 2, 3])] {
            let (pattern, other) = (rng.pick(PATTERNS), rng.pick(PATTERNS));
            let argument = match rng.below(8) {
                0..=2 => format!("--exclude={pattern}"),
                3 => format!("--include={pattern}"),
                4 | 5 => format!(
                    "--filter={} {pattern}",
                    rng.pick(&["-", "+", "P", "protect", "H", "R", "S", "-!"])
                ),
                6 => {
                    self.lists.push((name, self.lines(&format!("# comment\n{pattern}\n\n+ {other}")).into()));
                    format!("--{}-from={name}", rng.pick(&["exclude", "include"]))
                }
                _ => {
                    self.lists.push((name, self.lines(&format!("+ {other}\n- {pattern}\n")).into()));
                    format!("--filter=merge {name}")
                }
            };
            self.arguments.push(argument.into());
        }
    }

    /// Adds a `dir-merge` rule, and its files to some directories of the source.
    fn choose_rule_files(&mut self, rng: &mut Rng, source: &mut Tree) {
        let (option, name, prefixes): (_, _, &[&str]) = rng.pick(&[
            ("-F", ".rsync-filter", &["- ", "- ", "+ ", "H ", "-p "][..]),
            ("-FF", ".rsync-filter", &["- ", "H "]),
            ("--filter=:- .gitignore", ".gitignore", &[""]),
            ("--filter=:ne .rules", ".rules", &["- ", "+ "]),
            ("--filter=:C", ".cvsignore", &[""]),
        ]);
        self.arguments.push(option.into());
        for _ in 0..3 {
            let directory = source.any(rng, |kind| *kind == Kind::Directory).unwrap_or_default();
            // rsync's result for a path below such a file depends on its order of reading directories.
            let is_above =
                self.selected.iter().any(|path| path.starts_with(&directory) && *path != directory);
            // A file that is not read above the transfer has no effect beside the listed paths.
            let is_unread = directory.as_os_str().is_empty()
                && self.has("--files-from")
                && !self.has("-F")
                && !self.selected.contains(&directory);
            if is_above && !is_unread {
                continue;
            }
            let mut line = || format!("{}{}\n", rng.pick(prefixes), rng.pick(PATTERNS));
            let text = self.lines(&(line() + &line()));
            source.add_file(&directory.join(name), Kind::Text(text));
        }
        // rsync reads the receiver's rule files after the transfer only with this option.
        for argument in self.arguments.iter_mut().filter(|argument| *argument == "--delete") {
            *argument = "--delete-after".into();
        }
    }

    /// Creates the case's mounts and files in a new directory.
    pub(crate) fn write(&self, directory: &Path) -> Mounts {
        let mounts = Mounts::new(self.mounts.iter().map(|point| directory.join(point)));
        self.write_files(directory);
        mounts
    }

    pub(crate) fn write_files(&self, directory: &Path) {
        fs::create_dir_all(directory).unwrap();
        self.trees.iter().for_each(|(place, tree)| tree.write(&directory.join(place)));
        self.lists.iter().for_each(|(name, content)| fs::write(directory.join(name), content).unwrap());
        for parent in self.trees.iter().filter_map(|(place, _)| Path::new(place).parent()) {
            let (user, group) = self.user.unzip();
            std::os::unix::fs::chown(directory.join(parent), user, group).unwrap();
        }
    }
}
