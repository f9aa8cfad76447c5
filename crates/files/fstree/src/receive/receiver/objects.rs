//! The calls with which a driver completes the objects that packs have announced.
use std::os::fd::OwnedFd;
use std::sync::Arc;

use dwcp_abi::wire::{Entry, JobSavings};
use dwcp_outcome::Cause;

use super::Receiver;
use crate::error::TreeError;
use crate::receive::reuse::lookup::OtherFiles;
use crate::receive::write::large_files::IncomingFile;
use crate::storage::appender::Appender;
use crate::storage::digest::DigestKind;
use crate::storage::stamp::FileStamp;

impl Receiver {
    /// Puts an object in place after all of its bytes were written and verified.
    ///
    /// # Errors
    /// [`TreeError::Entry`] or [`TreeError::Destination`]. The object is closed and may be announced again. Its file is
    /// removed, unless the cause is a lack of space; then it stays for the next attempt.
    pub fn commit(&mut self, object: u64) -> Result<(), TreeError> {
        self.writer.commit(&mut self.cx, object)
    }

    /// Closes an object without removing its partial file. Announcing the object again reopens it.
    pub fn close(&mut self, object: u64) {
        self.writer.close(&self.cx, object)
    }

    /// The path of an object that is open.
    pub fn path(&self, object: u64) -> Option<&[u8]> {
        self.writer.path(object)
    }

    /// Whether the sender has offered a sparse digest for an open object.
    pub fn offers_sparse_digest(&self, object: u64) -> bool {
        self.writer.offers_sparse_digest(object)
    }

    /// Describes an open object for the baseline search, if the job uses baselines.
    pub fn incoming_file(&self, object: u64) -> Option<IncomingFile<'_>> {
        self.writer.incoming_file(&self.cx, object)
    }

    /// The extension records of an open object's entry, if the job uses baselines.
    pub fn records(&self, object: u64) -> Option<&[u8]> {
        let in_place = self.writer.in_place.0.get(&object).map(|open| &open.extra[..]);
        in_place.or_else(|| Some(self.incoming_file(object)?.extra))
    }

    /// Removes the partial file of an object that has failed, and returns its path if it had one. The job then deletes
    /// nothing, even if the object was never opened.
    pub fn discard(&mut self, object: u64) -> Option<Vec<u8>> {
        self.writer.discard(&mut self.cx, object)
    }

    /// Lets the entries that follow a discarded object get their names without it, as in rsync.
    pub fn pass_over(&mut self, path: &[u8]) {
        self.writer.placer.waiting.settle(path, None);
        self.writer.take_turns(&mut self.cx);
    }

    /// As [`Receiver::discard`], for an object that was removed at the source. That is not a failure, so deletion stays
    /// allowed.
    pub fn leave_out(&mut self, object: u64) -> Option<Vec<u8>> {
        self.writer.leave_out(&mut self.cx, object)
    }

    /// Whether an open object is sent with holes.
    #[must_use]
    pub fn has_holes(&self, object: u64) -> bool {
        self.writer.has_holes(object)
    }

    /// Makes complete objects durable at the same time, so that their [`Receiver::commit`] only has to rename them.
    /// The commit reports any error.
    pub fn flush_objects(&mut self, objects: &[u64]) {
        self.writer.flush_objects(&self.cx, objects)
    }

    /// Renames flushed objects at the same time. Each must then be passed to [`Receiver::commit`], which handles any
    /// that could not be renamed.
    pub fn place_objects(&mut self, objects: &[u64]) {
        self.writer.place_objects(&self.cx, objects)
    }

    /// Takes the candidates for the baseline of an object that has just been opened.
    pub fn take_other_files(&mut self, object: u64) -> Option<OtherFiles> {
        self.writer.take_other_files(object)
    }

    /// Opens the best candidate for an entry, for a caller that verifies the content itself. `is_taken` says whether
    /// another version has the entry's name.
    pub fn open_other_file(&mut self, entry: &Entry<'_>, is_taken: bool) -> Option<OwnedFd> {
        self.writer.open_other_file(&self.cx, entry, is_taken)
    }

    /// Records that a file of [`Receiver::open_other_file`] was useful, which extends the search.
    pub const fn confirm_other_file(&mut self) {
        self.writer.confirm_other_file()
    }

    /// Counts the bytes that an object has taken from its baseline.
    pub fn count_savings(&mut self, savings: JobSavings) {
        self.writer.count_savings(&mut self.cx, savings)
    }

    /// Whether [`Receiver::begin_move`] is likely to succeed if the first of an object's other files is equal to it.
    #[must_use]
    pub fn may_move(&self, object: u64) -> bool {
        self.writer.may_move(object)
    }

    /// Links the first other file of an object, which has been found to have the object's digest. Returns false if the object
    /// must be written and committed after all. Otherwise [`Receiver::commit_move`] must follow.
    pub fn begin_move(&mut self, object: u64, digest_kind: DigestKind, digest: [u8; 32]) -> bool {
        self.writer.begin_move(&mut self.cx, object, digest_kind, digest)
    }

    /// Completes such an object, and removes its partial file, which the caller must have closed.
    pub fn commit_move(&mut self, object: u64) {
        self.writer.commit_move(&mut self.cx, object)
    }

    /// Remembers an object that has just been committed.
    pub fn note_original(&mut self, object: u64, path: &[u8], file: &OwnedFd) {
        self.writer.note_original(&self.cx, object, path, file)
    }

    /// Opens such an object if it is unmodified, and returns it with its stamp.
    pub fn open_original(&mut self, object: u64) -> Option<(OwnedFd, FileStamp)> {
        self.writer.open_original(&mut self.cx, object)
    }

    /// Prepares the commit of an open object whose source has changed. Returns false if the job does not allow that.
    ///
    /// # Errors
    /// [`TreeError::Entry`] if the job allows it only for new files, and the object would replace one.
    pub fn accept_changed(&mut self, object: u64) -> Result<bool, TreeError> {
        self.writer.accept_changed(&mut self.cx, object)
    }

    /// Keeps an open object whose source is read again. The next object with its path continues in its file.
    pub fn supersede(&mut self, object: u64) {
        self.writer.supersede(object)
    }

    /// Whether an open object is the successor of a superseded one.
    #[must_use]
    pub fn is_reread(&self, object: u64) -> bool {
        self.writer.is_reread(object)
    }

    /// The reason why a write to an object has failed, if it would have changed the content that `--append` keeps.
    #[must_use]
    pub fn prefix_failure(&self, object: u64) -> Option<Cause> {
        self.writer.prefix_failure(object)
    }

    /// Reports a failure. [`Receiver::finish`] reports its own failures.
    pub fn report_failure(&mut self, cause: &Cause) {
        self.cx.ledger.report_failure(cause)
    }

    /// Counts bytes of a transferred file that came from data that the receiver had.
    pub fn report_matched(&mut self, bytes: u64) {
        self.cx.ledger.report_matched(bytes)
    }

    /// Reports that an object was committed.
    pub fn report_completed(&mut self, path: &[u8]) {
        self.cx.ledger.report_completed(path)
    }

    /// The length of the old content that an object overwrites, and with which its pages are compared.
    #[must_use]
    pub fn overwritten_bytes(&self, object: u64) -> u64 {
        self.writer.overwritten_bytes(object)
    }

    /// Whether an object is compared with its old content only at equal offsets. Data does not move in a volume, in a
    /// sparse image, in a file that is appended to, or between two reads of a file, and a search for it is not worthwhile
    /// on a fast path.
    #[must_use]
    pub fn compares_only_in_place(&self, object: u64) -> bool {
        self.writer.compares_only_in_place(&self.cx, object)
    }

    /// The appender of an open object, if it has one. All writes to the object must then go through it.
    #[must_use]
    pub fn appender(&self, object: u64) -> Option<Arc<Appender>> {
        self.writer.appender(object)
    }

    /// Writes what the appender of an object has held back. Call this before a complete object is read back.
    ///
    /// # Errors
    /// [`TreeError::Entry`] if the write fails.
    pub fn complete_append(&self, object: u64) -> Result<(), TreeError> {
        self.writer.complete_append(object)
    }
}
