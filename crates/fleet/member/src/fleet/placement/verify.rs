//! The call by which a member has a holder verify its whole copies, and `dwcp datasets verify`. The holder's task
//! `scrub` does the reading.
use std::rc::Rc;
use std::time::Duration;

use dwcp_api::{CopyVerification, CopyVerificationState, DatasetVerification};
use dwcp_orchestration::placement::{DataSet, Verification};
use dwcp_outcome::text::clean;

use super::calls::{Request, call_for, random_nonce};
use super::pool::admitted;
use super::view::view;
use crate::fleet::Fleet;
use crate::fleet::orders::OrderError;
use crate::ports::LocalMember;

/// Starts a verification at every holder of a data set, or follows the verification `id`.
pub async fn verify_dataset(
    fleet: &Fleet,
    set: &DataSet,
    id: Option<u64>,
) -> Result<DatasetVerification, OrderError> {
    let local = fleet.cluster.member()?;
    let id = id.unwrap_or_else(|| random_nonce(fleet));
    let mut calls = fleet.runtime.task_set();
    for copy in &set.copies {
        let local = Rc::clone(&local);
        let member = copy.holder.clone();
        let sets = vec![set.id.clone()];
        calls.spawn(async move {
            let verification = ask(&local, &member, sets, id).await.remove(0);
            describe(member, verification)
        });
    }
    let mut copies = calls.join_all().await;
    copies.sort_by(|one, other| one.member.cmp(&other.member));
    let name = set.rule.name.clone();
    Ok(DatasetVerification { schema: DatasetVerification::SCHEMA, id, name, bytes: set.rule.bytes, copies })
}

fn describe(member: String, verification: Verification) -> CopyVerification {
    let copy = |state, bytes_done, detail| CopyVerification { member, state, bytes_done, detail };
    match verification {
        Verification::Running(bytes) => copy(CopyVerificationState::Running, bytes, None),
        Verification::Intact => copy(CopyVerificationState::Intact, 0, None),
        Verification::Damaged(text) => copy(CopyVerificationState::Damaged, 0, Some(clean(text.as_bytes()))),
        Verification::Failed(text) => {
            copy(CopyVerificationState::Unverified, 0, Some(clean(text.as_bytes())))
        }
    }
}

/// Asks a holder about its copies of `sets`. There is one answer for each, in the same order.
pub(super) async fn ask(
    local: &LocalMember,
    holder: &str,
    sets: Vec<String>,
    nonce: u64,
) -> Vec<Verification> {
    let count = sets.len();
    let reason = match call_for::<Vec<Verification>>(local, holder, Request::Verify { sets, nonce }).await {
        Ok(answers) if answers.len() == count => return answers,
        Ok(_) => format!("{holder} sent an incomplete answer"),
        Err(cause) => cause.to_string(),
    };
    vec![Verification::Failed(reason); count]
}

/// Answers [`ask`]. It waits a few seconds for the results, so that a small copy needs only one call.
pub(super) async fn serve(
    fleet: &Fleet,
    local: &LocalMember,
    caller: &str,
    sets: &[String],
    nonce: u64,
) -> Vec<Verification> {
    let view = view(fleet, local);
    let is_admitted = admitted(&fleet.host.mesh()).contains(caller);
    // A verification loads the disk, so only members with a stake in the copy or the pool may request one.
    let refusal = |id: &String| match view.catalog.sets.get(id) {
        None => Some("the holder does not know the data set".to_owned()),
        Some(set)
            if is_admitted || set.author.as_deref() == Some(caller) || set.copy_at(caller).is_some() =>
        {
            None
        }
        Some(_) => Some(format!(
            "the pool does not admit {caller}; run the command on the data set's author or on a holder"
        )),
    };
    let refusals: Vec<Option<String>> = sets.iter().map(refusal).collect();
    let poll = || -> Vec<Verification> {
        let now_ms = fleet.now().uptime.as_millis() as u64;
        let verifier = &mut fleet.pools.state_mut().verifier;
        let answers = sets.iter().zip(&refusals).map(|(id, refusal)| match refusal {
            Some(refusal) => Verification::Failed(refusal.clone()),
            None => verifier.handle_request(caller, id, nonce, now_ms),
        });
        answers.collect()
    };
    let mut changes = fleet.pools.verifier_changed.watch();
    let mut answers = poll();
    fleet.pools.verifier_changed.notify();
    let deadline = fleet.now().instant + WAIT;
    while answers.iter().any(|answer| matches!(answer, Verification::Running(_)))
        && fleet
            .runtime
            .timeout(deadline.saturating_duration_since(fleet.now().instant), changes.changed())
            .await
            .is_ok()
    {
        answers = poll();
    }
    // The cause of a failure may pass, so the caller's next request starts again.
    for (id, _) in sets.iter().zip(&answers).filter(|entry| matches!(entry.1, Verification::Failed(_))) {
        fleet.pools.state_mut().verifier.forget(caller, id, nonce);
    }
    answers
}

const WAIT: Duration = Duration::from_secs(5);
