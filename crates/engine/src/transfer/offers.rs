//! Offers of files that the receiver may already have. A pack lists them under an offer number (`question`). The
//! receiver replies with one bit per file that it needs, and the scanner sends those. The engine keeps the counts and
//! retransmits lost requests and replies.
use alloc::vec::Vec;

use dwcp_abi::wire::{Code, FrameKind, OfferReply};

use super::Engine;
use super::receiver::FRAGMENTS_MAX;
use crate::io::{Files, JobKey, Offers, Output};

/// Number of replies to remember. It exceeds the number of a scanner's open offers.
const ANSWERS_MAX: usize = 64;

impl Engine {
    /// Records the next pack's offers and the results of earlier ones.
    pub(super) fn offers(&mut self, job: JobKey, offers: Offers) {
        let Some(send) = self.sends.get_mut(&job) else { return };
        let Offers { question, offered, wanted, held, pack_bytes } = offers;
        let counts = &mut send.counts;
        // Files that the receiver needs are counted again with their pack.
        counts.entries_total = counts.entries_total.saturating_sub(wanted.files);
        counts.bytes_total = (counts.bytes_total + offered.bytes).saturating_sub(wanted.bytes);
        counts.entries_done += held.files;
        counts.bytes_done += held.bytes;
        counts.bytes_resumed += held.bytes;
        send.only_offered = offered.files;
        send.pack_bytes = pack_bytes;
        if question > 0 {
            send.questions.insert(question);
        }
    }

    /// Handles a `OfferReply` frame: the receiver's reply, or the sender's repeated request.
    pub(super) fn handle_wanted(&mut self, job: JobKey, wanted: &OfferReply<'_>) {
        let question = wanted.question;
        if let Some(send) = self.sends.get_mut(&job) {
            send.last_seen = self.now;
            if send.questions.remove(&question) {
                let missing = wanted.missing.to_vec();
                self.outputs.push_back(Output::OnOfferReply { job, question, missing });
            }
        } else if let Some(receive) = self.receives.get_mut(&job) {
            receive.last_seen = self.now;
            self.send_offer_reply(job, question);
        }
    }

    /// Repeats the requests for all unanswered offers.
    pub(super) fn resend_offer_queries(&mut self, job: JobKey) {
        let Some(send) = self.sends.get(&job) else { return };
        let (attempt, questions) = (send.attempt, send.questions.iter().copied().collect::<Vec<u64>>());
        for question in questions {
            self.send_frame((job, attempt), FrameKind::Wanted, &OfferReply { question, missing: &[] });
        }
    }

    /// The destination tree has checked a pack's offers.
    pub(super) fn wanted(&mut self, job: JobKey, question: u64, missing: Vec<u8>, held: Files) {
        let Some(receive) = self.receives.get_mut(&job) else { return };
        if receive.answered.insert(question, question.saturating_add(1)) > 0 {
            let counts = &mut receive.counts;
            counts.entries_total = counts.entries_total.saturating_add(held.files);
            counts.bytes_total = counts.bytes_total.saturating_add(held.bytes);
            counts.bytes_done = counts.bytes_done.saturating_add(held.bytes);
            counts.bytes_resumed = counts.bytes_resumed.saturating_add(held.bytes);
        }
        if receive.answered.fragments() > FRAGMENTS_MAX {
            return self.abort_receive(
                job,
                Code::Protocol,
                "the offer numbers of this job have too many gaps",
            );
        }
        // A duplicate pack is answered twice, and the later reply is equally valid.
        receive.answers.retain(|(answered, _)| *answered != question);
        if receive.answers.len() == ANSWERS_MAX {
            receive.answers.pop_front();
        }
        receive.answers.push_back((question, missing));
        self.send_offer_reply(job, question);
    }

    fn send_offer_reply(&mut self, job: JobKey, question: u64) {
        let Some(receive) = self.receives.get(&job) else { return };
        let answer = receive.answers.iter().find(|(answered, _)| *answered == question);
        // The pack has not arrived yet, and will be answered when it does.
        let Some((_, missing)) = answer.cloned() else { return };
        let attempt = receive.attempt;
        self.send_frame((job, attempt), FrameKind::Wanted, &OfferReply { question, missing: &missing });
    }
}
