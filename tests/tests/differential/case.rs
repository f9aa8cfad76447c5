//! Generates a case from a seed: the trees, and a command line that avoids the documented differences from rsync.
use std::ffi::OsString;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use dwcp_transfersim::Rng;

use crate::tree::{Features, Kind, Tree};

/// The remote shell runs the far end on this host.
const HOST: &str = "127.0.0.1:";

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
    (250, &["--delay-updates", "--force", "--ignore-errors", "--temp-dir=../tmp", "-C"]),
    (70, &["--remove-source-files"]),
    (150, &["-pH"]),
    (150, &["-pX", "-AX"]),
    (100, &["-m"]),
    (100, &["-n"]),
    (300, &["-z", "-S", "-W", "-x", "--partial", "--bwlimit=100M", "--timeout=600", "--mkpath"]),
];

/// Pairs of options whose combination is a row of docs/guide/sync.md.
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
    ("-I", "--inplace --no-whole-file -b"),
    ("--append", "-I"),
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

#[derive(Debug)]
pub(crate) struct Case {
    /// The user and group that run the commands; root if none.
    pub(crate) user: Option<(u32, u32)>,
    pub(crate) arguments: Vec<OsString>,
    trees: Vec<(&'static str, Tree)>,
    lists: Vec<(&'static str, Vec<u8>)>,
}

impl Case {
    /// `user` is the unprivileged user. If `may_be_root`, half of the cases run as root instead.
    pub(crate) fn generate(seed: u64, user: (u32, u32), may_be_root: bool) -> Self {
        let rng = &mut Rng::new(seed);
        let user = (rng.chance(500) || !may_be_root).then_some(user);
        let mut case = Self { user, arguments: vec!["-i".into()], trees: Vec::new(), lists: Vec::new() };
        case.choose_options(rng);
        let features = Features { owner: user, hard_links: case.has("-pH") };
        let mut source = Tree::generate(rng, features);
        let is_remote = [(false, false), (false, true), (true, false)];
        let (is_pull, is_push) = rng.pick(&is_remote);
        let (sources, place) = case.choose_sources(rng, &source);
        let operand = |is_remote: bool, path: &Path| {
            OsString::from_iter([if is_remote { HOST.as_ref() } else { "".as_ref() }, path.as_os_str()])
        };
        // In rsync, a filter that excludes a relative path also drops its parents.
        if !case.has("-R") && !case.has("--files-from") {
            case.choose_filters(rng);
        }
        // The sender's rule files must not override the user's rules in a pull, so they come last.
        let has_rule_files =
            sources.len() == 1 && !case.has("-R") && !case.has("--files-from") && rng.chance(300);
        if has_rule_files {
            case.choose_rule_files(rng, &mut source);
        } else if case.has("-R") {
            case.arguments.extend(rng.chance(400).then(|| "--no-implied-dirs".into()));
        }
        case.arguments.extend(sources.iter().map(|path| operand(is_pull, path)));
        let exists = rng.chance(850) || case.has("--mkpath") || case.has("--existing");
        // rsync renames the only entry of its list to a missing destination.
        let may_rename = !exists
            && (sources.len() > 1 || ["-R", "-d", "--files-from"].iter().any(|option| case.has(option)));
        case.arguments
            .push(operand(is_push, if may_rename { "dst/" } else { rng.pick(&["dst", "dst/"]) }.as_ref()));
        if exists {
            case.trees.push((place, source.changed(rng, features)));
        }
        if case.has("--temp-dir") {
            case.trees.push(("tmp", Tree::empty(rng, features)));
        }
        if case.has_basis() {
            case.trees.push((if place == "dst" { "old" } else { "old/src" }, source.changed(rng, features)));
        }
        case.trees.push(("src", source));
        case
    }

    pub(crate) fn has(&self, prefix: &str) -> bool {
        self.arguments.iter().any(|argument| argument.as_bytes().starts_with(prefix.as_bytes()))
    }

    /// Whether the case has `--link-dest` or one of its relatives.
    pub(crate) fn has_basis(&self) -> bool {
        ["--link-dest", "--compare-dest", "--copy-dest"].iter().any(|option| self.has(option))
    }

    fn choose_options(&mut self, rng: &mut Rng) {
        for (chance, group) in OPTIONS {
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

    /// Returns the sources, and the directory that corresponds to `src` after the transfer.
    fn choose_sources(&mut self, rng: &mut Rng, source: &Tree) -> (Vec<PathBuf>, &'static str) {
        // A remote shell would expand or split unusual names, so only lists contain them.
        let is_plain =
            |path: &&PathBuf| path.to_str().is_some_and(|text| !text.is_empty() && !text.contains(' '));
        let mut some = |count, filter: &dyn Fn(&&PathBuf) -> bool| {
            let mut paths: Vec<_> = source.0.keys().filter(filter).cloned().collect();
            rng.shuffle(&mut paths);
            paths.truncate(count);
            paths
        };
        let (named, listed) = (some(2, &is_plain), some(5, &|path| !path.as_os_str().is_empty()));
        let top = some(3, &|path| is_plain(path) && path.parent() == Some(Path::new("")));
        let below =
            |prefix: &str, paths: &[PathBuf]| paths.iter().map(|path| Path::new(prefix).join(path)).collect();
        let is_file = |path: &PathBuf| matches!(source.0[path].kind, Kind::File { .. });
        match rng.below(12) {
            0 | 1 => (vec!["src".into()], "dst/src"),
            2 if !named.is_empty() => {
                self.arguments.push("-R".into());
                if rng.chance(500) {
                    (below("src", &named), "dst/src")
                } else {
                    (below("src/.", &named), "dst")
                }
            }
            3 => {
                self.lists.push((
                    "files",
                    listed.iter().flat_map(|path| [path.as_os_str().as_bytes(), b"\0"].concat()).collect(),
                ));
                self.arguments.extend(["--files-from=files", "--from0"].map(OsString::from));
                self.arguments.extend(rng.chance(500).then(|| "-r".into()));
                (vec!["src".into()], "dst")
            }
            4 if top.len() > 1 || top.iter().any(is_file) => (below("src", &top), "dst"),
            5 if rng.chance(300) => (vec!["src/".into(), "missing".into()], "dst"),
            _ => (vec!["src/".into()], "dst"),
        }
    }

    fn choose_filters(&mut self, rng: &mut Rng) {
        for name in &["rules1", "rules2", "rules3"][..rng.pick(&[0, 0, 0, 1, 1, 2, 3])] {
            let (pattern, other) = (rng.pick(PATTERNS), rng.pick(PATTERNS));
            let argument = match rng.below(8) {
                0..=2 => format!("--exclude={pattern}"),
                3 => format!("--include={pattern}"),
                4 | 5 if self.has("-m") => format!("--filter={} {pattern}", rng.pick(&["-", "+", "-!"])),
                4 | 5 => format!(
                    "--filter={} {pattern}",
                    rng.pick(&["-", "+", "P", "protect", "H", "R", "S", "-!"])
                ),
                6 => {
                    self.lists.push((name, format!("# comment\n{pattern}\n\n+ {other}").into()));
                    format!("--{}-from={name}", rng.pick(&["exclude", "include"]))
                }
                _ => {
                    self.lists.push((name, format!("+ {other}\n- {pattern}\n").into()));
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
            let mut line = || format!("{}{}\n", rng.pick(prefixes), rng.pick(PATTERNS));
            let text = line() + &line();
            source.add_text(&directory.join(name), text);
        }
        // rsync reads the receiver's rule files after the transfer only with this option.
        for argument in self.arguments.iter_mut().filter(|argument| *argument == "--delete") {
            *argument = "--delete-after".into();
        }
    }

    /// Creates the case's files in a new directory.
    pub(crate) fn write(&self, directory: &Path) {
        fs::create_dir(directory).unwrap();
        self.trees.iter().for_each(|(place, tree)| tree.write(&directory.join(place)));
        self.lists.iter().for_each(|(name, content)| fs::write(directory.join(name), content).unwrap());
        for parent in self.trees.iter().filter_map(|(place, _)| Path::new(place).parent()) {
            let (user, group) = self.user.unzip();
            std::os::unix::fs::chown(directory.join(parent), user, group).unwrap();
        }
    }
}
