//! Follows the roster, so that members become data peers and a leaver's lanes close.
use std::sync::Arc;

use dwcp_cluster::{ClusterError, LocalMember, Roster};

use crate::app::App;
use crate::mesh::{Member, Membership};

/// Tracks the roster until the process exits.
pub(crate) async fn run(app: Arc<App>) {
    let mut members = app.cluster.watch_member();
    loop {
        members.mark_unchanged();
        match app.cluster.member() {
            Ok(local) => follow(&app, local).await,
            Err(ClusterError::NotMember) => apply(&app, Membership::default()).await,
            // The member cannot start, so the stored membership stays in effect.
            Err(_) => {}
        }
        // The app owns the sender, so the channel stays open.
        if members.changed().await.is_err() {
            return;
        }
    }
}

/// Returns when the member stops.
async fn follow(app: &Arc<App>, local: Arc<LocalMember>) {
    let (mut rosters, fingerprint) = (local.watch_roster(), local.fingerprint());
    drop(local);
    loop {
        let roster = Arc::clone(&rosters.borrow_and_update());
        // After a restart, the roster may be older than the stored membership until the member has caught up.
        if roster.is_caught_up {
            apply(app, membership(&roster, fingerprint)).await;
        }
        if rosters.changed().await.is_err() {
            return;
        }
    }
}

async fn apply(app: &Arc<App>, membership: Membership) {
    if membership != *app.mesh().membership() {
        let app = Arc::clone(app);
        // The task fails only by a panic, which is logged.
        drop(tokio::task::spawn_blocking(move || app.apply_membership(membership)).await);
    }
}

fn membership(roster: &Roster, local: [u8; 32]) -> Membership {
    // A node that has been removed shares no lanes with its former cluster.
    if roster.by_fingerprint(&local).is_none() {
        return Membership::default();
    }
    let members = roster.members.iter().map(|member| Member {
        name: member.name.clone(),
        fingerprint: member.fingerprint,
        site: member.site.clone(),
        region: member.region.clone(),
        labels: member.labels.clone(),
        data_address: member.data_address.clone(),
    });
    Membership { local, members: members.collect() }
}
