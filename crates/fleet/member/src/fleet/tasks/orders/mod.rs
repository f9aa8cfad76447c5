//! Runs this node's parts of the cluster's orders, and the waves of its releases.
mod arrival;
mod author;
mod checks;
mod claims;
mod declaration;
mod holds;
mod parts;
mod presence;
mod recorder;
mod run;
mod standby;

use std::rc::Rc;
use std::time::Duration;

use super::Tasks;
use crate::fleet::{Fleet, orders};
use crate::ports::LocalMember;
use parts::Parts;

pub(super) fn start(tasks: &mut Tasks) {
    tasks.spawn(drive);
    tasks.spawn(async |fleet, local| recorder::run(fleet, local).await);
    tasks.spawn(async |fleet, _| checks::run(fleet).await);
    tasks.spawn(async |fleet, _| presence::run(fleet).await);
    tasks.spawn(author::run);
    tasks.spawn(async |fleet, _| holds::run(fleet).await);
    tasks.spawn(async |fleet, _| ask_for_details(fleet).await);
}

/// Asks early, because a site may be unreachable by the time that an operator looks.
async fn ask_for_details(fleet: &Rc<Fleet>) {
    loop {
        orders::details::ask_all(fleet).await;
        fleet.runtime.tick(TICK).await;
    }
}

/// Reads the records when they change, and keeps the dataplane's parts in line with them.
async fn drive(fleet: &Rc<Fleet>, local: &Rc<LocalMember>) {
    let mut state = local.watch_state();
    let mut swarms = fleet.swarms.watch();
    let mut wake = fleet.orders.wake.watch();
    let mut parts = Parts::new(fleet);
    loop {
        let is_read = orders::refresh(fleet, local);
        for changes in [&mut state, &mut swarms, &mut wake] {
            changes.mark_seen();
        }
        if is_read && orders::has_quorum(local) {
            fleet.orders.book_mut().stale_since = None;
        } else {
            fleet.orders.book_mut().stale_since.get_or_insert(fleet.now().instant);
        }
        // Without a journal, the dataplane's parts must continue until the records are known.
        if is_read || !fleet.orders.ledgers().is_empty() {
            parts.update(local);
            let new_ends = parts.take_new_ends();
            // The parts go on without the journal, because after a restart they only repeat work. An end that a restart
            // would forget is not sent ahead of its record.
            if fleet.orders.save().await.is_ok() {
                new_ends.into_iter().for_each(|(id, end)| orders::send_completion(fleet, local, id, end));
            }
        }
        // Each site of a large fleet writes its own result, and one reading then covers many of those.
        let members = local.roster().members.len() as u32;
        if members >= BATCHED_MEMBERS_MIN {
            fleet.runtime.sleep(PAUSE_PER_MEMBER * members).await;
        }
        tokio::select! {
            biased;
            () = state.changed() => {}
            () = swarms.changed() => {}
            () = wake.changed() => {}
            () = fleet.runtime.tick(TICK) => {}
        }
    }
}

const BATCHED_MEMBERS_MIN: u32 = 32;
const PAUSE_PER_MEMBER: Duration = Duration::from_micros(300);
const TICK: Duration = Duration::from_secs(1);
