//! Starts rollouts and records their transitions: in the cluster's records, or only locally outside a cluster.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dwcp_cluster::{ClusterError, Condition, LocalMember, RecordId, RecordPut, RecordWrite, WriteError};
use dwcp_config::{Changes, Overrides};
use dwcp_orchestration::rollout::{Action, Event, Phase, Profile, Rollout, RolloutPlan};

use crate::cluster::gossip::facts::SILENT_AFTER;
use crate::rollout::{KEY, RolloutHandle, Signed, Stored, TABLE};
use crate::settings;

/// Why a rollout was not started or changed.
#[derive(Debug, thiserror::Error)]
pub(crate) enum RolloutError {
    #[error("{0}")]
    Invalid(String),
    #[error("{0}")]
    Refused(String),
    #[error(transparent)]
    Cluster(#[from] ClusterError),
    #[error(transparent)]
    Write(#[from] WriteError),
    #[error("cannot store the rollout: {0}")]
    Disk(#[from] std::io::Error),
}

impl RolloutHandle {
    /// The local member, or `None` outside a cluster.
    pub(crate) fn rollout_member(&self) -> Result<Option<Arc<LocalMember>>, ClusterError> {
        match self.cluster.member() {
            Err(ClusterError::NotMember) => Ok(None),
            member => member.map(Some),
        }
    }

    /// Starts a rollout of `changes`, or of the learned models if there are none.
    pub(crate) async fn start_rollout(
        self: &Arc<Self>,
        profile: Profile,
        changes: &Changes,
        owner_key: Option<&str>,
    ) -> Result<(), RolloutError> {
        let _one_at_a_time = self.rollouts.changing.lock().await;
        let member = self.rollout_member()?;
        let version = self.adopt_rollout(member.as_deref()).await;
        let last = self.rollouts.current().map(|stored| stored.signed.rollout);
        if let Some(last) = last.as_ref().filter(|last| !last.phase.is_final()) {
            let text =
                format!("rollout {} has not ended; finish it, or run `dwcp rollout rollback`", last.plan.id);
            return Err(RolloutError::Refused(text));
        }
        let changes = Overrides::default().with(changes);
        let percentage =
            Changes::from([(dwcp_config::Rollout::PERCENTAGE_KEY.to_owned(), Some("0".to_owned()))]);
        let layer = if changes.is_empty() { changes.with(&percentage) } else { changes.clone() };
        settings::validate_rollout(self.node.config.sources(), &self.node.settings(), &layer)
            .map_err(RolloutError::Invalid)?;
        let members = match &member {
            Some(member) => member.roster().members.iter().map(|member| member.name.clone()).collect(),
            None => vec![self.node.node_id.clone()],
        };
        if !changes.is_empty() && members.len() < 2 {
            let text = "a rollout of settings needs a cluster of at least two members; use `dwcp config set`";
            return Err(RolloutError::Refused(text.into()));
        }
        check_heartbeats(&members, &self.gossip.ages())?;
        let plan = RolloutPlan {
            id: last.map_or(1, |last| last.plan.id.saturating_add(1)),
            profile,
            changes: changes.iter().map(|change| (change.0.to_owned(), change.1.to_owned())).collect(),
            members,
            started_ms: self.node.now().unix_ms,
        };
        let rollout = Rollout::start(plan, &self.rollout_name(member.as_deref()));
        let signed = match &member {
            Some(member) => Signed::new(rollout, &self.cluster.owner_key(owner_key)?, member.cluster()),
            None => Signed::unsigned(rollout),
        };
        if let Some(member) = &member {
            publish(member, &signed, version).await?;
        }
        Ok(self.keep_rollout(member.as_deref(), signed).await?)
    }

    /// Records a transition. If `expected` is given, nothing happens unless the rollout is still in that state.
    ///
    /// A rollback applies to this node first, so that it works without a quorum. The other members then reach the same
    /// verdict themselves, or adopt this one once it can be recorded.
    pub(crate) async fn steer_rollout(
        self: &Arc<Self>,
        action: Action,
        why: String,
        expected: Option<&Rollout>,
    ) -> Result<(), RolloutError> {
        let _one_at_a_time = self.rollouts.changing.lock().await;
        let member = self.rollout_member()?;
        let version = self.adopt_rollout(member.as_deref()).await;
        let Some(Stored { signed, .. }) = self.rollouts.current() else {
            return Err(RolloutError::Refused(
                "there is no rollout; start one with `dwcp rollout start`".into(),
            ));
        };
        if expected.is_some_and(|expected| expected.precedence() != signed.rollout.precedence()) {
            return Ok(());
        }
        let cause =
            Event { at_ms: self.node.now().unix_ms, member: self.rollout_name(member.as_deref()), text: why };
        let evidence = self.rollouts.progress(&signed.rollout).comparison;
        let rollout = signed.rollout.apply(action, cause, &evidence).map_err(RolloutError::Refused)?;
        let signed = signed.with_state(rollout);
        let is_rollback = action == Action::RollBack;
        let kept =
            if is_rollback { self.keep_rollout(member.as_deref(), signed.clone()).await } else { Ok(()) };
        if let Some(member) = &member {
            publish(member, &signed, if is_rollback { None } else { version }).await?;
        }
        Ok(if is_rollback { kept } else { self.keep_rollout(member.as_deref(), signed).await }?)
    }

    /// Takes over a newer state from the cluster's records, and returns the version of their table. The caller holds
    /// `changing`.
    pub(crate) async fn adopt_rollout(self: &Arc<Self>, member: Option<&LocalMember>) -> Option<u64> {
        let (member, current) = (member?, self.rollouts.current());
        let records = member.records();
        let own = current.filter(|stored| stored.cluster.as_ref() == Some(member.cluster()));
        let is_newer = |newest: &Signed| {
            own.as_ref().is_none_or(|own| newest.rollout.precedence() > own.rollout().precedence())
        };
        if let Some(newest) = Signed::newest(&records, &member.roster()).filter(is_newer)
            && let Err(error) = self.keep_rollout(Some(member), newest).await
        {
            tracing::error!(component = "rollout", %error, "cannot store the rollout");
        }
        Some(records.table_version(TABLE))
    }

    /// Records this node's rollback in the cluster if that has failed so far.
    pub(crate) async fn republish_rollback(&self, member: &LocalMember, own: &Signed) {
        let newest = Signed::newest(&member.records(), &member.roster());
        if newest.is_some_and(|newest| newest.rollout.precedence() < own.rollout.precedence())
            && let Err(error) = publish(member, own, None).await
        {
            tracing::debug!(component = "rollout", %error, "the rollback is not recorded yet");
        }
    }

    fn rollout_name(&self, member: Option<&LocalMember>) -> String {
        let name = member.and_then(|member| Some(member.roster().by_replica(member.me)?.name.clone()));
        name.unwrap_or_else(|| self.node.node_id.clone())
    }

    async fn keep_rollout(
        self: &Arc<Self>,
        member: Option<&LocalMember>,
        signed: Signed,
    ) -> std::io::Result<()> {
        let (id, last) = (signed.rollout.plan.id, signed.rollout.timeline.last());
        let what = last.map(|event| crate::util::clean(event.text.as_bytes())).unwrap_or_default();
        tracing::info!(component = "rollout", id, "rollout {what}");
        let cluster = member.map(|member| *member.cluster());
        // Two members may each have recorded the same end.
        let is_same = |own: &Stored| own.cluster == cluster && own.rollout().precedence().0 == id;
        let own = self.rollouts.current().filter(is_same);
        let mut undo = own.as_ref().map(|own| own.undo.clone()).unwrap_or_default();
        if signed.rollout.phase == Phase::Complete && undo.is_empty() {
            let settings = self.node.settings();
            let before =
                |key: &str| Some(settings.overrides.iter().find(|entry| entry.0 == key)?.1.to_owned());
            let applied = signed.rollout.plan.changes.keys().filter(|key| dwcp_config::is_shareable_key(key));
            undo = applied.map(|key| (key.clone(), before(key))).collect();
        }
        let disturbed_ms = match &own {
            Some(own) => own.disturbed_ms.clone(),
            None => self.rollouts.current().map(Stored::into_disturbed_ms).unwrap_or_default(),
        };
        let same_step = own.as_ref().filter(|own| own.rollout().step == signed.rollout.step);
        let control_restarts = same_step.map_or(0, |own| own.control_restarts);
        let failing_before = match &own {
            Some(own) => own.failing_before.clone(),
            // The rollout is new to this node, so its change cannot have caused these failures.
            None => self.rollouts.observer().failing(),
        };
        let is_settled = own.is_some_and(|own| own.is_settled && own.rollout().phase == signed.rollout.phase);
        self.store_rollout(Stored {
            signed,
            cluster,
            member: self.rollout_name(member),
            is_settled,
            undo,
            disturbed_ms,
            control_restarts,
            failing_before,
        })
        .await
    }

    /// Stores the rollout and applies its settings.
    pub(crate) async fn store_rollout(self: &Arc<Self>, stored: Stored) -> std::io::Result<()> {
        let handle = Arc::clone(self);
        let store = move || {
            let written = handle.rollouts.replace(stored.clone());
            handle.apply_rollout(&stored).and(written)
        };
        tokio::task::spawn_blocking(store).await?
    }

    /// The result is made permanent before the layer goes, so that the old value never returns in between.
    fn apply_rollout(self: &Arc<Self>, stored: &Stored) -> std::io::Result<()> {
        let result = stored.result();
        if !stored.is_settled
            && !result.is_empty()
            && let Err(error) = self.node.edit_config().set(&result, settings::Persist::Yes)
        {
            tracing::error!(component = "rollout", %error, "cannot keep the rollout's settings on this node");
        }
        // `reload` logs its own errors.
        if settings::save_rollout(self.node.config.sources(), &stored.layer())? && self.node.reload().is_err()
        {
            self.node.drop_rollout_layer();
        }
        Ok(())
    }
}

/// Refuses a start while members are silent, because the analysis would attribute their silence to the change.
fn check_heartbeats(members: &[String], ages: &BTreeMap<String, Duration>) -> Result<(), RolloutError> {
    let is_silent = |name: &&str| ages.get(*name).is_some_and(|age| *age > SILENT_AFTER);
    let silent = Vec::from_iter(members.iter().map(String::as_str).filter(is_silent));
    if silent.is_empty() {
        return Ok(());
    }
    Err(RolloutError::Refused(format!(
        "a rollout needs every member, but these send no heartbeat: {}; start them, or remove them from the cluster",
        silent.join(", ")
    )))
}

/// Writes this member's record, unless another rollout record has changed since the table had `version`.
async fn publish(member: &LocalMember, signed: &Signed, mut version: Option<u64>) -> Result<(), WriteError> {
    for _ in 0..ATTEMPTS_MAX {
        let write = RecordWrite {
            conditions: version
                .map(|version| Condition::Table { table: TABLE, version })
                .into_iter()
                .collect(),
            puts: vec![RecordPut {
                id: RecordId::new(TABLE, member.fingerprint(), KEY),
                value: signed.to_record(),
            }],
            ..RecordWrite::default()
        };
        match member.write_records(write).await {
            Err(WriteError::Conflict) => {}
            result => return result.map(drop),
        }
        // Releases share the table, and their writes are no conflict.
        let records = member.records();
        if records.with_prefix(TABLE, KEY).any(|record| Some(record.version) > version) {
            break;
        }
        version = Some(records.table_version(TABLE));
    }
    Err(WriteError::Conflict)
}

const ATTEMPTS_MAX: usize = 10;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_start_is_refused_with_the_names_of_the_silent_members() {
        let members = ["lima", "lyon", "oslo", "rome"].map(String::from);
        let ages = |seconds| {
            let others = [("lyon", seconds), ("oslo", 1), ("rome", seconds), ("removed", 60)];
            BTreeMap::from(others.map(|(name, seconds)| (name.to_owned(), Duration::from_secs(seconds))))
        };
        check_heartbeats(&members, &ages(1)).unwrap();
        let error = check_heartbeats(&members, &ages(6)).unwrap_err().to_string();
        assert!(error.contains("no heartbeat: lyon, rome;"), "{error}");
    }
}
