//! Changes this member's cluster address.
//!
//! A voter receives only on connections that the others dial, so it cannot learn the result of any command while they
//! dial its old address. It therefore first tells them the new one over its own connections.
use std::sync::Arc;
use std::time::Duration;

use dwcp_abi::wire::{ClusterAction, ClusterFrameKind};
use dwcp_sys::identity::Fingerprint;

use super::LocalMember;
use super::actions::CHANGE_TIMEOUT;
use super::calls::Call;
use crate::encoding::to_vec;
use crate::error::{CallError, WriteError};
use crate::role::is_voter;
use crate::text::{clean, printable};

/// Why no voter has reached this node at an address.
#[derive(Debug, thiserror::Error)]
pub(super) enum AddressCheckError {
    #[error("no other voter is connected")]
    NoVoter,
    #[error(transparent)]
    Unanswered(#[from] CallError),
    /// The voter's dial has failed with this message.
    #[error("{0}")]
    DialFailed(String),
}

impl LocalMember {
    /// Makes `address` this member's cluster address, if a voter reaches it there.
    pub async fn publish_address(&self, address: &str) -> Result<(), WriteError> {
        if self.address().is_none_or(|recorded| recorded == address) {
            return Ok(());
        }
        if printable(address.as_bytes()).is_none() {
            return Err(WriteError::Rejected("an address is at most 128 printable bytes".into()));
        }
        for voter in self.connections.reached() {
            self.connections.send(voter, ClusterFrameKind::Address, address.as_bytes().to_vec().into());
        }
        self.await_quorum(tokio::time::Instant::now() + ADDRESS_TIMEOUT).await?;
        self.ensure_restricted()?;
        let has_other_voters = self.roster().members.iter().any(|it| it.is_voter() && it.replica != self.me);
        if has_other_voters {
            let unreachable = |error| format!("the voters cannot reach this node at {address}: {error}");
            self.check_address(address)
                .await
                .map_err(|error| WriteError::Rejected(unreachable(error).into()))?;
        }
        self.act(None, to_vec(&ClusterAction::SetAddress(address.as_bytes())), CHANGE_TIMEOUT).await.map(drop)
    }

    /// Asks another voter to dial this node's cluster port at `address`.
    pub(super) async fn check_address(&self, address: &str) -> Result<(), AddressCheckError> {
        let voter = self.neighbours().into_iter().find(|neighbour| is_voter(*neighbour));
        let voter = voter.ok_or(AddressCheckError::NoVoter)?;
        let answer = self.call(voter, SERVICE, address.into(), CHANGE_TIMEOUT).await?;
        if answer.is_empty() { Ok(()) } else { Err(AddressCheckError::DialFailed(clean(&answer))) }
    }

    /// Dials the members that ask for it, until this member stops. An empty answer means success.
    pub(super) async fn serve_address_checks(self: Arc<Self>) {
        let mut calls = self.serve(SERVICE);
        while let Some(Call { from, request, reply }) = calls.recv().await {
            let Some(fingerprint) = self.roster().by_replica(from).map(|it| it.fingerprint) else { continue };
            let connections = Arc::clone(&self.connections);
            tokio::spawn(async move {
                let dialled = connections.try_reach(Fingerprint(fingerprint), &clean(&request)).await;
                // The caller may have timed out.
                drop(
                    reply.send(dialled.err().map(|error| error.to_string()).unwrap_or_default().into_bytes()),
                );
            });
        }
    }
}

const SERVICE: &str = "cluster address";
/// Short, so that a voter that has just connected soon gets the address too.
const ADDRESS_TIMEOUT: Duration = Duration::from_secs(3);
