//! This member's pending commands: those being ordered, and those that were ordered but still lack approvals. The
//! driver keeps them across restarts of the replica.
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dwcp_consensus::{CLIENT_WINDOW, MILLISECOND, RejectReason, Time, TransactionId};
use tokio::sync::oneshot;

use crate::error::SubmitError;
use crate::kv::Value;
use crate::outcome::Outcome;
use crate::state_machine::State;

/// The result of a command.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum CommandResponse {
    /// The command was ordered, with this outcome.
    Outcome(Outcome),
    /// The value after all earlier commands were applied.
    Value(Option<Value>),
    /// The command was already applied, and its outcome is no longer known.
    Repeated,
    /// The command of a non-voter was rejected, for this reason.
    RejectedAtVoter(String),
}

impl CommandResponse {
    pub(crate) fn is_rejection(&self) -> bool {
        matches!(self, Self::Outcome(Outcome::Rejected(_)) | Self::RejectedAtVoter(_))
    }
}

/// A command and the channel for its result.
#[derive(Debug)]
pub(crate) struct Submission {
    pub(crate) command: Vec<u8>,
    /// The ID of a named command, which is applied only once.
    pub(crate) name: Option<TransactionId>,
    /// A key to read after the command is applied.
    pub(crate) then: Option<String>,
    pub(crate) reply: Reply,
}

/// The channel for a command's result.
pub(crate) type Reply = oneshot::Sender<Result<CommandResponse, SubmitError>>;

/// All pending commands.
#[derive(Debug, Default)]
pub(crate) struct PendingCommands {
    /// The client ID of this process.
    client: u64,
    used: u64,
    waiting: BTreeMap<TransactionId, Waiting>,
    wanted: Vec<AwaitingApproval>,
}

#[derive(Debug)]
struct Waiting {
    command: Vec<u8>,
    replies: Vec<(Option<String>, Reply)>,
    since: Instant,
    resubmit_at: Time,
}

/// A command that is waiting for approvals.
#[derive(Debug)]
struct AwaitingApproval {
    command: Vec<u8>,
    replies: Vec<(Option<String>, Reply)>,
    since: Instant,
    outcome: Outcome,
}

impl PendingCommands {
    pub(crate) fn new(client: u64) -> Self {
        Self { client, ..Self::default() }
    }

    pub(crate) fn len(&self) -> usize {
        self.waiting.len()
    }

    pub(crate) fn is_waiting(&self, name: &TransactionId) -> bool {
        self.waiting.contains_key(name)
    }

    /// When a pending command was first submitted.
    pub(crate) fn since(&self, name: &TransactionId) -> Option<Instant> {
        self.waiting.get(name).map(|waiting| waiting.since)
    }

    /// Registers a submission. Returns its ID if it is new and must be ordered. Responds with `Busy` if too many
    /// commands are pending.
    pub(crate) fn add(&mut self, submission: Submission, now: Time) -> Option<TransactionId> {
        let Submission { command, name, then, reply } = submission;
        let has_capacity = self.waiting.len() < WAITING_MAX;
        let Some(name) = has_capacity.then(|| name.or_else(|| self.next())).flatten() else {
            drop(reply.send(Err(SubmitError::Busy)));
            return None;
        };
        let waiting = self.waiting.entry(name).or_insert_with(|| Waiting {
            command,
            replies: Vec::new(),
            since: Instant::now(),
            resubmit_at: now + RESUBMIT_INTERVAL,
        });
        waiting.replies.push((then, reply));
        (waiting.replies.len() == 1).then_some(name)
    }

    /// Returns the next ID, or `None` if using it would push the oldest pending command out of the deduplication
    /// window. A command outside that window is treated as already applied.
    fn next(&mut self) -> Option<TransactionId> {
        let name = |sequence| TransactionId { client: self.client, sequence };
        let oldest = self.waiting.range(name(0)..=name(u64::MAX)).next();
        let next = self.used + 1;
        if oldest.is_some_and(|(oldest, _)| next >= oldest.sequence + CLIENT_WINDOW) {
            return None;
        }
        self.used = next;
        Some(name(next))
    }

    /// The command with this ID.
    pub(crate) fn command(&self, name: &TransactionId) -> &[u8] {
        self.waiting.get(name).map_or(&[], |waiting| &waiting.command)
    }

    /// Returns the IDs of overdue commands, to be resubmitted. Also drops commands without a waiter, and responds to
    /// commands that have waited too long for approvals.
    pub(crate) fn take_overdue(&mut self, now: Time) -> Vec<TransactionId> {
        self.waiting.retain(|_, waiting| {
            waiting.replies.retain(|(_, reply)| !reply.is_closed());
            !waiting.replies.is_empty()
        });
        for wanted in self.wanted.extract_if(.., |wanted| wanted.since.elapsed() > APPROVAL_TIMEOUT) {
            wanted.replies.into_iter().for_each(|(_, reply)| {
                drop(reply.send(Ok(CommandResponse::Outcome(wanted.outcome.clone()))));
            });
        }
        let late = self.waiting.iter_mut().filter(|(_, waiting)| waiting.resubmit_at <= now);
        late.map(|(name, waiting)| {
            waiting.resubmit_at = now + RESUBMIT_INTERVAL;
            *name
        })
        .collect()
    }

    /// Handles an applied command from any member. Returns its latency if it was pending here.
    pub(crate) fn handle_applied(
        &mut self,
        name: &TransactionId,
        command: &[u8],
        outcome: &Outcome,
        state: &State,
    ) -> Option<Duration> {
        let waiting = self.waiting.remove(name);
        let took = waiting.as_ref().map(|waiting| waiting.since.elapsed());
        let mut replies = waiting.map(|waiting| waiting.replies).unwrap_or_default();
        if let Outcome::NeedsApproval(_) = outcome {
            if !replies.is_empty() {
                let (command, since, outcome) = (command.to_vec(), Instant::now(), outcome.clone());
                self.wanted.push(AwaitingApproval { command, replies, since, outcome });
            }
            return took;
        }
        // Other members approved the same command, so it has taken effect.
        for wanted in self.wanted.extract_if(.., |wanted| wanted.command == command) {
            replies.extend(wanted.replies);
        }
        for (then, reply) in replies {
            let response = match then {
                None => CommandResponse::Outcome(outcome.clone()),
                Some(key) => CommandResponse::Value(state.values.get(&key).cloned()),
            };
            // The requester may have gone away.
            drop(reply.send(Ok(response)));
        }
        took
    }

    pub(crate) fn handle_refused(&mut self, name: &TransactionId, refusal: RejectReason) {
        let response = || match refusal {
            RejectReason::Repeated => Ok(CommandResponse::Repeated),
            RejectReason::TooLarge => Err(SubmitError::TooLarge),
            RejectReason::Busy => Err(SubmitError::Busy),
        };
        if refusal == RejectReason::Busy {
            // The command stays pending. It was not sent, so it is submitted again sooner than a lost one.
            if let Some(waiting) = self.waiting.get_mut(name) {
                waiting.resubmit_at = waiting.resubmit_at.saturating_sub(RESUBMIT_INTERVAL - BUSY_INTERVAL);
            }
        } else if let Some(waiting) = self.waiting.remove(name) {
            waiting.replies.into_iter().for_each(|(_, reply)| drop(reply.send(response())));
        }
    }
}

/// The most commands that may be pending.
const WAITING_MAX: usize = 128;
const RESUBMIT_INTERVAL: Time = 2000 * MILLISECOND;
const BUSY_INTERVAL: Time = 200 * MILLISECOND;
/// How long a proposal waits for automatic approvals. After that, the requester is told how many are missing.
const APPROVAL_TIMEOUT: Duration = Duration::from_secs(3);

#[cfg(test)]
mod tests {
    use super::*;

    fn submission(
        name: Option<TransactionId>,
    ) -> (Submission, oneshot::Receiver<Result<CommandResponse, SubmitError>>) {
        let (reply, response) = oneshot::channel();
        (Submission { command: vec![0, 0], name, then: None, reply }, response)
    }

    #[test]
    fn pending_command_stays_in_the_deduplication_window() {
        let mut sessions = PendingCommands::new(7);
        let (first, _waits) = submission(None);
        let first = sessions.add(first, 0).unwrap();
        for sequence in first.sequence + 1..first.sequence + CLIENT_WINDOW {
            let (next, response) = submission(None);
            assert_eq!(sessions.add(next, 0).map(|name| name.sequence), Some(sequence));
            drop(response);
            sessions.take_overdue(0);
        }
        let (last, mut response) = submission(None);
        assert_eq!(sessions.add(last, 0), None);
        assert!(matches!(response.try_recv(), Ok(Err(SubmitError::Busy))));
        sessions.handle_refused(&first, RejectReason::TooLarge);
        assert!(sessions.add(submission(None).0, 0).is_some());
    }

    #[test]
    fn duplicates_of_a_named_command_share_its_result() {
        let mut sessions = PendingCommands::new(7);
        let name = TransactionId { client: 9, sequence: 1 };
        let [(first, mut one), (second, mut other)] = [0, 1].map(|_| submission(Some(name)));
        assert_eq!([first, second].map(|submission| sessions.add(submission, 0)), [Some(name), None]);
        sessions.handle_refused(&name, RejectReason::Busy);
        assert!(one.try_recv().is_err(), "it is submitted again");
        sessions.handle_refused(&name, RejectReason::Repeated);
        for response in [&mut one, &mut other] {
            assert!(matches!(response.try_recv(), Ok(Ok(CommandResponse::Repeated))));
        }
    }
}
