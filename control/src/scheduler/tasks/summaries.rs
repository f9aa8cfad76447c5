//! Carries the summaries between the members of a site, as calls with an empty answer. The cluster authenticates a call's
//! sender, and signs a call that passes through a voter. A lost summary is not repeated, because the next one replaces it.
use std::sync::Arc;
use std::time::Duration;

use dwcp_cluster::{Call, LocalMember};
use dwcp_scheduler::site::Summary;
use tokio::task::JoinSet;

use crate::scheduler::SchedulerHandle;
use crate::scheduler::neighbourhood::neighbours;

/// Serves each cluster that this node joins, until the process exits.
pub(crate) async fn run(handle: Arc<SchedulerHandle>) {
    let mut members = handle.fleet.cluster.watch_member();
    loop {
        let member = members.borrow_and_update().clone();
        if let Some(member) = member {
            tokio::select! {
                () = receive(&handle, &member) => {}
                () = send(&handle, &member) => {}
            }
        }
        if members.changed().await.is_err() {
            return;
        }
    }
}

/// Runs until the member stops.
async fn receive(handle: &SchedulerHandle, member: &LocalMember) {
    let mut calls = member.serve(SERVICE);
    while let Some(Call { from, request, reply }) = calls.recv().await {
        let (roster, mesh) = (member.roster(), handle.node.mesh());
        let sender = roster.by_replica(from).map(|sender| sender.fingerprint);
        let neighbour = neighbours(&mesh).into_iter().find(|member| Some(member.fingerprint) == sender);
        if let Some((neighbour, summary)) = neighbour.zip(decode(&request)) {
            handle.scheduler.mailbox.receive(&neighbour.name, handle.node.now().uptime, summary);
        }
        // The caller may have timed out.
        drop(reply.send(Vec::new()));
    }
}

fn decode(request: &[u8]) -> Option<Summary> {
    serde_json::from_slice(Some(request).filter(|request| request.len() <= SUMMARY_BYTES_MAX)?).ok()
}

async fn send(handle: &SchedulerHandle, member: &Arc<LocalMember>) {
    let mut summaries = handle.scheduler.mailbox.subscribe();
    let mut calls = JoinSet::new();
    while summaries.changed().await.is_ok() {
        let request = serde_json::to_vec(&*summaries.borrow_and_update()).unwrap_or_default();
        // A summary that was lost is replaced by the next one.
        while calls.try_join_next().is_some() {}
        let (roster, mesh, reached) = (member.roster(), handle.node.mesh(), member.reached());
        let replicas = neighbours(&mesh).into_iter().filter_map(|it| roster.by_fingerprint(&it.fingerprint));
        // A call would wait for a connection, and then deliver an outdated summary.
        for to in replicas.map(|it| it.replica).filter(|to| reached.contains(to)) {
            let (member, request) = (Arc::clone(member), request.clone());
            calls.spawn(async move { member.call(to, SERVICE, request, TIMEOUT).await });
        }
    }
}

const SERVICE: &str = "uplink-summary";
/// More than twice the size of a summary with the most deadlines.
const SUMMARY_BYTES_MAX: usize = 12 << 10;
const TIMEOUT: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;

    /// Members of later releases must be able to read this form, and may add fields to it.
    #[test]
    fn a_summary_has_a_fixed_form_and_a_bounded_size() {
        let deadline = r#"{"work":{"order":7},"due_in_s":9.5,"bytes_left":1.0,"bytes_total":2.0,"priority":"high","is_promised":true,"is_served":true,"rate":3.0,"rate_max":null}"#;
        let text = |deadlines: &str| {
            format!(r#"{{"rate":4.0,"bulk":"low","is_yielding":false,"deadlines":[{deadlines}]}}"#)
        };
        let summary = decode(text(deadline).as_bytes()).unwrap();
        assert_eq!(serde_json::to_string(&summary).unwrap(), text(deadline));
        assert_eq!(
            decode(text(&deadline.replace("{\"work", "{\"later\":1,\"work")).as_bytes()),
            Some(summary)
        );
        assert_eq!(decode(text(&[deadline; 100].join(",")).as_bytes()), None);
        assert_eq!(decode(b"{"), None);
    }
}
