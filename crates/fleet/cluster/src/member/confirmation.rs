//! Checks on a non-voter's voter. Signatures keep that voter from forging an excerpt, but it could still withhold newer
//! ones or invent the result of a read. If the cluster tolerates a Byzantine voter, the non-voter therefore asks the other
//! voters too. Their answers are signed, so its own voter can only drop them.
use std::future::poll_fn;
use std::task::Poll;
use std::time::Duration;

use dwcp_consensus::ReplicaId;

use super::LocalMember;
use super::forwarding::{REVISION_QUERY, request};
use crate::excerpt::Signers;
use crate::outcome::Outcome;
use crate::pending::CommandResponse;

impl LocalMember {
    /// The number of voters that include an honest one.
    pub(crate) fn confirmations_needed(&self) -> usize {
        Signers::of(&self.anchor.borrow().epoch_config).needed
    }

    /// Sends a request that changes nothing to every voter, and returns the first answer that f + 1 of them give. An
    /// answer counts once this member's excerpt has reached the revision of that voter.
    pub(super) async fn confirm(&self, request: &[u8]) -> CommandResponse {
        loop {
            let voters: Vec<ReplicaId> =
                self.anchor.borrow().epoch_config.members.iter().map(|voter| voter.replica).collect();
            let needed = self.confirmations_needed();
            let ask = |voter: &ReplicaId| Box::pin(self.call_voter(Some(*voter), request));
            let mut calls: Vec<_> = voters.iter().map(ask).collect();
            let mut answers = Vec::new();
            // Writes between the reads can make honest voters differ. The round therefore ends after the answers of all
            // but f voters, because those f may never answer.
            while calls.len() >= needed {
                let Ok(answer) = first_result(&mut calls).await else { continue };
                let confirmations = 1 + answers.iter().filter(|other| agrees(other, &answer)).count();
                if confirmations >= needed {
                    return answer;
                }
                answers.push(answer);
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        }
    }

    /// Whether this member's excerpt reaches the current revision of f + 1 voters within `timeout`.
    pub(super) async fn is_up_to_date(&self, timeout: Duration) -> bool {
        let query = request(REVISION_QUERY, "");
        tokio::time::timeout(timeout, self.confirm(&query)).await.is_ok()
    }
}

/// Each voter submits its own no-op, so the positions of those differ.
fn agrees(one: &CommandResponse, other: &CommandResponse) -> bool {
    let is_done = |response: &CommandResponse| matches!(response, CommandResponse::Outcome(Outcome::Done(_)));
    one == other || is_done(one) && is_done(other)
}

/// Waits for any of `futures`, and removes it.
async fn first_result<F: Future + Unpin>(futures: &mut Vec<F>) -> F::Output {
    poll_fn(|context| {
        for index in 0..futures.len() {
            if let Poll::Ready(result) = std::pin::Pin::new(&mut futures[index]).poll(context) {
                futures.swap_remove(index);
                return Poll::Ready(result);
            }
        }
        Poll::Pending
    })
    .await
}

const RETRY_INTERVAL: Duration = Duration::from_millis(200);
