//! The receiver's end: packs become a tree. Nothing is visible under its final name before it is complete,
//! verified and durable; nothing outside of the root is ever opened.
mod entries;

use super::answers::Offered;
use super::asked::AskedNames;
use super::assembly::SpoolDirectory;
use super::attributes::Attributes;
use super::backups::Backups;
use super::changes::Changes;
use super::directories::Directories;
use super::elsewhere::Elsewhere;
use super::failure::{Failure, Problem, TreeError};
use super::filters::Filters;
use super::finals::Finals;
use super::forecast::DirectoriesBefore;
use super::links::Links;
use super::metadata::{Policy, may_chown};
use super::name::TemporaryNames;
use super::objects::{Objects, OpenedObject};
use super::options::Options;
use super::owners::OwnerIds;
use super::place::{Place, Root};
use super::replacing::Replacing;
use super::sent::Sent;
use super::shared_inodes::SharedInodes;
use super::spellings::Spellings;
use super::staged::Staged;
use super::tally::Tally;
use super::waiting::Waiting;
use crate::baselines::Coming;
use crate::streams::Streams;
use dwcp_abi::wire::{Code, EntryHeader, open_pack};
use dwcp_engine::Files;
use std::sync::Arc;

/// What came of one pack.
#[derive(Debug, Default)]
pub struct Unpacked {
    /// Entries that are in place, or announced objects.
    pub entries: u64,
    /// Bytes of content that the pack held and that are in place.
    pub bytes: u64,
    /// Entries that were left alone because they were there already.
    pub skipped: u64,
    /// Of these, files whose content the pack held.
    pub sent_in_vain: Files,
    /// Objects that were announced, also when they were before.
    pub opened: Vec<OpenedObject>,
    /// Entries that did not make it, here or at the sender already.
    pub failures: Vec<Failure>,
    /// Of these, entries of a kind that is not sent: they are named, and nothing is wrong.
    pub left_out: u64,
    /// Entries that are not among the others because they did not make it. What fails of an entry that is counted
    /// there is no other one.
    pub lost: u64,
    /// What it wants of the files that the pack only offers.
    pub offered: Offered,
}

/// What a finished job did. Packs that came twice count twice.
#[derive(Debug, Default)]
pub struct Totals {
    /// Entries in place.
    pub entries: u64,
    /// Objects committed.
    pub objects: u64,
    /// Bytes in place, objects included.
    pub bytes: u64,
    /// Entries left alone.
    pub skipped: u64,
    /// Entries that failed in any call.
    pub failed: u64,
    /// Of these, in [`Receiver::finish`] itself.
    pub failed_at_end: u64,
    /// What failed there, at most 100 of it.
    pub failures: Vec<Failure>,
    /// Notes and deletions; other changes only in a dry run or after [`Receiver::count_changes`].
    pub changes: Changes,
}

/// Makes a tree from packs. Dropped before [`Receiver::finish`], it leaves what is of use to the next attempt: objects
/// of which the file itself says what is there. [`Receiver::abandon`] leaves nothing.
#[derive(Debug)]
pub struct Receiver {
    pub(super) place: Place,
    pub(super) names: TemporaryNames,
    pub(super) options: Options,
    pub(super) policy: Policy,
    pub(super) directories: Directories,
    pub(super) staged: Staged,
    pub(super) objects: Objects,
    pub(super) finals: Finals,
    /// What takes the place of full directories when the job ends.
    pub(super) waiting: Waiting,
    pub(super) backups: Backups,
    /// Mount points below the destination whose file system an earlier attempt saw and this one does not.
    missing_mounts: Vec<Vec<u8>>,
    /// What the destination is at the source, where contents of a folder come, and its records.
    pub(super) folder: Option<(EntryHeader, Vec<u8>)>,
    spellings: Spellings,
    /// Where files may be that are missing under their names.
    elsewhere: Elsewhere,
    /// What a peer may bring.
    asked: AskedNames,
    /// What a sweep spares, beside what was sent.
    pub(super) filters: Filters,
    pub(super) sent: Sent,
    /// Failures after which nothing may be deleted: something may be missing here that the source has.
    pub(super) errors: u64,
    /// The first entry that there was no room for.
    pub(super) lack: Option<Failure>,
    /// Hard links that wait for what they lead to.
    pub(super) links: Links,
    pub(super) attributes: Attributes,
    owner_ids: OwnerIds,
    pub(super) shared_inodes: SharedInodes,
    pub(super) directories_before: DirectoriesBefore,
    pub(super) tally: Tally,
    pub(super) totals: Totals,
}

impl Receiver {
    /// Receives at `root`. `tag` tells the temporary files of this job from those of others, and is the same when
    /// the job is tried again.
    ///
    /// # Errors
    /// [`TreeError::Destination`].
    pub fn open(root: Root, tag: [u8; 8], options: Options) -> Result<Self, TreeError> {
        let mut directories = Directories::new(options.directories_max);
        directories.volumes.is_dry_run = options.dry_run;
        let is_blind = options.dry_run && options.write_only;
        let elsewhere = Elsewhere::new(!options.write_only && matches!(root, Root::Export { .. }));
        let mut place = Place::find(if is_blind { root.whole() } else { root }, &mut directories)?;
        if !options.write_only {
            place.inspect_outside_link();
        }
        if let Some(since) = options.placed_since.filter(|_| !options.dry_run) {
            place.claim_since(since);
        }
        let mut totals = Totals::default();
        let mut options = if options.write_only { options.unseeing() } else { options };
        totals.changes.hides_names = options.write_only;
        if is_blind {
            totals.changes.notes.add(UNSEEN);
        }
        if options.owner && !may_chown() {
            totals.changes.notes.add(NO_OWNERS);
            (options.owner, options.special_bits) = (false, false);
        }
        let marks_replacements = options.hard_links && (options.dry_run || options.delete);
        Ok(Self {
            place,
            names: TemporaryNames::new(tag),
            options,
            policy: Policy::new(options.special_bits, options.owner, options.group),
            directories,
            staged: Staged::default(),
            objects: Objects::new(options.abandoned_before),
            finals: Finals::new(options.finals_memory_max),
            waiting: Waiting::default(),
            backups: Backups::default(),
            missing_mounts: Vec::new(),
            folder: None,
            spellings: Spellings::default(),
            elsewhere,
            asked: AskedNames::default(),
            filters: Filters::default(),
            // Counting hard links takes a second record for each file that is written.
            sent: Sent::new(options.names_max << u32::from(marks_replacements)),
            errors: 0,
            lack: None,
            links: Links::new(LINKS_MEMORY_MAX),
            attributes: Attributes::new(&options),
            owner_ids: OwnerIds::default(),
            shared_inodes: SharedInodes::new(options.hard_links),
            directories_before: DirectoriesBefore::default(),
            tally: Tally::default(),
            totals,
        })
    }

    /// Has something said at the job's end, though nothing failed.
    pub fn note(&mut self, line: &str) {
        self.totals.changes.notes.add(line);
    }

    /// Lets the peer set `security.capability` and `trusted.*` if the job preserves extended attributes.
    pub fn allow_privileged_attributes(&mut self) {
        self.attributes.allow_privileged();
    }

    /// Takes nothing else.
    #[must_use]
    pub fn taking(mut self, asked: AskedNames) -> Self {
        self.asked = asked;
        self
    }

    /// Stops the job if an entry arrives for one of these mount points, which are relative to the destination.
    #[must_use]
    pub fn avoiding(mut self, missing_mounts: Vec<Vec<u8>>) -> Self {
        self.missing_mounts = missing_mounts;
        self
    }

    /// Spares what the job leaves out, where it deletes.
    #[must_use]
    pub fn sparing(mut self, filters: Filters) -> Self {
        self.filters = filters;
        self
    }

    /// Uses the state directory for records that exceed their memory limit, and to assemble large files for a
    /// destination that accepts only sequential writes.
    #[must_use]
    pub fn spilling_to(mut self, streams: &Arc<Streams>) -> Self {
        self.finals.records.go_on_in(streams);
        self.links.records.go_on_in(streams);
        self.objects.spool = SpoolDirectory::below(streams.state());
        self
    }

    /// Puts all of a pack in place. The same pack may come again at any time. This is [`Receiver::stage`] and
    /// [`Receiver::publish`] in one.
    ///
    /// # Errors
    /// As those two.
    pub fn unpack(&mut self, pack: &[u8]) -> Result<Unpacked, TreeError> {
        let mut unpacked = self.stage(pack, None)?;
        unpacked.failures.extend(self.publish()?);
        Ok(unpacked)
    }

    /// Writes all of a pack under temporary names. What the answer counts is in place, and the pack may be
    /// acknowledged, after [`Receiver::publish`]: a flush costs the same for one pack and for many. `checksum` is the
    /// pack's CRC-32C, if somebody has made one of these very bytes.
    ///
    /// # Errors
    /// [`TreeError::Damaged`] where the digest does not match, and nothing else has changed;
    /// [`TreeError::Malformed`] where the peer breaks the format and [`TreeError::Destination`] where no further
    /// entry could be stored: all files that were not in place by then, of former packs too, are gone. Only where there
    /// is no room for more, those that are complete may still be published.
    pub fn stage(&mut self, pack: &[u8], checksum: Option<u32>) -> Result<Unpacked, TreeError> {
        let (digest, entries) = open_pack(pack)?;
        if digest.is_some_and(|digest| !self.options.proof.is_of_pack(digest, entries, checksum)) {
            return Err(TreeError::Damaged);
        }
        let mut unpacked = Unpacked::default();
        let is_gone = self.place.look_again(&mut self.directories);
        if is_gone && self.totals.entries + self.totals.objects + self.totals.skipped > 0 {
            unpacked.failures.push(Problem::new(Code::Changed, b"destination", GONE).of(b"", None));
        }
        let result = self.stage_entries(entries, &mut unpacked);
        self.totals.failed += unpacked.failures.len() as u64;
        self.errors += unpacked.failures.len() as u64 - unpacked.left_out;
        self.note_lack(&unpacked.failures);
        if result.as_ref().is_err_and(|error| error.code() != Code::NoSpace) {
            self.staged.discard(&self.names);
            self.tally.discard_staged();
        }
        result?;
        self.totals.entries += unpacked.entries;
        self.totals.bytes += unpacked.bytes;
        self.totals.skipped += unpacked.skipped;
        Ok(unpacked)
    }

    /// Makes every staged file durable, then puts it in place. The entries that this failed for.
    ///
    /// # Errors
    /// [`TreeError::Destination`] where the flush fails; all staged files are gone.
    pub fn publish(&mut self) -> Result<Vec<Failure>, TreeError> {
        let mut failures = Vec::new();
        let published = self.publish_staged(0, &mut failures);
        self.totals.failed += failures.len() as u64;
        self.errors += failures.len() as u64;
        self.note_lack(&failures);
        published.map(|()| failures)
    }

    /// Puts an object in place after all of its bytes were written and verified.
    ///
    /// # Errors
    /// [`TreeError::Entry`] or [`TreeError::Destination`]; the object is then gone, and may be announced again. Only
    /// where there was no room, what is on the disk of it stays for the next attempt.
    pub fn commit(&mut self, object: u64) -> Result<(), TreeError> {
        let Some(open) = self.objects.take(object) else {
            if self.objects.is_settled(object) {
                return Ok(());
            }
            let text = format!("object {object} was never announced");
            let (path, code) = (Vec::new(), Code::Protocol);
            let failure = Failure { path, object: Some(object), code, text, left_out: false };
            return Err(TreeError::Entry(failure));
        };
        let pending = self.tally.take_object(object);
        let Self {
            place, directories, sent, filters, names, options, errors, totals, waiting, backups, ..
        } = self;
        let (root, errors, changes) = (place.opened(), *errors, &mut totals.changes);
        let mut replacing =
            Replacing { root, directories, sent, filters, names, options, errors, changes, waiting, backups };
        match open.commit((self.policy, &self.attributes), &mut replacing) {
            Ok(size) => {
                self.objects.settle(object);
                self.totals.objects += 1;
                self.totals.bytes += size;
                if let Some(pending) = pending {
                    self.count(pending);
                }
                Ok(())
            }
            Err(problem) => {
                self.totals.failed += 1;
                self.errors += 1;
                if problem.code == Code::NoSpace {
                    open.leave_whole(&self.names);
                } else {
                    open.discard(&self.names);
                }
                Err(error(problem, &open.path, Some(object)))
            }
        }
    }

    /// The path of an object that is open.
    pub fn path(&self, object: u64) -> Option<&[u8]> {
        self.objects.path(object)
    }

    /// What is known of an open object, where the sender wants to hear of what is like it.
    pub fn coming(&self, object: u64) -> Option<Coming<'_>> {
        if self.options.baselines { self.objects.coming(object) } else { None }
    }

    /// Removes the partial file of an object that has failed, and returns its path if it had one. The job then deletes
    /// nothing, even if the object was never opened.
    pub fn discard(&mut self, object: u64) -> Option<Vec<u8>> {
        self.errors += 1;
        self.leave_out(object)
    }

    /// The same of one that its source does not have any more: nothing is missing here, and others may be deleted.
    pub fn leave_out(&mut self, object: u64) -> Option<Vec<u8>> {
        let open = self.objects.take(object)?;
        self.tally.take_object(object);
        open.discard(&self.names);
        Some(open.path)
    }

    /// Adds the note about metadata that the destination refused to set.
    pub(super) fn note_refused_metadata(&mut self) {
        let (refused, notes) = (&self.directories.volumes.refused, &mut self.totals.changes.notes);
        if self.options.write_only { refused.report_without_details(notes) } else { refused.report(notes) }
    }

    /// Borrows the parts that give a file its final name.
    pub(super) fn replacing(&mut self) -> Replacing<'_> {
        let Self {
            place, directories, sent, filters, names, options, errors, totals, waiting, backups, ..
        } = self;
        let (root, errors, changes) = (place.opened(), *errors, &mut totals.changes);
        Replacing { root, directories, sent, filters, names, options, errors, changes, waiting, backups }
    }

    fn note_lack(&mut self, failures: &[Failure]) {
        if self.lack.is_none() {
            self.lack = failures.iter().find(|failure| failure.code == Code::NoSpace).cloned();
        }
    }

    /// `before`: failures that are not counted yet.
    fn publish_staged(&mut self, before: u64, failures: &mut Vec<Failure>) -> Result<(), TreeError> {
        let Self {
            place, directories, sent, filters, names, options, errors, totals, waiting, backups, ..
        } = self;
        let (root, errors, changes) = (place.opened(), *errors + before, &mut totals.changes);
        let mut replacing =
            Replacing { root, directories, sent, filters, names, options, errors, changes, waiting, backups };
        let flushed = self.staged.publish(&mut replacing, failures);
        if flushed.is_ok() {
            self.count_published(failures);
        }
        flushed.map_err(|errno| {
            self.tally.discard_staged();
            // The kernel tells of it once: the next flush would go well, and name what is not on the disk.
            self.staged.discard(&self.names);
            error(stop(Problem::system(errno, "flush to disk", b"destination")), b"", None)
        })
    }
}

pub(super) fn stop(problem: Problem) -> Problem {
    Problem { stops_job: true, ..problem }
}

pub(super) fn error(problem: Problem, path: &[u8], object: Option<u64>) -> TreeError {
    if problem.stops_job {
        TreeError::Destination(problem.of(path, object))
    } else {
        TreeError::Entry(problem.of(path, object))
    }
}

/// Memory for hard links: about half a million of them. Others wait in a file.
const LINKS_MEMORY_MAX: usize = 64 << 20;
const GONE: &str =
    "the destination was removed while the job ran: what had come by then is gone; send it again";
const UNSEEN: &str =
    "this node may only write there: all is counted as new, and what would be deleted is not said";
const NO_OWNERS: &str = "owners are not kept: dwcp-dataplane may not give files away; give its service CAP_CHOWN, CAP_FOWNER \
    and CAP_FSETID, as the example owners.conf in dwcp's documentation does, or leave --owner out";

#[cfg(test)]
mod tests {
    use super::*;
    use dwcp_abi::codec::Encoded as _;
    use dwcp_abi::wire::{Entry, EntryKind};

    fn file(name: &[u8]) -> Vec<u8> {
        let header = EntryHeader {
            name_length: name.len() as u16,
            mode: 0o644,
            size: name.len() as u64,
            ..EntryHeader::bare(EntryKind::InlineFile)
        };
        let mut bytes = vec![0; 200];
        let length = Entry { header, name, extra: b"", content: name }.encode(&mut bytes).unwrap();
        bytes.truncate(length);
        bytes
    }

    #[test]
    fn two_names_that_are_one_here_do_not_replace_each_other() {
        let space = tempfile::tempdir().unwrap();
        std::fs::create_dir(space.path().join("to")).unwrap();
        let destination = space.path().join("to/").into_os_string().into_encoded_bytes();
        let mut receiver = Receiver::open(Root::Local { destination }, [1; 8], Options::default()).unwrap();
        let mut unpacked = Unpacked::default();
        receiver.stage_entries(&file(b"first"), &mut unpacked).unwrap();
        receiver.directories.volumes.fold_all();
        receiver.stage_entries(&[file(b"Read.me"), file(b"READ.ME")].concat(), &mut unpacked).unwrap();
        receiver.publish().unwrap();
        let [failure] = &unpacked.failures[..] else { panic!("{:?}", unpacked.failures) };
        assert!(failure.text.contains("READ.ME: ") && failure.text.contains("Read.me"), "{}", failure.text);
        assert_eq!(std::fs::read(space.path().join("to/Read.me")).unwrap(), b"Read.me");
        assert!(!space.path().join("to/READ.ME").exists());
    }

    /// A former attempt that was killed may have put it there, and not have flushed its directory.
    #[test]
    fn what_is_there_already_is_flushed_before_the_job_is_done() {
        let space = tempfile::tempdir().unwrap();
        std::fs::write(space.path().join("there"), "there").unwrap();
        let destination = space.path().as_os_str().as_encoded_bytes().to_vec();
        let options = Options { checksum: true, ..Options::default() };
        let mut receiver = Receiver::open(Root::Local { destination }, [1; 8], options).unwrap();
        receiver.directories.volumes.keep_all();
        let mut unpacked = Unpacked::default();
        receiver.stage_entries(&file(b"there"), &mut unpacked).unwrap();
        assert_eq!((unpacked.entries, unpacked.skipped), (0, 1));
        assert!(!receiver.directories.volumes.is_flushed());
        receiver.finish().unwrap();
    }
}
