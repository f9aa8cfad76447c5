//! The receiver's part of a [proof of delivery](dwcp_proof). It notes the files of the job, reads them back under their final
//! names, and signs their digests once they are durable. The proof travels in the report.
use std::fs::File;
use std::path::Path;

use dwcp_abi::wire::{Entry, EntryKind, ErrorCode, ReportProof, ReportRecord};
use dwcp_outcome::Cause;
use dwcp_proof::{Archive, Completeness, Digest, LIST_BYTES_MAX, Proof, Sums, Terms, digest_of};
use dwcp_sys::identity::Identity;

use super::context::Context;
use super::sync::itemize::is_file;
use super::tree::{Existing, Lookup};
use super::write::write_entry::EntryOutcome;
use crate::destination::target::IsOnlyEntry;
use crate::error::{EntryError, Failures};
use crate::paths::regular::is_regular;
use crate::source::source_file;
use crate::spill::{Spill, SpillMap, path_key};
use crate::storage::caches::drop_aliased_pages;
use crate::window::{Operation, Window};

/// What a receiver needs to give a proof.
#[derive(Debug)]
pub struct Prover {
    /// This node's identity.
    pub identity: Identity,
    /// The transfer.
    pub terms: Terms,
    /// This node keeps the proof there.
    pub archive: Archive,
    /// The name of the sender.
    pub peer: Vec<u8>,
}

/// The files that a proof may list. By default, nothing is recorded.
#[derive(Debug, Default)]
pub(crate) struct Delivered {
    prover: Option<Prover>,
    /// Each name once, after a byte that is 1 for the job's only entry.
    names: Spill,
    /// The facts about each name, as a set of [`NAMED`], [`HELD`] and [`FAILED`].
    facts: SpillMap<1>,
    sums: Sums,
    /// The size of the holes that have been read.
    hole_bytes: u64,
    /// An entry is missing. That need not be an error: it may have vanished, or have been left out.
    has_gaps: bool,
    /// Why there will be no proof.
    problem: Option<String>,
}

impl Delivered {
    pub(super) fn start(prover: Option<Prover>, state: Option<&Path>) -> Self {
        let mut delivered = Self { prover, ..Self::default() };
        if let Some(state) = state {
            delivered.names.spill_to(state);
            delivered.facts.spill_to(state);
        }
        delivered
    }

    /// Notes an entry that the receiver has handled. A pack may arrive twice, and a file may follow its offer.
    pub(super) fn note_entry(&mut self, entry: &Entry<'_>, sole: IsOnlyEntry, outcome: &EntryOutcome) {
        if !is_file(entry) && entry.header.kind != EntryKind::HardLink {
            return;
        }
        let facts = if outcome.is_kept() { NAMED | HELD } else { NAMED };
        let is_new = self.add(entry.name, facts).is_some_and(|earlier| earlier & NAMED == 0);
        if is_new && self.names.push(&[&[u8::from(sole == IsOnlyEntry::Yes)], entry.name]).is_none() {
            self.problem = Some(STATE_FULL.to_owned());
        }
    }

    /// Notes that an entry has got its final name.
    pub(super) fn note_placed(&mut self, path: &[u8]) {
        self.add(path, HELD);
    }

    pub(super) fn note_failure(&mut self, cause: &Cause) {
        self.has_gaps = true;
        self.add(&cause.path, FAILED);
    }

    /// Returns the earlier facts, or `None` if there will be no proof.
    fn add(&mut self, path: &[u8], facts: u64) -> Option<u64> {
        if self.prover.is_none() || self.problem.is_some() {
            return None;
        }
        let earlier = self.facts_of(path);
        let stored = earlier.filter(|earlier| self.facts.insert(path_key(path), [earlier | facts]));
        self.problem = stored.is_none().then(|| STATE_FULL.to_owned());
        stored
    }

    fn facts_of(&self, path: &[u8]) -> Option<u64> {
        Some(self.facts.get(path_key(path)).ok()?.map_or(0, |[facts]| facts))
    }
}

/// Reads the delivered files. Call this when all of them have their names, and no directory has its final mode.
pub(super) fn read_back(cx: &mut Context, failures: &mut Failures) {
    if cx.ledger.receipts.delivered.prover.is_none() {
        return;
    }
    let mut delivered = std::mem::take(&mut cx.ledger.receipts.delivered);
    failures.causes.iter().for_each(|cause| delivered.note_failure(cause));
    let mut batch = Vec::new();
    let listed = std::mem::take(&mut delivered.names).for_each(|record| {
        batch.push(record.to_vec());
        if batch.len() >= dwcp_sys::limits::descriptors(BATCH_FILES_MAX) {
            read_batch(cx, &mut delivered, &std::mem::take(&mut batch), failures);
        }
    });
    read_batch(cx, &mut delivered, &batch, failures);
    if let Err(error) = listed {
        delivered.problem = Some(format!("the receiver cannot read its list of files: {error}"));
    }
    cx.ledger.receipts.delivered = delivered;
}

fn read_batch(cx: &mut Context, delivered: &mut Delivered, records: &[Vec<u8>], failures: &mut Failures) {
    let mut files = Vec::new();
    for (is_sole, name) in records.iter().filter_map(|record| record.split_first()) {
        let facts = delivered.facts_of(name).unwrap_or(FAILED);
        // A write-only peer must not learn the digest of a file that merely has the name of one of its own.
        if facts & FAILED != 0 || cx.plan.hides_destination && facts & HELD == 0 {
            delivered.has_gaps = true;
            continue;
        }
        let sole = if *is_sole == 1 { IsOnlyEntry::Yes } else { IsOnlyEntry::No };
        match cx.tree.look_up(name, sole) {
            Ok(Ok(Lookup::Found(file))) if is_regular(&file.stat) => {
                let holes =
                    file.stat.st_size.saturating_sub(file.stat.st_blocks.saturating_mul(HOLES_PER_BLOCK));
                delivered.hole_bytes = delivered.hole_bytes.saturating_add(holes.max(0).unsigned_abs());
                files.push(file);
            }
            _ => fail(cx, name, "the receiver has no regular file of this name", failures),
        }
    }
    // A peer could otherwise keep this thread busy for years, with a few bytes on the wire.
    if delivered.hole_bytes > HOLE_BYTES_MAX {
        delivered.problem = Some(format!("the files have more than {} TiB of holes", HOLE_BYTES_MAX >> 40));
    }
    if delivered.problem.is_some() {
        return;
    }
    let paths = Vec::from_iter(files.iter().map(|file| file.path.clone()));
    let results = Window::map_each(Operation::Read, files, |file| &file.parent.window, |file| hash(&file));
    for (path, result) in paths.iter().zip(results) {
        match result {
            Ok((digest, size)) if delivered.sums.push(path, &digest, size) => {}
            Ok(_) => {
                let limit = LIST_BYTES_MAX >> 20;
                delivered.problem =
                    Some(format!("its list would exceed {limit} MiB; send the files in several transfers"));
            }
            Err(error) => fail(cx, path, &format!("the receiver cannot read it back: {error}"), failures),
        }
    }
}

fn hash(file: &Existing) -> std::io::Result<(Digest, u64)> {
    let opened = source_file::open(&*file.parent, file.leaf())?;
    drop_aliased_pages(&opened);
    // A file that has taken the name meanwhile is not this job's, and its size has not been checked.
    if nix::sys::stat::fstat(&opened)?.st_ino != file.stat.st_ino {
        return Err(nix::errno::Errno::ESTALE.into());
    }
    digest_of(File::from(opened))
}

fn fail(cx: &mut Context, name: &[u8], why: &str, failures: &mut Failures) {
    failures.push(
        EntryError::new(ErrorCode::Io, name, &format!("is not in the proof, because {why}")).of(name, None),
    );
    cx.ledger.errors += 1;
}

/// Signs the list, keeps the proof, and adds it to the report. The destination must have been flushed. `errors` is the
/// number of the attempt's errors, which grows if there is no proof.
pub(super) fn conclude(cx: &mut Context, errors: &mut u64, failures: &mut Failures) {
    let Delivered { prover, sums, has_gaps, problem, .. } = std::mem::take(&mut cx.ledger.receipts.delivered);
    let Some(Prover { identity, terms, archive, peer }) = prover else { return };
    let result = if *errors > 0 || has_gaps { Completeness::Partial } else { Completeness::Complete };
    let proof = problem.map_or(Ok(sums), Err).and_then(|sums| {
        let proof = Proof::sign(&identity, &terms, sums, result).ok_or("the receiver's key cannot sign")?;
        let kept = archive.keep_received(&peer, terms.transfer, &proof);
        kept.map_err(|error| format!("the receiver cannot keep it in its state directory: {error}"))?;
        Ok(proof)
    });
    match proof {
        Ok(proof) => {
            for (file, content) in (0..).zip(&proof.files) {
                for bytes in std::iter::once(&[][..]).chain(content.chunks(PART_BYTES)) {
                    cx.ledger.report.push(&ReportRecord::Proof(ReportProof { file, bytes }));
                }
            }
        }
        Err(why) => {
            let text = format!("there is no proof of delivery: {why}");
            failures.push(EntryError::new(ErrorCode::Io, b"destination", &text).of(b"", None));
            cx.ledger.totals.failed += 1;
            *errors += 1;
        }
    }
}

/// The job has a file of this name.
const NAMED: u64 = 1;
/// The name has got the job's file, or had it already.
const HELD: u64 = 2;
const FAILED: u64 = 4;

const STATE_FULL: &str = "the receiver's state directory is full";
/// Each file of a batch holds its directory open.
const BATCH_FILES_MAX: usize = 64;
/// A file system that compresses may store a hundred times as many bytes in a block of 512.
const HOLES_PER_BLOCK: i64 = 100 * 512;
const HOLE_BYTES_MAX: u64 = 1 << 40;
/// A part fits into a record of the report.
const PART_BYTES: usize = 4096;
