//! Queues the requests to verify this member's copies in full, and keeps their results until the callers have read them.
//!
//! A verification can take hours, so a caller repeats its request with the same nonce until it gets a result. Only a
//! verification that started after the first such request can answer it. One verification runs at a time.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

/// The requests of all callers.
#[derive(Debug, Default)]
pub struct Verifier {
    /// By the caller's name, and then by the ID of the data set and the nonce.
    requests: BTreeMap<String, BTreeMap<(String, u64), Request>>,
    last_number: u64,
}

/// The answer to a request.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verification {
    /// The verification is queued or running, and has read this many bytes.
    Running(u64),
    /// The whole copy matches its manifest.
    Intact,
    /// The copy has this damage.
    Damaged(String),
    /// The copy was not verified, for this reason.
    Failed(String),
}

#[derive(Debug)]
struct Request {
    /// The position in the order of arrival.
    number: u64,
    /// `None` while it waits for a verification to start.
    answer: Option<Verification>,
    /// When the caller last asked, or the result arrived.
    active_at_ms: u64,
    /// When the verification that answers it started, on the clock that dates damage.
    started_ns: u64,
}

impl Request {
    fn is_finished(&self) -> bool {
        !matches!(self.answer, None | Some(Verification::Running(_)))
    }
}

impl Verifier {
    /// Queues a new request, or answers a repeated one. `now_ms` is monotonic.
    pub fn handle_request(&mut self, caller: &str, set: &str, nonce: u64, now_ms: u64) -> Verification {
        let requests = self.requests.entry(caller.to_owned()).or_default();
        let key = (set.to_owned(), nonce);
        if requests.len() >= REQUESTS_MAX && !requests.contains_key(&key) {
            return Verification::Failed(format!("{caller} has {REQUESTS_MAX} requests, which is the limit"));
        }
        self.last_number += 1;
        let new = Request { number: self.last_number, answer: None, active_at_ms: now_ms, started_ns: 0 };
        let request = requests.entry(key).or_insert(new);
        request.active_at_ms = now_ms;
        request.answer.clone().unwrap_or(Verification::Running(0))
    }

    /// Drops a request, so that its repetition starts a new verification.
    pub fn forget(&mut self, caller: &str, set: &str, nonce: u64) {
        if let Some(requests) = self.requests.get_mut(caller) {
            requests.remove(&(set.to_owned(), nonce));
        }
    }

    /// Drops the results that no caller has asked for recently.
    pub fn handle_tick(&mut self, now_ms: u64) {
        self.requests.retain(|_, requests| {
            requests.retain(|_, request| !request.is_finished() || now_ms < request.active_at_ms + RESULT_MS);
            !requests.is_empty()
        });
    }

    /// The data set to verify next. That verification answers all requests that wait for the data set now.
    /// `now_ns` is on the clock that dates damage.
    pub fn poll_start(&mut self, now_ns: u64) -> Option<String> {
        let waiting = self.requests.values().flatten().filter(|entry| entry.1.answer.is_none());
        let ((set, _), _) = waiting.min_by_key(|entry| entry.1.number)?;
        let set = set.clone();
        for request in self.requests_for(&set).filter(|request| request.answer.is_none()) {
            request.answer = Some(Verification::Running(0));
            request.started_ns = now_ns;
        }
        Some(set)
    }

    /// Notes the progress or the result of the running verification.
    pub fn handle_progress(&mut self, set: &str, progress: &Verification, now_ms: u64) {
        for request in self.requests_for(set) {
            // A request that arrived after the start keeps waiting, because data that was already read may have been
            // lost since.
            if matches!(request.answer, Some(Verification::Running(_))) {
                request.answer = Some(progress.clone());
                request.active_at_ms = now_ms;
            }
        }
    }

    /// Notes damage that was found in any way. It revokes the results that said that the copy was intact.
    pub fn handle_damage(&mut self, set: &str, text: &str, found_ns: u64) {
        for request in self.requests_for(set).filter(|request| request.answer == Some(Verification::Intact)) {
            // A report can arrive late. A verification that started after the damage was found shows its repair.
            if found_ns >= request.started_ns {
                request.answer = Some(Verification::Damaged(text.to_owned()));
            }
        }
    }

    fn requests_for<'a>(&'a mut self, set: &str) -> impl Iterator<Item = &'a mut Request> + use<'a> {
        let range = (set.to_owned(), 0)..=(set.to_owned(), u64::MAX);
        self.requests
            .values_mut()
            .flat_map(move |requests| requests.range_mut(range.clone()))
            .map(|entry| entry.1)
    }
}

/// How long a result is kept after the caller's last request.
const RESULT_MS: u64 = 10 * 60_000;
/// A pool has at most this many copies, and a member that leaves asks about all of them.
const REQUESTS_MAX: usize = 65_536;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_verification_that_started_after_a_request_answers_it() {
        let mut verifier = Verifier::default();
        assert_eq!(verifier.handle_request("a", "x", 1, 0), Verification::Running(0));
        assert_eq!(verifier.poll_start(0).as_deref(), Some("x"));
        verifier.handle_request("b", "x", 1, 1);
        verifier.handle_request("a", "x", 2, 1);
        verifier.handle_progress("x", &Verification::Intact, 2);
        assert_eq!(verifier.handle_request("a", "x", 1, 3), Verification::Intact);
        assert_eq!(verifier.handle_request("a", "x", 2, 3), Verification::Running(0));
        assert_eq!(verifier.poll_start(0).as_deref(), Some("x"));
        verifier.handle_progress("x", &Verification::Intact, 4);
        assert_eq!(verifier.handle_request("b", "x", 1, 5), Verification::Intact);
        assert_eq!(verifier.poll_start(0), None, "both late requests share one verification");
    }

    #[test]
    fn a_result_ends_with_later_damage_or_with_time() {
        let mut verifier = Verifier::default();
        verifier.handle_request("a", "x", 1, 0);
        verifier.poll_start(10);
        verifier.handle_progress("x", &Verification::Intact, 0);
        verifier.handle_damage("x", "e is missing", 9);
        assert_eq!(verifier.handle_request("a", "x", 1, 0), Verification::Intact);
        verifier.handle_damage("x", "f is missing", 10);
        assert_eq!(verifier.handle_request("a", "x", 1, 0), Verification::Damaged("f is missing".into()));
        verifier.handle_tick(RESULT_MS);
        assert_eq!(verifier.handle_request("a", "x", 1, RESULT_MS), Verification::Running(0));
    }
}
