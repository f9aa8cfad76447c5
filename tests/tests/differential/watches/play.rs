//! Plays the steps of one history as the user, and judges the mirror after each.
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File, Permissions};
use std::io::Write as _;
use std::os::unix::fs::{FileExt as _, PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::time::Duration;

use dwcp_testkit::Wait;
use dwcp_transfersim::Rng;

use super::running::RunningWatch;
use super::{Ending, History, Step};
use crate::differential::NOBODY;
use crate::differential::crossing::{Report, Worker};
use crate::differential::outcome::is_partial;

/// The content of each regular file below a directory.
type Tree = BTreeMap<PathBuf, Vec<u8>>;
/// The rule that the watch has broken.
type Broken = String;

/// The directory that the user excludes at some time.
const ARCHIVE: &str = "archive";
/// The file whose arrival shows that the watch has handled the changes before it.
const MARKER: &str = "marker";

struct Player<'a> {
    history: &'a History,
    root: &'a Path,
    watch: RunningWatch<'a>,
    rng: Rng,
    /// The number of names and versions so far.
    count: u64,
    /// The names in the source that the watch cannot read.
    unreadable: BTreeSet<PathBuf>,
    /// The versions that the mirror must keep for as long as an entry fails.
    held: Vec<Vec<u8>>,
    /// The mirror's archive, once it is excluded.
    archive: Option<Tree>,
    /// Every name that the mirror has had.
    seen: BTreeSet<PathBuf>,
}

pub(super) fn run(history: &History, worker: Worker<'_>, report: &mut Report) {
    let root = &worker.space.join(format!("cases/{}", history.seed));
    for directory in ["", "src", "src/archive", "src/sub"] {
        fs::create_dir(root.join(directory)).unwrap();
        give_away(&root.join(directory));
    }
    fs::write(root.join("rules"), "*.tmp\n").unwrap();
    for name in ["a", "b", "c", "d", "e", "sub/f", "sub/g", "archive/h", "archive/i"] {
        write(&root.join("src").join(name), &name.repeat(700));
    }
    let mut player = Player {
        history,
        root,
        watch: RunningWatch::start(history, worker, root),
        rng: Rng::new(!history.seed),
        count: 0,
        unreadable: BTreeSet::new(),
        held: Vec::new(),
        archive: None,
        seen: BTreeSet::new(),
    };
    report.events.push(format!("route {:?}", history.route));
    if let Err(rule) = player.play(report) {
        report.events.push(format!("violation: {rule}"));
        report.violations.push(format!("{rule}; the mirror has {:?}", player.mirror().keys()));
        report.violations.push(format!("the watch has said: {}", player.watch.errors()));
    }
}

impl Player<'_> {
    fn play(&mut self, report: &mut Report) -> Result<(), Broken> {
        self.await_marker()?;
        self.judge()?;
        for &step in &self.history.steps {
            report.events.push(format!("step {step:?}"));
            self.take(step)?;
            self.settle()?;
            self.judge()?;
        }
        self.take(Step::Repair)?;
        let mut confirmations = 0;
        self.until("the mirror does not become equal to the source", || {
            confirmations += usize::from(self.history.max_delete.is_some() && self.watch.confirm());
            self.without_archive(self.mirror()) == self.without_archive(self.source())
        })?;
        report.events.extend((confirmations > 0).then(|| "confirmation".to_owned()));
        self.judge_archive(&self.mirror())
    }

    fn take(&mut self, step: Step) -> Result<(), Broken> {
        let name = self.choose_file();
        let path = self.in_source(&name);
        match step {
            Step::Create => drop(self.create()),
            Step::Rewrite => write(&path, &self.new_content()),
            Step::Remove(count) => (0..count).for_each(|_| self.remove_any()),
            Step::Rename => {
                self.hold_if_failing(&name);
                fs::rename(path, self.new_path()).unwrap();
            }
            Step::RenameDirectory => self.rename_directory(),
            Step::FailingRename => {
                let new_path = self.new_path();
                self.hold(&name);
                set_mode(&path, 0o000);
                fs::rename(path, &new_path).unwrap();
                self.unreadable.insert(new_path.file_name().unwrap().into());
            }
            Step::FailingCopy => {
                let (outside, new_path) = (self.root.join("copy"), self.new_path());
                fs::copy(&path, &outside).unwrap();
                give_away(&outside);
                set_mode(&outside, 0o000);
                fs::rename(outside, &new_path).unwrap();
                self.unreadable.insert(new_path.file_name().unwrap().into());
                self.await_marker()?;
                self.hold(&name);
                fs::remove_file(path).unwrap();
            }
            Step::Repair => {
                self.held.clear();
                for name in std::mem::take(&mut self.unreadable) {
                    set_mode(&self.in_source(&name), 0o644);
                }
            }
            Step::PausedWriter(ending) => self.write_slowly(ending)?,
            Step::EditRules if self.archive.is_none() => self.edit_rules()?,
            Step::EditRules | Step::Restart => self.watch.restart(),
        }
        Ok(())
    }

    fn remove_any(&mut self) {
        let name = self.choose_file();
        self.hold_if_failing(&name);
        fs::remove_file(self.in_source(&name)).unwrap();
    }

    fn rename_directory(&mut self) {
        let source = self.source();
        let inside = Vec::from_iter(
            source.keys().filter(|name| name.components().count() > 1 && !name.starts_with(ARCHIVE)),
        );
        inside.iter().for_each(|name| self.hold_if_failing(name));
        if let Some(directory) = inside.first().and_then(|name| name.parent()) {
            fs::rename(self.in_source(directory), self.new_path()).unwrap();
        }
    }

    fn write_slowly(&mut self, ending: Ending) -> Result<(), Broken> {
        // The version that the rule protects must be the first one under its name, because a history lasts only seconds.
        let path = self.create();
        let name = Path::new(path.file_name().unwrap());
        let complete = fs::read(&path).unwrap();
        self.await_file(name)?;
        let mut file = File::create(&path).unwrap();
        for _ in 0..2 {
            file.write_all(self.new_content().as_bytes()).unwrap();
            if ending == Ending::Seeks {
                file.write_all_at(self.count.to_string().as_bytes(), 0).unwrap();
            }
            self.await_file(name)?;
        }
        if ending == Ending::Removes {
            self.hold_if_failing(name);
            fs::remove_file(&path).unwrap();
            self.settle()?;
        }
        let is_saved = read_tree(&self.root.join("saved")).values().any(|backup| *backup == complete);
        require(
            is_saved || !self.history.has_backups,
            "a burst of writes has pushed the complete version out of the backups",
        )
    }

    fn edit_rules(&mut self) -> Result<(), Broken> {
        self.archive = Some(archive_of(self.mirror()));
        fs::write(self.root.join("rules"), format!("*.tmp\n/{ARCHIVE}\n")).unwrap();
        let archive = self.in_source(ARCHIVE.as_ref());
        fs::remove_file(archive.join("h")).unwrap();
        write(&archive.join("secret"), "secret");
        self.until("an edited rule file goes unnoticed", || self.watch.errors().contains("rule file"))?;
        self.watch.repeat_command();
        Ok(())
    }

    fn judge(&mut self) -> Result<(), Broken> {
        let mirror = self.mirror();
        let is_kept = |version: &Vec<u8>| mirror.values().any(|copy| copy == version);
        require(self.held.iter().all(is_kept), "a copy is deleted while an entry fails")?;
        self.judge_archive(&mirror)?;
        let deleted = self.seen.iter().filter(|name| !mirror.contains_key(*name)).count();
        require(
            self.history.max_delete.is_none_or(|limit| deleted <= limit),
            "the deletions exceed --max-delete",
        )?;
        self.seen.extend(mirror.into_keys());
        Ok(())
    }

    fn judge_archive(&self, mirror: &Tree) -> Result<(), Broken> {
        let is_intact = self.archive.as_ref().is_none_or(|archive| *archive == archive_of(mirror.clone()));
        require(is_intact, "an excluded file is sent or deleted")
    }

    /// Waits until the watch has handled all changes. The first marker may arrive in the batch that has them, before its
    /// deletions.
    fn settle(&mut self) -> Result<(), Broken> {
        self.await_marker()?;
        self.await_marker()
    }

    fn await_marker(&mut self) -> Result<(), Broken> {
        write(&self.in_source(MARKER.as_ref()), &self.new_content());
        self.await_file(MARKER.as_ref())
    }

    fn await_file(&self, name: &Path) -> Result<(), Broken> {
        let content = fs::read(self.in_source(name)).ok();
        self.until("a change does not arrive", || {
            fs::read(self.root.join("mirror").join(name)).ok() == content
        })
    }

    fn until(&self, rule: &str, is_met: impl FnMut() -> bool) -> Result<(), Broken> {
        Wait::up_to(PATIENCE).try_until(rule, is_met).map_err(|_| rule.to_owned())
    }

    fn hold_if_failing(&mut self, name: &Path) {
        if !self.unreadable.is_empty() {
            self.hold(name);
        }
    }

    fn hold(&mut self, name: &Path) {
        self.held.extend(fs::read(self.root.join("mirror").join(name)));
    }

    /// A readable file outside the archive, which is new if there is none.
    fn choose_file(&mut self) -> PathBuf {
        let is_free = |name: &PathBuf| {
            name != Path::new(MARKER) && !name.starts_with(ARCHIVE) && !self.unreadable.contains(name)
        };
        let names = Vec::from_iter(self.source().into_keys().filter(is_free));
        if names.is_empty() {
            return self.create().file_name().unwrap().into();
        }
        self.rng.pick(&Vec::from_iter(&names)).clone()
    }

    fn create(&mut self) -> PathBuf {
        let path = self.new_path();
        write(&path, &self.new_content());
        path
    }

    fn new_path(&mut self) -> PathBuf {
        self.count += 1;
        self.in_source(format!("name{}", self.count).as_ref())
    }

    fn new_content(&mut self) -> String {
        self.count += 1;
        format!("version {} ", self.count).repeat(self.rng.between(1, 300) as usize)
    }

    fn in_source(&self, name: &Path) -> PathBuf {
        self.root.join("src").join(name)
    }

    fn source(&self) -> Tree {
        read_tree(&self.root.join("src"))
    }

    fn mirror(&self) -> Tree {
        read_tree(&self.root.join("mirror"))
    }

    fn without_archive(&self, mut tree: Tree) -> Tree {
        tree.retain(|name, _| self.archive.is_none() || !name.starts_with(ARCHIVE));
        tree
    }
}

fn archive_of(mut tree: Tree) -> Tree {
    tree.retain(|name, _| name.starts_with(ARCHIVE));
    tree
}

/// The watch may change the tree meanwhile, so an entry that has vanished is left out.
fn read_tree(root: &Path) -> Tree {
    let mut tree = Tree::new();
    let mut directories = vec![root.to_owned()];
    while let Some(directory) = directories.pop() {
        for path in fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path()) {
            let name = path.strip_prefix(root).unwrap().to_owned();
            match fs::read(&path) {
                Ok(content) if !is_partial(&name) => drop(tree.insert(name, content)),
                Ok(_) => {}
                Err(_) => directories.push(path),
            }
        }
    }
    tree
}

fn require(holds: bool, rule: &str) -> Result<(), Broken> {
    if holds { Ok(()) } else { Err(rule.to_owned()) }
}

fn write(path: &Path, content: &str) {
    fs::write(path, content).unwrap();
    give_away(path);
}

fn give_away(path: &Path) {
    chown(path, Some(NOBODY.0), Some(NOBODY.1)).unwrap();
}

fn set_mode(path: &Path, mode: u32) {
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

/// This is shorter than the longer pauses between retries, which must not delay a repaired watch.
const PATIENCE: Duration = Duration::from_secs(75);
