//! Draws the trees, options, disks, route and faults of one seed.
use std::fmt;
use std::path::{Path, PathBuf};

use dwcp_transfersim::Rng;

use super::fault::Fault;
use crate::differential::NOBODY;
use crate::differential::case::Case;
use crate::differential::crossing::Route;
use crate::differential::crossing::moment::Moment;
use crate::differential::crossing::running::Victim;
use crate::differential::tree::{Features, Kind, Tree};

pub(super) const SOURCES: [&str; 3] = ["src", "src2", "src3"];

/// Groups of options that exclude each other, each with its chance in thousandths.
const OPTIONS: &[(u64, &[&str])] = &[
    (1000, &["-a", "-a", "-a", "-rlpt"]),
    (330, &["--remove-source-files"]),
    (
        900,
        &[
            "--delete",
            "--delete",
            "--delete",
            "--delete",
            "--delete-excluded",
            "--delete-excluded",
            "--delete-before",
            "--delete-during",
            "--delete-delay",
            "--delete-after",
        ],
    ),
    (450, &["-b", "-b --backup-dir=../saved"]),
    (300, &["--inplace", "--inplace --no-whole-file", "--append-verify", "--delay-updates"]),
    (250, &["-c", "-u", "-I", "--size-only", "--existing", "--ignore-existing"]),
    (200, &["-pHogt"]),
    (200, &["--partial", "--force", "-S", "-W"]),
];

const PATTERNS: &[&str] = &["*.log", "*.img", "*.db", "?", "[a-c]*", "*/", "none"];

pub(super) struct Scenario {
    pub(super) seed: u64,
    /// Its arguments are the options that both programs get.
    pub(super) case: Case,
    pub(super) sources: Vec<String>,
    /// The directory that receives the contents of the sources.
    pub(super) place: &'static str,
    pub(super) max_delete: Option<usize>,
    pub(super) route: Route,
    pub(super) is_rsync_mode: bool,
    /// Each moment counts from the previous fault.
    pub(super) faults: Vec<(Moment, Fault)>,
}

impl Scenario {
    pub(super) fn generate(seed: u64) -> Self {
        let rng = &mut Rng::new(seed);
        let route = Route::generate(rng);
        let mut case =
            Case { user: (route.has_peer() || rng.chance(700)).then_some(NOBODY), ..Case::default() };
        case.choose_options(rng, OPTIONS);
        if rng.chance(500) {
            case.choose_filters(rng);
        }
        let count = rng.pick(&[1, 1, 1, 1, 2, 2, 3]);
        let slash = if count > 1 || rng.chance(700) { "/" } else { "" };
        let mut scenario = Self {
            seed,
            sources: SOURCES[..count].iter().map(|name| format!("{name}{slash}")).collect(),
            place: if slash.is_empty() { "dst/src" } else { "dst" },
            max_delete: (case.has("--delete") && rng.chance(200)).then(|| rng.pick(&[0, 1, 2, 4, 8, 100])),
            case,
            route,
            is_rsync_mode: rng.chance(400),
            faults: Vec::new(),
        };
        scenario.choose_trees(rng);
        scenario.choose_disks(rng);
        scenario.choose_faults(rng);
        scenario
    }

    pub(super) fn is_move(&self) -> bool {
        self.case.has("--remove-source-files")
    }

    pub(super) fn has_rule_files(&self) -> bool {
        self.case.has("-F") || self.case.has("--filter=:")
    }

    pub(super) fn writes_in_place(&self) -> bool {
        self.case.has("--inplace") || self.case.has("--append")
    }

    fn choose_trees(&mut self, rng: &mut Rng) {
        let owner = self.case.user.or(Some((0, 0)));
        let features = Features { owner, hard_links: self.case.has("-pH"), acls: false };
        let mut source = Tree::generate(rng, features);
        add_large_files(rng, &mut source);
        let mut destination = other_version(rng, &source, features);
        if self.is_move() && rng.chance(400) {
            destination = Tree::empty(rng, features);
        }
        if rng.chance(300) {
            self.choose_rule_files(rng, &mut source, &mut destination);
        }
        self.case.trees.push((SOURCES[0], source));
        for name in &SOURCES[1..self.sources.len()] {
            let mut further = other_version(rng, &self.case.trees[0].1, features);
            self.case.trees.iter().for_each(|(_, earlier)| further.remove_type_conflicts(earlier));
            self.case.trees.push((name, further));
        }
        // An entry of an earlier source hides those of the later ones.
        for (_, source) in self.case.trees.iter().rev() {
            self.case.avoid_safer_results(source, &mut destination);
        }
        self.case.trees.push((self.place, destination));
    }

    /// The destination has the same rules, older rules or none.
    fn choose_rule_files(&mut self, rng: &mut Rng, source: &mut Tree, destination: &mut Tree) {
        let (option, name, prefix) =
            rng.pick(&[("-F", ".rsync-filter", "- "), ("--filter=:- .gitignore", ".gitignore", "")]);
        self.case.arguments.push(option.into());
        for directory in [PathBuf::new(), any_directory(rng, source)] {
            let path = directory.join(name);
            let rules = |pattern| Kind::Text(format!("{prefix}{pattern}\n"));
            let pattern = rng.pick(PATTERNS);
            source.add_file(&path, rules(pattern));
            if destination.0.get(&directory).is_some_and(|entry| entry.kind == Kind::Directory)
                && rng.chance(800)
            {
                let mut entry = source.0[&path].clone();
                let old_pattern = rng.pick(PATTERNS);
                if old_pattern != pattern && rng.chance(600) {
                    entry.kind = rules(old_pattern);
                    entry.seconds -= 100;
                }
                destination.0.insert(path, entry);
            }
        }
    }

    fn choose_disks(&mut self, rng: &mut Rng) {
        self.case.mounts.insert(PathBuf::new());
        // All trees then share one disk, on which a move can free the space that it needs.
        if rng.chance(if self.is_move() { 600 } else { 100 }) {
            return;
        }
        self.case.mounts.extend(SOURCES[..self.sources.len()].iter().map(PathBuf::from));
        self.case.mounts.extend(rng.chance(800).then(|| "dst".into()));
        // Hard links cannot cross a mount point.
        if !self.case.has("-pH") && rng.chance(300) {
            self.case.mounts.insert(Path::new(SOURCES[0]).join(any_directory(rng, &self.case.trees[0].1)));
        }
    }

    fn choose_faults(&mut self, rng: &mut Rng) {
        if rng.chance(650) {
            let moment = if rng.chance(800) { Moment::Start } else { Moment::generate(rng) };
            let disk = self.case.mounts.get(Path::new("dst")).cloned().unwrap_or_default();
            let scale = rng.pick(&[50_000, 500_000, 1_000_000, 1_000_000]);
            self.faults.push((moment, Fault::FullDisk { disk, free_bytes: rng.below(scale) }));
        }
        if self.faults.is_empty() || rng.chance(600) {
            let fault = self.choose_change(rng);
            let is_early = matches!(fault, Fault::Unreadable(_)) && rng.chance(400);
            let drawn = if is_early { Moment::Start } else { Moment::generate(rng) };
            let moment = match drawn {
                // The sender starts to read before the receiver has opened the destination.
                Moment::Read(count) if fault == Fault::Unmount("dst".into()) => Moment::Write(count),
                other => other,
            };
            self.faults.push((moment, fault));
        }
        if self.route.has_peer() && rng.chance(200) {
            self.faults.push((Moment::Read(1), Fault::Restore { loses_state: rng.chance(500) }));
        } else if rng.chance(250) {
            let victim = Victim::generate(rng);
            self.faults.push((Moment::generate(rng), Fault::Kill(victim)));
        }
    }

    fn choose_change(&mut self, rng: &mut Rng) -> Fault {
        // The first mount holds the working directory.
        let disks: Vec<_> = self.case.mounts.iter().skip(1).collect();
        if !disks.is_empty() && rng.chance(450) {
            return Fault::Unmount(rng.pick(&disks).clone());
        }
        // Root can read every file.
        if self.case.user.is_none() || rng.chance(450) {
            return Fault::Growth { choice: rng.below(1000) as usize };
        }
        let index = rng.below(self.sources.len() as u64) as usize;
        // If a directory cannot be listed, the files of later sources take the place of its own, as in rsync.
        let is_last = index + 1 == self.sources.len();
        let (name, tree) = &mut self.case.trees[index];
        let path = tree
            .any(rng, |kind| {
                matches!(kind, Kind::File { .. })
                    || is_last && matches!(kind, Kind::Directory | Kind::Text(_))
            })
            .unwrap();
        tree.0.get_mut(&path).unwrap().mode = 0o700;
        Fault::Unreadable(Path::new(name).join(path))
    }
}

impl fmt::Display for Scenario {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, case, sources, max_delete, route, is_rsync_mode, faults, .. } = self;
        let options = case.arguments.join(" ".as_ref());
        writeln!(f, "seed {seed}: {route:?} {} {} dst/", options.display(), sources.join(" "))?;
        writeln!(
            f,
            "  rsync mode {is_rsync_mode}, --max-delete {max_delete:?}, user {:?}, mounts {:?}",
            case.user, case.mounts
        )?;
        write!(f, "  faults {faults:?}")
    }
}

/// A tree that lacks many of the files, has other contents in many others, and has large files of its own.
fn other_version(rng: &mut Rng, tree: &Tree, features: Features) -> Tree {
    let mut other = tree.changed(rng, features);
    other.0.retain(|_, entry| !matches!(entry.kind, Kind::File { .. }) || rng.chance(750));
    for entry in other.0.values_mut() {
        if let Kind::File { seed, size } = &mut entry.kind
            && rng.chance(500)
        {
            *seed += rng.pick(&[0, 1, 2, 3]);
            *size = *size * rng.pick(&[1, 2, 5]) / 4 + 10;
            entry.seconds -= 200;
        }
    }
    add_large_files(rng, &mut other);
    other
}

/// These files are too large for a pack, so each is written in several steps.
fn add_large_files(rng: &mut Rng, tree: &mut Tree) {
    for _ in 0..rng.between(2, 4) {
        let name =
            format!("{}{}.{}", rng.pick(&["a", "m", "z"]), rng.below(100), rng.pick(&["img", "db", "log"]));
        let kind = Kind::File { seed: rng.below(1 << 32), size: rng.between(135_000, 600_000) as usize };
        tree.add_file(&any_directory(rng, tree).join(name), kind);
    }
}

fn any_directory(rng: &mut Rng, tree: &Tree) -> PathBuf {
    tree.any(rng, |kind| *kind == Kind::Directory).unwrap()
}
