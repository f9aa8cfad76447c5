//! Compares one end of a run with the earlier runs, and records what is new.
use std::collections::{HashMap, HashSet};
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::confirmation::Change;
use super::job::{JobRecord, disk_fact, job_file, peer_fact};
use super::mount_points::{self, Expectation, MountPoints, is_volatile, ordinary_directory};
use super::records::{Fact, Memory, as_field, as_path};
use super::{AbsentMount, Checked, Reach, Refused, Run};
use crate::roots::disk::Disk;
use crate::roots::mounts::{Mount, MountTable};
use crate::roots::{JobRoot, Role};

/// The facts that accept a destination's disks.
#[derive(Debug)]
pub struct Acceptance {
    memory: Memory,
    facts: Vec<(String, Fact)>,
}

impl Acceptance {
    /// Stores the facts. A run works without them, so a failure is only logged.
    pub fn apply(self) {
        let mut files: HashMap<String, Vec<Fact>> = HashMap::new();
        self.facts.into_iter().for_each(|(file, fact)| files.entry(file).or_default().push(fact));
        for (file, facts) in files {
            // A new mount point is rare, and a power failure is a common reason why its disk is missing next time. Jobs are
            // new all the time, so their records do not wait for the disk.
            let stored = if file == mount_points::FILE {
                self.memory.append_durably(&file, &facts)
            } else {
                self.memory.append(&file, &facts).map(drop)
            };
            stored.unwrap_or_else(|error| tracing::warn!(%error, "this run cannot be remembered"));
        }
    }
}

impl Memory {
    /// Compares a run with the earlier ones, and records it if it may start. `reach` gets the index of a root and a path
    /// below that root.
    ///
    /// # Errors
    /// [`Refused`]. The run is not recorded then.
    pub fn check(&self, run: &Run<'_>, reach: impl Fn(usize, &Path) -> Reach) -> Result<Checked, Refused> {
        // Opening a root starts its automounter, so the table is read afterwards.
        let mut found = find_roots(run.roots);
        // A wildcard also matches the directories that a rule excludes.
        found.retain(|root| {
            root.root.role == Role::Destination
                || !root.is_directory
                || reach(root.index, Path::new("")) != Reach::Outside
        });
        let reach = |index: usize, point: &Path| match reach(index, point) {
            // A rule such as `/mnt/*` excludes the content of a mount, but not its directory.
            Reach::Inside if reach(index, &point.join(ANY_NAME)) == Reach::Outside => {
                if run.handles_absent_mounts { Reach::Boundary } else { Reach::Outside }
            }
            reach => reach,
        };
        let mut table = MountTable::read()?;
        if (run.deletes || run.moves) && start_automounts(&found, &table, reach) {
            table = MountTable::read()?;
        }
        let mut comparison = Comparison {
            memory: self,
            run,
            table: &table,
            points: MountPoints::read(self, &table)?,
            jobs: HashMap::new(),
            disks: HashMap::new(),
            unchanged: HashSet::new(),
            new_mounts: HashSet::new(),
            unexpected_mounts: HashSet::new(),
            changes: Vec::new(),
            unknown_disks: Vec::new(),
            learned: Vec::new(),
            absent: Vec::new(),
        };
        for root in &found {
            comparison.compare_holder(root)?;
            if root.is_directory {
                comparison.compare_inner_mounts(root, |point| reach(root.index, point))?;
            }
        }
        if let Some(root) = found.first() {
            comparison.compare_peer(root)?;
        }
        comparison.conclude(&found)
    }
}

/// A root that could be examined. The job itself reports the others.
struct Found<'a> {
    index: usize,
    root: &'a JobRoot,
    canonical: PathBuf,
    is_directory: bool,
    /// The path by which the job remembers the root's disk.
    place: PathBuf,
    mount_id: u64,
}

fn find_roots(roots: &[JobRoot]) -> Vec<Found<'_>> {
    let mut found: Vec<Found<'_>> = Vec::new();
    for (index, root) in roots.iter().enumerate() {
        let Ok(anchor) = root.anchor(root.follows_last()) else { continue };
        // A symbolic link in the typed path may lead to another disk tonight. An export has no such path.
        let mut place = match root.export {
            None => as_path(&root.path).components().collect(),
            Some(_) => anchor.canonical.clone(),
        };
        // The files of a source such as `card/*` have new names every night.
        if root.role == Role::Source && !anchor.is_root {
            place.pop();
            if found.last().is_some_and(|last| !last.is_directory && last.place == place) {
                continue;
            }
        }
        // Without `/proc`, every mount point would look bare.
        let Ok(mount_id) = anchor.mount_id() else { continue };
        let (canonical, is_directory) = (anchor.canonical, anchor.is_root);
        found.push(Found { index, root, canonical, is_directory, place, mount_id });
    }
    found
}

/// Mounts the idle automounts that a source is about to read, so that their disks can be compared. Returns whether there
/// were any.
fn start_automounts(found: &[Found<'_>], table: &MountTable, reach: impl Fn(usize, &Path) -> Reach) -> bool {
    let mut has_started = false;
    for source in found.iter().filter(|found| found.is_directory && found.root.role == Role::Source) {
        for (point, mount) in table.real_mounts_below(&source.canonical) {
            let relative = point.strip_prefix(&source.canonical).unwrap_or(point);
            if mount.is_one_of(&["autofs"])
                && matches!(reach(source.index, relative), Reach::Inside | Reach::Named)
            {
                // The scan reports a mount that fails.
                has_started |= fs::read_dir(point).is_ok();
            }
        }
    }
    has_started
}

impl Found<'_> {
    /// The name of the root or of a path below it, as the job's owner knows it.
    fn name(&self, below: &Path) -> String {
        shown(&as_path(&self.root.name).join(below))
    }
}

struct Comparison<'a> {
    memory: &'a Memory,
    run: &'a Run<'a>,
    table: &'a MountTable,
    points: MountPoints,
    /// By file name.
    jobs: HashMap<String, JobRecord>,
    /// By mount ID.
    disks: HashMap<u64, Disk>,
    /// The files, with the places and peers in them, that are as in the earlier runs.
    unchanged: HashSet<(Vec<u8>, Vec<u8>)>,
    /// The IDs of the mounts inside a root that no earlier run has entered from there.
    new_mounts: HashSet<u64>,
    /// The IDs of the new mounts at points that neither fstab nor an earlier run knows.
    unexpected_mounts: HashSet<u64>,
    changes: Vec<Change>,
    /// Destination disks that are accepted if nothing on them would be deleted or replaced.
    unknown_disks: Vec<Change>,
    learned: Vec<(String, Fact)>,
    absent: Vec<AbsentMount>,
}

impl<'a> Comparison<'a> {
    /// Checks the file system that holds a root.
    fn compare_holder(&mut self, found: &Found<'_>) -> io::Result<()> {
        let holder = self.table.real_mount(found.mount_id);
        // The table of a chroot omits the mount that holds its root directory.
        let holder_point = holder.map_or(Path::new("/"), |holder| &holder.point);
        // A point above the holder does not matter, and a sandbox may hide its mount.
        let between = found.canonical.ancestors().take_while(|path| !holder_point.starts_with(path));
        // A mounted file is found through its directory, which is on another mount.
        let is_mounted_file =
            |point: &Path| point == found.canonical && self.table.real_mount_at(point).is_some();
        let earlier_changes = self.changes.len();
        for point in between.filter(|point| !is_mounted_file(point)) {
            let Some(expectation) = self.points.at(point) else { continue };
            let mut change = not_mounted(shown(point), point, expectation);
            if found.root.export.is_some() {
                change.summary = format!("the file system of {} is not mounted", found.name(Path::new("")));
            }
            self.changes.push(change);
        }
        let bare = self.changes[earlier_changes..].last().map(|change| change.summary.clone());
        let first_disk = self.changes.len();
        let Some(holder) = holder else { return Ok(()) };
        let lasting = self.table.lasting_mount(holder);
        let known = self.learned.len();
        self.learn(lasting, None);
        if self.points.was_confirmed(&lasting.point) && !self.run.is_dry_run {
            // The confirmation of the bare point ends now, even if this run is refused because of the disk that is back.
            Acceptance { memory: self.memory.clone(), facts: self.learned.split_off(known) }.apply();
        }
        self.compare_disk(found, holder, &found.place, Path::new(""))?;
        // A move into a dated directory has a new place every night, but its mount point stays.
        if self.run.moves && found.root.role == Role::Destination && holder.point != found.place {
            self.compare_disk(found, holder, &holder.point, Path::new(""))?;
        }
        // A bare mount point is always on another disk, which is not worth a second message.
        if let Some(summary) = bare {
            self.changes.append(&mut self.unknown_disks);
            self.changes[first_disk..].iter_mut().for_each(|change| change.summary.clone_from(&summary));
        }
        Ok(())
    }

    fn compare_inner_mounts(&mut self, found: &Found<'_>, reach: impl Fn(&Path) -> Reach) -> io::Result<()> {
        let mounted = self.table.real_mounts_below(&found.canonical);
        let below = |point: &Path| point.strip_prefix(&found.canonical).unwrap_or(point).to_owned();
        let expected = self.points.below(&found.canonical).filter(|(point, _)| !mounted.contains_key(point));
        let bare = Vec::from_iter(expected.map(|(point, why)| (point.to_owned(), why)));
        for (point, expectation) in bare {
            let relative = below(&point);
            match reach(&relative) {
                Reach::Outside => {}
                Reach::Boundary if self.run.handles_absent_mounts => {
                    self.absent.push(AbsentMount { root: found.index, point: relative, refusal: None });
                }
                // Nothing else would protect the copy of that file system.
                Reach::Boundary
                    if self.run.deletes && expectation != Expectation::OnDemand && point.is_dir() =>
                {
                    self.changes.push(not_mounted(found.name(&relative), &point, expectation));
                }
                Reach::Boundary => {}
                // The path is a source in its own right. A list of a whole system may name an idle drive, however.
                Reach::Named if expectation != Expectation::OnDemand => {
                    self.changes.push(not_mounted(found.name(&relative), &point, expectation));
                }
                Reach::Inside | Reach::Named => self.judge_bare_point(found, &point, relative, expectation),
            }
        }
        for (point, mount) in mounted {
            let relative = below(point);
            // An automount lasts if its autofs has the same point, as with `x-systemd.automount`.
            let lasting = self.table.lasting_mount(mount);
            let is_lasting = lasting.point == point && !is_volatile(point, &mount.fs_type);
            if is_lasting && matches!(reach(&relative), Reach::Inside | Reach::Named) {
                if !self.points.was_entered(point, &found.canonical) {
                    self.new_mounts.insert(mount.id);
                    // udisks makes a new directory for each medium, so that its mount covers nothing.
                    let is_medium = point.starts_with("/media") || point.starts_with("/run/media");
                    if self.points.at(point).is_none() && !is_medium {
                        self.unexpected_mounts.insert(mount.id);
                    }
                }
                self.learn(lasting, Some(&found.canonical));
                // Opening the point of an idle automount would mount it.
                if !mount.is_one_of(&["autofs"]) {
                    self.compare_disk(found, mount, &found.place.join(&relative), &relative)?;
                }
            }
        }
        Ok(())
    }

    /// Decides about a bare mount point that the job would enter.
    fn judge_bare_point(&mut self, found: &Found<'_>, point: &Path, relative: PathBuf, why: Expectation) {
        let change = not_mounted(found.name(&relative), point, why);
        let was_entered = self.points.was_entered(point, &found.canonical);
        let is_source = found.root.role == Role::Source;
        let content = fs::read_dir(point).map(|mut entries| entries.next().is_some());
        let is_refused = match content {
            // The mount of a container has ended together with its directory.
            Err(_) if why != Expectation::Disk || !was_entered => return,
            // A receiver stops only if it gets a file for this point. The rest of its destination may be another job's.
            _ if !is_source && self.run.handles_absent_mounts => false,
            // This root has had files there, so a copy without them would be incomplete.
            _ if was_entered => true,
            // The files below a bare mount point would replace those of the disk in its copy.
            Ok(true) if is_source => true,
            // Only the receiver knows whether there is a copy. An idle /media/cdrom has none.
            _ if self.run.handles_absent_mounts => false,
            _ if is_source && self.run.deletes && why != Expectation::OnDemand => true,
            _ => return,
        };
        if is_refused || self.run.is_confirmed {
            self.changes.push(change);
        } else {
            let refusal = Some(self.memory.refusal(&[change]));
            self.absent.push(AbsentMount { root: found.index, point: relative, refusal });
        }
    }

    fn learn(&mut self, mount: &Mount, root: Option<&Path>) {
        let facts = self.points.learn(mount, root, self.table);
        self.learned.extend(facts.into_iter().map(|fact| (mount_points::FILE.to_owned(), fact)));
    }

    fn compare_disk(
        &mut self,
        found: &Found<'_>,
        mount: &Mount,
        place: &Path,
        below: &Path,
    ) -> io::Result<()> {
        let Run { deletes, moves, .. } = *self.run;
        if !deletes && !moves {
            return Ok(());
        }
        let is_source = found.root.role == Role::Source;
        let disk = self.disks.entry(mount.id).or_insert_with(|| Disk::of(mount)).clone();
        // A disk that appears inside a known destination is as unknown as another disk in its place.
        let is_inner = !is_source && !below.as_os_str().is_empty();
        let (file, record) = self.job(found, if is_inner { &found.place } else { place })?;
        let known = record.disks_at(place);
        // A mirror follows one source disk. Backup disks and cards take turns.
        let accepted = if is_source && deletes { &known[known.len().saturating_sub(1)..] } else { known };
        if accepted.iter().any(|accepted| accepted.is_same(&disk)) {
            self.unchanged.insert((file.into_bytes(), as_field(place).to_vec()));
            return Ok(());
        }
        // If a disk is missing on the host, a container gets the bare mount point, which is a directory of another disk.
        let may_be_bare = disk.root != Path::new("/") && !known.iter().any(|known| known.root == disk.root);
        let before = known.last().cloned();
        let acceptance = (file.clone(), disk_fact(place, &disk));
        record.apply(&acceptance.1);
        let is_new_job = self.learned.iter().any(|(learned, _)| *learned == file);
        let before = match before {
            Some(before) => before.to_string(),
            None if is_inner && !is_new_job => "no disk of its own".to_owned(),
            // A new, empty disk may cover a directory of which the mirror has a copy. Only the receiver knows that.
            None if is_source && deletes && self.may_cover_files(mount) => {
                let summary = format!("{} is a new, empty disk, but its copy has files", found.name(below));
                let refusal = self.memory.refusal(&[Change { detail: summary.clone(), summary, acceptance }]);
                // The disk stays new until it is confirmed, or a second run would delete the copy.
                let point = as_field(&mount.point);
                self.learned.retain(|(_, fact)| fact[0] != b"entered" || fact[1] != point);
                self.absent.push(AbsentMount {
                    root: found.index,
                    point: below.to_owned(),
                    refusal: Some(refusal),
                });
                return Ok(());
            }
            // A disk with files may cover one too, but its own files would hide that from the receiver.
            None if is_source && deletes && !is_new_job && self.is_unexpected_disk(mount) => {
                "no disk of its own".to_owned()
            }
            None => {
                self.learned.push(acceptance);
                return Ok(());
            }
        };
        let role = if is_source { "source" } else { "destination" };
        let difference = format!("is on another disk than in the earlier runs: {disk} instead of {before}");
        let detail = format!("the {role} {} {difference}", shown(place));
        let summary = match found.root.export {
            Some(_) => {
                format!("the {role} {} is on another disk than in the earlier runs", found.name(below))
            }
            None => detail.clone(),
        };
        let change = Change { summary, detail, acceptance };
        // A move leaves the only copies on the disk, so the whole disk must be new, and not someone else's.
        let used = if moves { mount.point.clone() } else { found.canonical.join(below) };
        if !is_source && !may_be_bare && is_unused(&used) {
            self.learned.push(change.acceptance);
        } else if is_source || moves || may_be_bare {
            self.changes.push(change);
        } else {
            self.unknown_disks.push(change);
        }
        Ok(())
    }

    /// A dated destination makes each night a new job, so only the mount points show whether a disk is new.
    fn may_cover_files(&self, mount: &Mount) -> bool {
        let is_inner_disk = self.new_mounts.contains(&mount.id) && mount.source.starts_with(b"/dev/");
        is_inner_disk && self.run.handles_absent_mounts && !self.run.is_confirmed && is_blank(&mount.point)
    }

    fn is_unexpected_disk(&self, mount: &Mount) -> bool {
        self.unexpected_mounts.contains(&mount.id)
            && mount.source.starts_with(b"/dev/")
            && !is_blank(&mount.point)
    }

    fn compare_peer(&mut self, found: &Found<'_>) -> io::Result<()> {
        if !self.run.deletes && !self.run.moves {
            return Ok(());
        }
        let Some((name, fingerprint)) = self.run.peer else { return Ok(()) };
        let (file, record) = self.job(found, &found.place)?;
        let before = record.fingerprint_of(name).map(|before| String::from_utf8_lossy(before).into_owned());
        let acceptance = (file, peer_fact(name, fingerprint));
        match before {
            None => self.learned.push(acceptance),
            Some(before) if before == fingerprint => {
                self.unchanged.insert((acceptance.0.into_bytes(), name.into()));
            }
            Some(before) => {
                let summary = format!("the peer {name} has another identity than in the earlier runs");
                let detail = format!("{summary}: {fingerprint} instead of {before}");
                self.changes.push(Change { summary, detail, acceptance });
            }
        }
        Ok(())
    }

    /// The name and the content of a job's file. All jobs that write to one place share its accepted disks.
    fn job(&mut self, found: &Found<'_>, place: &Path) -> io::Result<(String, &mut JobRecord)> {
        let role = found.root.role;
        let file = job_file(self.run, role, if role == Role::Source { &found.place } else { place });
        if !self.jobs.contains_key(&file) {
            self.jobs.insert(file.clone(), JobRecord::new(&self.memory.read(&file)?));
        }
        Ok((file.clone(), self.jobs.entry(file).or_default()))
    }

    fn conclude(mut self, found: &[Found<'_>]) -> Result<Checked, Refused> {
        let Self { memory, run, .. } = self;
        let has_only_unknown_disks = self.changes.is_empty();
        self.changes.append(&mut self.unknown_disks);
        let accepted = self.changes.iter().map(|change| change.acceptance.clone());
        let acceptance = Acceptance { memory: memory.clone(), facts: accepted.chain(self.learned).collect() };
        if !self.changes.is_empty() && !run.is_confirmed {
            if !has_only_unknown_disks {
                return Err(Refused::Changed(memory.refusal(&self.changes)));
            }
            if !run.is_dry_run {
                return Err(Refused::UnknownDisk(memory.refusal(&self.changes)));
            }
            return Ok(Checked { absent: self.absent, acceptance: Some(acceptance), mirror: None });
        }
        // The destination must equal the source, so it does not get the records.
        let holds_memory = |found: &Found<'_>| {
            found.root.role == Role::Destination && found.is_directory && memory.is_inside(&found.canonical)
        };
        if !run.is_dry_run {
            if !acceptance.facts.is_empty() && !found.iter().any(holds_memory) {
                acceptance.apply();
            }
            memory.withdraw_refusals(self.table, |file, accepted| {
                accepted
                    .get(1)
                    .is_some_and(|subject| self.unchanged.contains(&(file.to_vec(), subject.to_vec())))
            });
            for file in self.jobs.keys() {
                memory.renew(file).unwrap_or_else(|error| tracing::debug!(%error, "a record is not renewed"));
            }
        }
        let source = found.iter().find(|found| found.root.role == Role::Source && run.deletes);
        let mirror = source.map(|source| job_file(run, Role::Source, &source.place));
        Ok(Checked { absent: self.absent, acceptance: None, mirror })
    }
}

pub(super) fn not_mounted(name: String, point: &Path, expectation: Expectation) -> Change {
    let evidence = match expectation {
        Expectation::Disk | Expectation::Transient => "an earlier run found a file system there",
        Expectation::Boot | Expectation::OnDemand => "/etc/fstab lists it",
    };
    Change {
        summary: format!("{name} is not mounted, although {evidence}"),
        detail: format!("{} is not mounted; it counts as an ordinary directory until it is", shown(point)),
        acceptance: (mount_points::FILE.to_owned(), ordinary_directory(point)),
    }
}

/// Whether a file system is as mkfs has left it.
fn is_blank(point: &Path) -> bool {
    let is_of_mkfs =
        |entry: io::Result<fs::DirEntry>| entry.is_ok_and(|entry| entry.file_name() == "lost+found");
    fs::read_dir(point).is_ok_and(|mut entries| entries.all(is_of_mkfs))
}

/// Whether a directory is missing, or holds only a few directories without files, as on a disk that has been prepared.
fn is_unused(directory: &Path) -> bool {
    let mut unread = vec![directory.to_owned()];
    let mut found = 0;
    while let Some(directory) = unread.pop() {
        let entries = match fs::read_dir(directory) {
            Ok(entries) => entries,
            Err(error) => return error.kind() == ErrorKind::NotFound && found == 0,
        };
        for entry in entries {
            let Some(entry) = entry.ok().filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_dir()))
            else {
                return false;
            };
            found += 1;
            if found > PREPARED_DIRECTORIES_MAX {
                return false;
            }
            // Only root may read this one.
            unread.extend((entry.file_name() != "lost+found").then(|| entry.path()));
        }
    }
    true
}

pub(super) fn shown(path: &Path) -> String {
    let text = path.components().as_path().to_string_lossy();
    let escaped = |char: char| if char.is_control() { char.escape_debug().to_string() } else { char.into() };
    text.chars().map(escaped).collect()
}

/// Only a wildcard matches this name.
const ANY_NAME: &str = "\u{1}";
const PREPARED_DIRECTORIES_MAX: usize = 32;
