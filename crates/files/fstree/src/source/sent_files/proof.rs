//! The sender's part of a [proof of delivery](dwcp_proof). The receiver is not trusted, so the sender reads its sources
//! again, and accepts only a proof that lists their digests.
use std::collections::HashMap;
use std::fs::File;

use dwcp_abi::codec::{Encoded as _, Reader};
use dwcp_abi::wire::ReportRecord;
use dwcp_proof::{Completeness, Digest, Proof, Terms, Verified, digest_of};
use dwcp_sys::identity::Fingerprint;

use super::sent_file::SentFile;
use super::{STATE_FULL, SentFiles, lock};
use crate::paths::temp_name::Escaped;
use crate::source::source_file;
use crate::window::{Operation, Window};

/// The sent files of a job that has asked for a proof. Unlike [`SentFiles`], it cannot remove them.
#[derive(Debug)]
pub struct ProvableFiles(pub(in crate::source) SentFiles);

impl ProvableFiles {
    /// Returns the proof in the receiver's report, or `None` if the report has failures that explain its absence.
    ///
    /// # Errors
    /// Why the proof is missing or wrong.
    pub fn accept(
        &self,
        report: &[u8],
        receiver: Fingerprint,
        terms: &Terms,
    ) -> Result<Option<Proof>, String> {
        let Some(proof) = extract(report)? else { return Ok(None) };
        let Verified { statement, files, .. } =
            proof.verify(receiver).map_err(|invalid| invalid.to_string())?;
        if !statement.is_about(terms) {
            return Err("its statement is about another transfer".to_owned());
        }
        self.compare(files, statement.result).map(|()| Some(proof))
    }

    fn compare(&self, files: Vec<(Vec<u8>, Digest)>, result: Completeness) -> Result<(), String> {
        if lock(&self.0.records).dropped > 0 {
            return Err(STATE_FULL.to_owned());
        }
        let count = files.len();
        let mut listed = HashMap::<_, _>::from_iter(files);
        if listed.len() < count {
            return Err("it lists a file twice".to_owned());
        }
        let (mut sent, mut finding) = (0, Ok(()));
        self.0.for_each_batch(|files| sent += files.len())?;
        self.0.for_each_batch(|mut files| {
            files.retain(|file| file.is_regular);
            // The only entry of a job may get the name of the destination.
            if let ([file], 1, 1) = (&files[..], sent, count) {
                listed = listed.drain().map(|(_, digest)| (file.path.to_vec(), digest)).collect();
            }
            if finding.is_ok() {
                finding = self.compare_batch(&files, &mut listed, result);
            }
        })?;
        finding?;
        listed.keys().next().map_or(Ok(()), |path| {
            Err(format!("it lists {}, which was not sent as a regular file", Escaped(path)))
        })
    }

    /// Compares these files, and takes them out of `listed`.
    fn compare_batch(
        &self,
        files: &[&SentFile<'_>],
        listed: &mut HashMap<Vec<u8>, Digest>,
        result: Completeness,
    ) -> Result<(), String> {
        let Some(first) = files.first() else { return Ok(()) };
        let claims = Vec::from_iter(files.iter().map(|file| (*file, listed.remove(file.path))));
        let findings = Window::of(first.device()).map(Operation::Read, claims, |(file, claim)| {
            let why = match claim.map(|claim| self.digest(file).map(|digest| digest == claim)) {
                Some(Ok(true)) => return Ok(()),
                None if result == Completeness::Partial => return Ok(()),
                None => "is missing from it".to_owned(),
                Some(Ok(false)) => DIFFERS.to_owned(),
                Some(Err(error)) => format!("cannot be read again for the comparison: {error}"),
            };
            Err(format!("{} {why}", Escaped(file.path)))
        });
        findings.into_iter().collect()
    }

    fn digest(&self, file: &SentFile<'_>) -> std::io::Result<Digest> {
        let (parent, leaf) = file.locate(&self.0.sources)?;
        Ok(digest_of(File::from(source_file::open(parent, &leaf)?))?.0)
    }
}

/// Collects the last proof of a report.
fn extract(report: &[u8]) -> Result<Option<Proof>, String> {
    let (mut reader, mut proof, mut has_errors) = (Reader::new(report), None, false);
    while let Ok(record) = ReportRecord::read(&mut reader) {
        if let ReportRecord::Proof(part) = record {
            let files = &mut proof.get_or_insert_with(Proof::default).files;
            let content = files.get_mut(usize::from(part.file)).ok_or("it has an unknown file")?;
            if part.bytes.is_empty() {
                content.clear();
            }
            content.extend_from_slice(part.bytes);
        } else if let ReportRecord::Summary(summary) = record {
            if summary.is_truncated {
                return Err(
                    "the receiver's report is incomplete; send the files in several transfers".to_owned()
                );
            }
            has_errors = summary.errors > 0;
        }
    }
    if proof.is_none() && !has_errors { Err("the receiver has sent none".to_owned()) } else { Ok(proof) }
}

const DIFFERS: &str = "has other content at the receiver; if it has changed since it was sent, or was skipped because of its \
    size and time, send it again with --checksum";
