//! Cluster checks: the number of voters, and the faults that the member reports.
use dwcp_api::{ClusterFinding, ClusterRoster};

use super::Check;

/// None of these checks fails, because transfers between peers do not depend on the cluster.
pub(crate) fn checks(roster: &ClusterRoster) -> Vec<Check> {
    let warning = |finding: &ClusterFinding| {
        Check::warn(format!("cluster.{}", finding.id), &finding.detail, &finding.fix)
    };
    roster.findings.iter().map(warning).chain([voters(roster)]).collect()
}

fn voters(roster: &ClusterRoster) -> Check {
    let id = "cluster.voters";
    let voters = roster.members.iter().filter(|member| !member.non_voter);
    let names: Vec<&str> = voters.map(|member| member.name.as_str()).collect();
    match names[..] {
        [only] => Check::warn(
            id,
            format!("{only} is the only voter: while it is down, no order can be submitted"),
            "dwcp cluster promote NAME, until three vote; or back up its identity.pem and the owner key for \
             dwcp cluster restore",
        ),
        [first, second] => Check::warn(
            id,
            format!("only {first} and {second} vote: while either is down, no order can be submitted"),
            "dwcp cluster promote NAME, for a third voter",
        ),
        _ => Check::ok(id, format!("{} voters", names.len())),
    }
}
