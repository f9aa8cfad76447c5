//! The sending thread's requests for the signatures of the receiver's baselines.
use std::sync::Arc;

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::wire::{BaselineRef, Signature};
use dwcp_baselines::{PreparedBaseline, SignatureProgress, SignatureRequest};
use dwcp_engine::FileId;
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
        let request = SignatureRequest::new(Arc::clone(&source.content), baseline);
        self.reply(TreeReply::Unknown { job: self.job, object, seed: request.seed() });
        self.signature_requests.insert(object, (file, request));
        self.unsigned.push(object);
    }

    /// Cuts the files of the new requests into chunks, while the receiver does the same with its own.
    pub(super) fn read_ahead_of_signatures(&mut self) {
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
    }

    pub(super) fn on_signature(&mut self, object: u64, part: &[u8]) {
        let Some((_, request)) = self.signature_requests.get_mut(&object) else { return };
        let progress =
            Signature::decode(part).map_or(SignatureProgress::Unavailable, |part| request.add_part(&part));
        if progress == SignatureProgress::Incomplete {
            return;
        }
        let Some((file, request)) = self.signature_requests.remove(&object) else { return };
        let shared =
            if progress == SignatureProgress::Complete { request.shared().ok().flatten() } else { None };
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
