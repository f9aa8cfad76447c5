//! The work that a member does without an operator. It is divided into several tasks, so that a wait for the quorum or
//! for a disk never delays a revoked right, the metrics or an answer.
mod deadlines;
mod journal;
mod orders;
mod placement;

use std::rc::Rc;
use std::time::Duration;

use crate::fleet::{self, Fleet};
use crate::ports::LocalMember;
use crate::runtime::TaskSet;

/// Runs the tasks whenever this node's replica runs.
pub(crate) async fn run(fleet: Rc<Fleet>) {
    fleet::orders::announce_support(&fleet);
    let mut membership = fleet.cluster.watch_member();
    loop {
        match fleet.cluster.member() {
            Ok(local) => {
                placement::load(&fleet).await;
                fleet.orders.open(Some(local.roster().cluster), fleet.now().instant).await;
                if fleet.orders.book().journal_error.is_some() {
                    journal::await_readable(&fleet, &local, &mut membership).await;
                    continue;
                }
                fleet::releases::resume_switches(&fleet);
                let mut tasks = Tasks { running: fleet.runtime.task_set(), fleet: Rc::clone(&fleet), local };
                orders::start(&mut tasks);
                deadlines::start(&mut tasks);
                placement::start(&mut tasks);
                membership.changed().await;
                deadlines::reset(&fleet);
                placement::reset(&fleet);
                continue;
            }
            Err(_) if !fleet.host.has_records() => {
                fleet.swarms.set_parts(Vec::new());
                fleet.orders.open(None, fleet.now().instant).await;
                // The alert must end once an operator has removed the journal.
                if fleet.orders.book().journal_error.is_some() {
                    let _has_changed = fleet.runtime.timeout(ABSENCE_TICK, membership.changed()).await;
                    continue;
                }
            }
            // The replica cannot start at present, or the node is stopping. The dataplane keeps the parts that it has.
            // If an operator makes the node forget the cluster, no replica changes, so the task looks again.
            Err(_) => {
                // A release that has filled the disk may be the reason.
                fleet.orders.open_stored(fleet.now().instant).await;
                fleet::releases::resume_switches(&fleet);
                let _has_changed = fleet.runtime.timeout(ABSENCE_TICK, membership.changed()).await;
                continue;
            }
        }
        membership.changed().await;
    }
}

/// The tasks of one membership. Dropping it cancels them.
struct Tasks {
    fleet: Rc<Fleet>,
    local: Rc<LocalMember>,
    running: TaskSet<()>,
}

impl Tasks {
    fn spawn(&mut self, task: impl AsyncFnOnce(&Rc<Fleet>, &Rc<LocalMember>) + 'static) {
        let fleet = Rc::clone(&self.fleet);
        let local = Rc::clone(&self.local);
        self.running.spawn(async move { task(&fleet, &local).await });
    }
}

const ABSENCE_TICK: Duration = Duration::from_secs(1);
