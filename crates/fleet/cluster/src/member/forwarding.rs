//! The commands of non-voters. A non-voter calls its voter, which submits the command as its own.
use std::sync::Arc;
use std::time::Duration;

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{
    ForwardedCommand, ForwardedResponse, ForwardedResult, LongBytes, ReplicatedCommand, ReplicatedValue,
};
use dwcp_consensus::ReplicaId;
use tokio::sync::Semaphore;

use super::calls::Call;
use super::{LocalMember, RESPONSE_TIMEOUT};
use crate::command_id;
use crate::encoding::to_vec;
use crate::error::{CallError, SubmitError};
use crate::kv::Value;
use crate::outcome::Outcome;
use crate::pending::CommandResponse;
use crate::role::NEEDS_VOTER;
use crate::state_machine::needs_approval;
use crate::text::clean;

impl LocalMember {
    /// Has this non-voter's voter submit a command, and waits for an excerpt that includes it.
    pub(super) async fn forward(&self, command: &[u8], read: &str) -> Result<CommandResponse, SubmitError> {
        let request = request(command, read);
        let changes_nothing = matches!(ReplicatedCommand::decode(command), Ok(ReplicatedCommand::Noop(_)));
        let answering = async {
            // A write must be submitted only once. A read or a no-op can be repeated by other voters.
            if changes_nothing && self.confirmations_needed() > 1 {
                return Ok(self.confirm(&request).await);
            }
            self.call_voter(None, &request).await
        };
        let mut is_unknown = self.is_unknown_to_voters.subscribe();
        tokio::select! {
            result = tokio::time::timeout(RESPONSE_TIMEOUT, answering) => {
                result.unwrap_or_else(|_| Err(self.timeout_error()))
            }
            // A member that leaves gets no answer.
            () = async { drop(is_unknown.wait_for(|is_unknown| *is_unknown).await) } => Err(SubmitError::Removed),
        }
    }

    /// Sends a request to `voter`, or else to this member's own voter. Waits for an excerpt of the answer's revision.
    pub(super) async fn call_voter(
        &self,
        voter: Option<ReplicaId>,
        request: &[u8],
    ) -> Result<CommandResponse, SubmitError> {
        let answer = loop {
            if let Some(voter) = voter.or_else(|| self.routes.linked().first().copied()) {
                match self.call(voter, SERVICE, request.to_vec(), RESPONSE_TIMEOUT).await {
                    Ok(answer) => break answer,
                    Err(CallError::TooLarge) => return Err(SubmitError::TooLarge),
                    Err(CallError::Timeout | CallError::Dropped) => return Err(self.timeout_error()),
                    // The voter has not submitted the command, so it can be sent again.
                    Err(
                        CallError::Busy
                        | CallError::NoService
                        | CallError::Unreachable
                        | CallError::UnknownMember,
                    ) => {}
                }
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        };
        let result = ForwardedResult::decode(&answer).map_err(|_| SubmitError::Timeout)?;
        let response = match result.response {
            ForwardedResponse::Done(position) => CommandResponse::Outcome(Outcome::Done(position)),
            ForwardedResponse::Changed(version) => CommandResponse::Outcome(Outcome::Changed(version)),
            ForwardedResponse::Rejected(why) => CommandResponse::RejectedAtVoter(clean(why)),
            ForwardedResponse::Value(ReplicatedValue { version, value, .. }) => {
                CommandResponse::Value(Some(Value { bytes: value.to_vec(), version }))
            }
            ForwardedResponse::Absent(_) => CommandResponse::Value(None),
            ForwardedResponse::Repeated(_) => CommandResponse::Repeated,
            ForwardedResponse::Busy(_) => return Err(SubmitError::Busy),
            ForwardedResponse::Undecided(_) => return Err(self.timeout_error()),
        };
        let mut revision = self.views.revision.clone();
        self.request_revision(result.revision);
        // Revision 0 stands for no excerpt at all.
        let is_included = revision.wait_for(|revision| *revision >= result.revision.max(1)).await.is_ok();
        if is_included { Ok(response) } else { Err(SubmitError::Timeout) }
    }

    /// Submits the commands of non-voters until the member stops.
    pub(super) async fn serve_commands(self: Arc<Self>) {
        let mut calls = self.serve(SERVICE);
        let slots = Arc::new(Semaphore::new(PENDING_MAX));
        while let Some(Call { request, mut reply, .. }) = calls.recv().await {
            let (local, slots) = (Arc::clone(&self), Arc::clone(&slots));
            tokio::spawn(async move {
                let answering = async {
                    let _slot = slots.acquire().await;
                    local.submit_forwarded(&request).await
                };
                tokio::select! {
                    // The caller may have timed out at this moment.
                    answer = answering => drop(reply.send(answer)),
                    () = reply.closed() => {}
                }
            });
        }
    }

    async fn submit_forwarded(&self, request: &[u8]) -> Vec<u8> {
        let result = match check(request) {
            // Every non-voter repeats this query, so it must not cost a decision.
            Ok(ForwardedCommand { command, .. }) if command.0 == REVISION_QUERY => {
                Ok(CommandResponse::Outcome(Outcome::Done(0)))
            }
            Ok(ForwardedCommand { command, read }) => {
                let is_named =
                    matches!(ReplicatedCommand::decode(command.0), Ok(ReplicatedCommand::Identified(_)));
                let name = is_named.then(|| command_id::of_command(command.0));
                self.request(command.0.to_vec(), name, (!read.is_empty()).then(|| clean(read))).await
            }
            Err(why) => Ok(CommandResponse::Outcome(Outcome::Rejected(why))),
        };
        let response = match &result {
            Ok(CommandResponse::Outcome(Outcome::Done(position))) => ForwardedResponse::Done(*position),
            Ok(CommandResponse::Outcome(Outcome::Changed(version))) => ForwardedResponse::Changed(*version),
            Ok(CommandResponse::Outcome(Outcome::Rejected(why))) => {
                ForwardedResponse::Rejected(why.as_bytes())
            }
            Ok(CommandResponse::RejectedAtVoter(why)) => ForwardedResponse::Rejected(why.as_bytes()),
            Ok(CommandResponse::Outcome(Outcome::Admitted(_) | Outcome::NeedsApproval(_))) => {
                ForwardedResponse::Rejected(NEEDS_VOTER.as_bytes())
            }
            Ok(CommandResponse::Value(Some(Value { bytes, version }))) => {
                ForwardedResponse::Value(ReplicatedValue { key: &[], version: *version, value: bytes })
            }
            Ok(CommandResponse::Value(None)) => ForwardedResponse::Absent(0),
            Ok(CommandResponse::Repeated) => ForwardedResponse::Repeated(0),
            Err(SubmitError::Busy | SubmitError::Unwritable(_)) => ForwardedResponse::Busy(0),
            Err(SubmitError::TooLarge) => ForwardedResponse::Rejected(b"the command is too large"),
            Err(SubmitError::Timeout | SubmitError::NoQuorum { .. } | SubmitError::Removed) => {
                ForwardedResponse::Undecided(0)
            }
        };
        to_vec(&ForwardedResult { revision: *self.views.revision.borrow(), response })
    }
}

/// Encodes the request to submit `command`, and then to read the key `read` unless that is empty.
pub(super) fn request(command: &[u8], read: &str) -> Vec<u8> {
    to_vec(&ForwardedCommand { command: LongBytes(command), read: read.as_bytes() })
}

/// Refuses a command that needs approvals, because it would count as the approval of the voter that submits it.
fn check(request: &[u8]) -> Result<ForwardedCommand<'_>, &'static str> {
    let forwarded = ForwardedCommand::decode(request).map_err(|_| "the request is malformed")?;
    if forwarded.command.0 == REVISION_QUERY {
        return Ok(forwarded);
    }
    let command = ReplicatedCommand::decode(forwarded.command.0).map_err(|_| "unknown command")?;
    if needs_approval(&command) { Err(NEEDS_VOTER) } else { Ok(forwarded) }
}

pub(super) const SERVICE: &str = "cluster command";
/// In place of a command, this asks only for the voter's revision.
pub(super) const REVISION_QUERY: &[u8] = &[];
/// Half of the commands that a voter can have pending, so that its own commands still find space.
const PENDING_MAX: usize = 64;
const RETRY_INTERVAL: Duration = Duration::from_millis(50);
