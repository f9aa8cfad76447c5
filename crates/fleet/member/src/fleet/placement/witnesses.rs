//! Has other holders verify their whole copies before this node gives up its own, by deleting it or by leaving.
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use dwcp_orchestration::placement::{DataSet, Verification, Witness};

use super::calls::random_nonce;
use super::verify::ask;
use crate::fleet::Fleet;
use crate::fleet::state::pools::{Inquiry, Subject};
use crate::ports::LocalMember;

/// One witness's answer about one data set.
pub(super) struct Testimony {
    pub(super) holder: String,
    pub(super) set: String,
    pub(super) verification: Verification,
}

/// Whether every witness of a deletion has verified its whole copy. If not, the caller asks again later.
pub(crate) async fn are_witnesses_intact(
    fleet: &Fleet,
    local: &Rc<LocalMember>,
    set: &DataSet,
    witnesses: &[Witness],
) -> bool {
    let subject = Subject::Deletion(set.id.clone());
    let wanted = witnesses.iter().map(|witness| (witness.holder.clone(), vec![set.id.clone()])).collect();
    let testimonies = ask_witnesses(fleet, local, &subject, wanted).await;
    let dataset = &set.rule.name;
    for Testimony { holder, verification, .. } in &testimonies {
        match verification {
            Verification::Running(_) | Verification::Intact => {}
            Verification::Damaged(_) => {
                tracing::warn!(
                    component = "itp",
                    dataset,
                    holder,
                    "keeping a copy, because its witness is damaged"
                );
                // The witness would repeat this answer after its repair.
                end_inquiry(fleet, &subject);
            }
            Verification::Failed(reason) => {
                tracing::debug!(
                    component = "itp",
                    dataset,
                    holder,
                    reason,
                    "a witness cannot verify its copy"
                );
            }
        }
    }
    let is_intact = testimonies.iter().all(|testimony| testimony.verification == Verification::Intact);
    if is_intact {
        end_inquiry(fleet, &subject);
    }
    is_intact
}

/// Asks each holder in `wanted` about the data sets that are listed for it. The calls for one subject continue the same
/// verifications until [`end_inquiry`].
pub(super) async fn ask_witnesses(
    fleet: &Fleet,
    local: &Rc<LocalMember>,
    subject: &Subject,
    wanted: BTreeMap<String, Vec<String>>,
) -> Vec<Testimony> {
    let new = || Inquiry { nonce: random_nonce(fleet), answered_at: fleet.now().instant };
    let nonce = fleet.pools.state_mut().inquiries.entry(subject.clone()).or_insert_with(new).nonce;
    let mut calls = fleet.runtime.task_set();
    for (holder, sets) in wanted {
        for batch in sets.chunks(BATCH_MAX) {
            let local = Rc::clone(local);
            let holder = holder.clone();
            let batch = batch.to_vec();
            calls.spawn(async move {
                let answers = ask(&local, &holder, batch.clone(), nonce).await;
                let testimony = |(set, verification)| Testimony { holder: holder.clone(), set, verification };
                batch.into_iter().zip(answers).map(testimony).collect::<Vec<_>>()
            });
        }
    }
    let mut testimonies: Vec<Testimony> = calls.join_all().await.into_iter().flatten().collect();
    let has_failure =
        testimonies.iter().any(|testimony| matches!(testimony.verification, Verification::Failed(_)));
    let mut state = fleet.pools.state_mut();
    let current =
        state.inquiries.get_mut(subject).filter(|inquiry| fleet.elapsed(inquiry.answered_at) < PAUSE_MAX);
    match current {
        Some(_) if has_failure => {}
        Some(inquiry) => inquiry.answered_at = fleet.now().instant,
        // The results may date from before a long pause, so they do not count. The witnesses start again only once all
        // of them answer, or one that keeps failing would make the others read their copies endlessly.
        None => {
            for testimony in testimonies.iter_mut().filter(|it| it.verification == Verification::Intact) {
                testimony.verification = Verification::Running(0);
            }
            if !has_failure {
                state.inquiries.remove(subject);
            }
        }
    }
    testimonies
}

/// Makes the next call for this subject start new verifications.
pub(super) fn end_inquiry(fleet: &Fleet, subject: &Subject) {
    fleet.pools.state_mut().inquiries.remove(subject);
}

/// The longest time between two rounds of answers for which earlier results stay valid.
const PAUSE_MAX: Duration = Duration::from_secs(60);
/// The data sets in one call.
const BATCH_MAX: usize = 4096;
