//! Reads the clocks of the voters, for the start and the end of a data set's lifetime.
use std::rc::Rc;
use std::time::Duration;

use dwcp_cluster::Role;
use dwcp_consensus::ReplicaId;
use dwcp_orchestration::placement::Clocks;

use super::calls::{Request, call};
use crate::ports::LocalMember;

/// Asks the members that [`select`] names. A reading is always a little old, which can only delay an expiry.
pub(crate) async fn read_clocks(local: &Rc<LocalMember>) -> Clocks {
    let roster = local.roster();
    let members: Vec<ReplicaId> = roster.members.iter().map(|member| member.replica).collect();
    let mut available = local.replica.reached();
    available.push(local.me);
    let selected = select(&members, &available);
    let mut calls = local.runtime.task_set();
    for member in selected.iter().filter_map(|replica| roster.by_replica(*replica)) {
        let local = Rc::clone(local);
        let name = member.name.clone();
        calls.spawn(async move { local.runtime.timeout(TIMEOUT, call(&local, &name, Request::Clock)).await });
    }
    // A member that has refused or has timed out still counts towards the majority that is needed.
    let readings_ms = calls.join_all().await.into_iter().filter_map(|answer| answer.ok()?.ok()).collect();
    Clocks { readings_ms, members: selected.len() }
}

/// The members whose clocks count. These are the voters, because any number of non-voters may be offline.
fn select(members: &[ReplicaId], available: &[ReplicaId]) -> Vec<ReplicaId> {
    let (mut selected, non_voters): (Vec<ReplicaId>, Vec<ReplicaId>) =
        members.iter().partition(|member| Role::of(**member) == Role::Voter);
    // One clock must not decide alone, so a non-voter supplies the second. If none is available, nothing expires.
    if selected.len() == 1 {
        let second = non_voters.iter().find(|member| available.contains(member));
        selected.extend(second.or(non_voters.first()));
    }
    selected
}

const TIMEOUT: Duration = Duration::from_secs(5);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn offline_non_voters_do_not_delay_an_expiry_and_one_clock_does_not_decide() {
        let ids = |numbers: &[u16]| Vec::from_iter(numbers.iter().copied().map(ReplicaId));
        assert_eq!(select(&ids(&[0, 1, 128, 129, 130]), &ids(&[0, 1])), ids(&[0, 1]));
        assert_eq!(select(&ids(&[0, 128, 129]), &ids(&[0, 129])), ids(&[0, 129]));
        assert_eq!(select(&ids(&[0, 128, 129]), &ids(&[0])), ids(&[0, 128]));
        assert_eq!(select(&ids(&[0]), &ids(&[0])), ids(&[0]));
    }
}
