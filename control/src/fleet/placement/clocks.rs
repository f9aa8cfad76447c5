//! Reads the clocks of all members, for the start and the end of a data set's lifetime.
use std::sync::Arc;
use std::time::Duration;

use dwcp_cluster::LocalMember;
use dwcp_fleet::placement::Clocks;
use tokio::task::JoinSet;

use super::calls::{NOT_UNDERSTOOD, Request, call};

/// Asks every member, including this one. A reading is always a little old, which can only delay an expiry.
pub(crate) async fn read_clocks(local: &Arc<LocalMember>) -> Clocks {
    let roster = local.roster();
    let mut calls = JoinSet::new();
    for member in &roster.members {
        let local = Arc::clone(local);
        let name = member.name.clone();
        calls.spawn(async move { tokio::time::timeout(TIMEOUT, call(&local, &name, Request::Clock)).await });
    }
    let mut clocks = Clocks { members: roster.members.len(), ..Clocks::default() };
    for answer in calls.join_all().await.into_iter().flatten() {
        match answer {
            Ok(unix_ms) => clocks.readings_ms.push(unix_ms),
            Err(reason) => clocks.abstentions += usize::from(reason == NOT_UNDERSTOOD),
        }
    }
    clocks
}

const TIMEOUT: Duration = Duration::from_secs(5);
