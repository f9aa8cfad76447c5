//! The sending thread's requests for the signatures of the receiver's baselines.
use std::sync::Arc;

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::wire::{BaselineRef, Signature};
use dwcp_baselines::{OwnSignature, PreparedBaseline, SignatureProgress, SignatureRequest};
use dwcp_compression::id_of_digest;
use dwcp_engine::{FileId, Hash};
use dwcp_fstree::Operation;

use super::Scan;
use super::objects::concurrently;
use crate::shared::TreeReply;

impl Scan {
    pub(super) fn request_signature(&mut self, object: u64, file: FileId, baseline: BaselineRef) {
        if self.signature_requests.len() >= REQUESTS_MAX {
            return self.queued_requests.push_back((object, file, baseline));
        }
        let Some(source) = self.sources.get(&object) else { return self.prepared(object, None) };
        let content = Arc::clone(&source.content);
        let request = if let Some(kept) = self.kept_signature(object, baseline) {
            SignatureRequest::answered(content, baseline, &kept)
        } else {
            let request = SignatureRequest::new(content, baseline);
            self.reply(TreeReply::Unknown { job: self.job, object, seed: request.seed() });
            request
        };
        self.signature_requests.insert(object, (file, request));
        self.unsigned.push(object);
    }

    /// The signature of the receiver's baseline, if an earlier run has kept it.
    pub(super) fn kept_signature(&self, object: u64, baseline: BaselineRef) -> Option<Arc<OwnSignature>> {
        self.sent_signatures.as_ref()?.find(self.sources.get(&object)?.reread.as_ref()?.path(), baseline)
    }

    /// Keeps the signature of an object that has been read with this digest.
    pub(super) fn keep_signature(&mut self, object: u64, digest: &Hash) {
        let (Some(sent), Some(source)) = (&self.sent_signatures, self.sources.get_mut(&object)) else {
            return;
        };
        source.is_read = true;
        if let Some(reread) = &source.reread {
            let version = BaselineRef { content: id_of_digest(digest), length: source.content.size() };
            sent.note(reread.path(), version, source.signature.take());
        }
    }

    /// Stores the signatures once all files have been read, because the process may exit as soon as the job has ended.
    pub(super) fn save_signatures(&self) {
        if let Some(sent) = &self.sent_signatures
            && self.is_scanned
            && self.sources.values().all(|source| source.is_read)
        {
            sent.save();
        }
    }

    /// Cuts the files of the new requests into chunks, while the receiver does the same with its own.
    pub(super) fn read_ahead_of_signatures(&mut self) {
        // A request that has a kept signature frees its slot at once, and no command may follow.
        while !self.unsigned.is_empty() {
            let unsigned = std::mem::take(&mut self.unsigned);
            let requests = self.signature_requests.iter_mut().filter(|(object, _)| unsigned.contains(object));
            let requests = requests.map(|(_, (_, request))| request).collect();
            // After an error, the file is read again when its signature has arrived.
            concurrently(
                Operation::Hash,
                requests,
                |request| request.device(),
                |request| drop(request.read_ahead()),
            );
            for object in unsigned {
                if self.signature_requests.get(&object).is_some_and(|(_, request)| request.is_answered()) {
                    self.end_request(object);
                }
            }
        }
    }

    pub(super) fn on_signature(&mut self, object: u64, part: &[u8]) {
        let Some((_, request)) = self.signature_requests.get_mut(&object) else { return };
        let progress =
            Signature::decode(part).map_or(SignatureProgress::Unavailable, |part| request.add_part(&part));
        if progress != SignatureProgress::Incomplete {
            self.end_request(object);
        }
    }

    /// Matches an object against its signature, unless that has proved unavailable.
    fn end_request(&mut self, object: u64) {
        let Some((file, request)) = self.signature_requests.remove(&object) else { return };
        let own = if self.sent_signatures.is_some() { request.own_signature() } else { None };
        let shared = if request.is_answered() { request.shared().ok().flatten() } else { None };
        // If the versions have nothing in common, the next ones probably have nothing either.
        if shared.is_some()
            && let Some(source) = self.sources.get_mut(&object)
        {
            source.signature = own;
        }
        if self.compared.contains_key(&object) {
            self.use_moved_ranges(object, shared);
        } else {
            self.prepared(object, shared.map(|shared| (file, PreparedBaseline::remote(shared))));
        }
        self.request_next_signatures();
    }

    /// Fills free request slots. A waiting object may no longer need a signature, in which case the next one is tried.
    pub(super) fn request_next_signatures(&mut self) {
        while self.signature_requests.len() < REQUESTS_MAX
            && let Some((object, file, baseline)) = self.queued_requests.pop_front()
        {
            self.prepare(object, file, baseline);
        }
    }
}

/// Maximum number of signature requests in flight, at up to three megabytes each. It covers half of the objects of a
/// pack.
const REQUESTS_MAX: usize = 32;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_objects_of_a_pack_are_asked_about_in_two_round_trips() {
        assert!(2 * REQUESTS_MAX >= dwcp_fstree::Limits::default().objects_per_pack_max);
    }
}
