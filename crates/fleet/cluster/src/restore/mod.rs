//! Restores a cluster whose only voter has lost its state or has returned to an older one. The [`collector`] takes the
//! voter's port and reads the excerpts and [`supplements`] of the non-voters, the [`survey`] selects one of each, and
//! [`rebuild`] starts a new epoch from them. A restore that is refused changes nothing.
mod collector;
mod rebuild;
mod supplements;
mod survey;

use std::net::SocketAddr;
use std::time::Duration;

use dwcp_sys::identity::Identity;

use crate::Cluster;
use crate::error::ClusterError;
use crate::escrow::ReplicaKeys;
use crate::store::Store;
use survey::{StateCopy, Survey};

/// The operator's choices for a restore.
#[derive(Clone)]
pub struct RestoreOptions<'a> {
    /// The content of the owner key's file. Without it, the key is read from the state directory.
    pub owner_key: Option<&'a str>,
    /// The longest wait for members.
    pub wait: Duration,
    /// The member whose records are restored, even if others may have newer ones.
    pub from: Option<&'a str>,
}

/// Omits the owner key.
impl std::fmt::Debug for RestoreOptions<'_> {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("RestoreOptions").field("from", &self.from).finish_non_exhaustive()
    }
}

/// The result of a restore. Members are given by name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Restored {
    /// The member whose records were restored.
    pub source: String,
    /// The other members that have answered.
    pub answered: Vec<String>,
    /// The members that have not.
    pub absent: Vec<String>,
    /// The IDs that name different orders on different members.
    pub reused_orders: Vec<u64>,
}

impl Cluster {
    /// Restores the cluster of which this node was the only voter. The non-voters must reach it at its recorded address.
    pub async fn restore(
        &self,
        listen: SocketAddr,
        options: &RestoreOptions<'_>,
    ) -> Result<Restored, ClusterError> {
        let _one_at_a_time = self.begin_change().await;
        let node = Identity::load_or_create(&self.directory)?;
        let survey = self.begin_survey(node.fingerprint().0, options).await?;
        if let Some(local) = self.running() {
            // Without an error, the time without a running member would look like the end of the membership.
            self.set_start_error(Some("it is being restored".into()));
            self.stop();
            local.until_stopped().await;
        }
        let result = match collector::collect(listen, node, survey, options.wait).await {
            Ok(survey) => self.replace_state(&survey, options),
            Err(error) => Err(error),
        };
        let started = self.start_if_member(listen).await;
        self.set_start_error(started.as_ref().err().map(ToString::to_string));
        result.and_then(|restored| started.map(|()| restored))
    }

    /// Starts the survey with this node's own state, if it has one.
    async fn begin_survey(
        &self,
        fingerprint: [u8; 32],
        options: &RestoreOptions<'_>,
    ) -> Result<Survey, ClusterError> {
        let mut survey = Survey::new(fingerprint, options.from);
        let Some((_, identity)) = Store::open(&self.file())? else { return Ok(survey) };
        let local = self.member()?;
        if !local.is_only_voter() {
            return Err(ClusterError::Impossible(survey::OTHER_VOTERS.into()));
        }
        let (state, anchor, history) = local.export().await.ok_or_else(|| {
            self.start_failed(local.view().error.unwrap_or_else(|| "it is still starting".into()))
        })?;
        survey.add_own(StateCopy::new(ReplicaKeys::of(&identity), fingerprint, state, anchor), history);
        Ok(survey)
    }

    fn replace_state(&self, survey: &Survey, options: &RestoreOptions<'_>) -> Result<Restored, ClusterError> {
        let (chosen, restored) =
            survey.choose().map_err(|why| ClusterError::Impossible(format!("{why}. Nothing was changed")))?;
        self.matching_owner_key(chosen.roster.owner_key, options.owner_key)?;
        rebuild::store(&self.file(), chosen, survey)?;
        tracing::warn!(
            component = "acp",
            source = restored.source,
            absent = restored.absent.len(),
            "cluster restored"
        );
        Ok(restored)
    }
}
