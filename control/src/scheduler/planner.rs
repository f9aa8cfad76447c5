//! One round of the scheduler: fresh outlooks for the deadlines, and the share of each claim.
use std::collections::BTreeMap;
use std::time::Duration;

use dwcp_scheduler::site::Site;
use dwcp_scheduler::{History, Queue};

use super::allocator::Chooser;
use super::claims::{PART_PATH, Traffic};
use super::links::Links;
use super::node::{Decisions, Node, Sends};
use super::outlook::{Question, judge};
use super::recorder::Recorder;
use crate::jobs::{Outgoing, Outlook};
use crate::util::{Clock, Now};

/// The state that lasts from round to round.
#[derive(Default)]
pub(crate) struct Planner {
    node: Node,
    recorder: Recorder,
    /// When each open deadline was last judged.
    judged_at: BTreeMap<u64, Duration>,
}

impl Planner {
    /// Divides the links. `jobs` must be as the job table has them, without the promises that [`Self::judge`] adds: a
    /// feasible outlook becomes a promise only once the peer consents.
    pub(crate) fn share(
        &mut self,
        jobs: &[Outgoing],
        traffic: &Traffic,
        links: &Links,
        outlooks: Vec<(u64, Outlook)>,
        chooser: &mut dyn Chooser,
    ) -> Decisions {
        let running: Vec<&Outgoing> = jobs.iter().filter(|job| job.is_running).collect();
        let due = running.iter().filter_map(|job| links.due_in_s(job)).filter(|due_in_s| *due_in_s > 0.0);
        let horizon = due.reduce(f64::min).map_or(HORIZON, Duration::from_secs_f64);
        let named = links.queue(&running, horizon, &self.node.uplink.steering);
        self.recorder.record(links.now.uptime, &running, &at_expected_rates(&named.queue), &named.peers);
        self.node.schedule(&Sends { jobs: &running, named: &named }, traffic, links, outlooks, chooser)
    }

    /// What the node knows about its neighbours.
    pub(crate) fn site(&mut self) -> &mut Site<String> {
        &mut self.node.sharing.site
    }

    /// Judges new deadlines first, then those that were judged longest ago, until the round's time budget is used up.
    pub(crate) fn judge(
        &mut self,
        jobs: &mut [Outgoing],
        links: &Links,
        clock: Clock<'_>,
    ) -> Vec<(u64, Outlook)> {
        let stop_at = clock() + JUDGING_TIME_MAX;
        let due =
            |at: usize| links.due_in_s(&jobs[at]).filter(|due_in_s| *due_in_s > 0.0).map(|due| (at, due));
        let mut open: Vec<(usize, f64)> = (0..jobs.len()).filter_map(due).collect();
        let before = std::mem::take(&mut self.judged_at);
        self.judged_at.extend(open.iter().filter_map(|(at, _)| before.get_key_value(&jobs[*at].id)));
        open.sort_by_key(|(at, _)| before.get(&jobs[*at].id));
        let mut outlooks = Vec::new();
        for (at, due_in_s) in open {
            // Each round judges at least one deadline, so that all get their turn however slow the checks are.
            if !outlooks.is_empty() && clock() > stop_at {
                break;
            }
            self.judged_at.insert(jobs[at].id, links.now.uptime);
            let outlook =
                judge(&Question { job: &jobs[at], jobs, due_in_s }, links, &self.node.uplink.steering);
            // The next deadline of this round must respect the promise.
            jobs[at].is_promised |= outlook.state == dwcp_api::DeadlineState::Feasible;
            outlooks.push((jobs[at].id, outlook));
        }
        outlooks
    }

    /// The jobs and capacities of the last hour, once an hour.
    pub(crate) fn poll_history(&mut self, now: Now) -> Option<History> {
        self.recorder.poll(now.uptime)
    }

    pub(crate) fn sharing_peers(&self) -> Vec<String> {
        let paths = self.node.uplink.steering.sharing_peers();
        paths.filter(|path| !path.starts_with(PART_PATH)).map(str::to_owned).collect()
    }
}

/// Returns the queue with each link's rate set to its median forecast instead of its limit.
fn at_expected_rates(queue: &Queue) -> Queue {
    let mut queue = queue.clone();
    for link in queue.paths.iter_mut().map(|path| &mut path.link).chain([&mut queue.uplink]) {
        link.rate = link.forecast.map_or(link.rate, |forecast| forecast.median);
    }
    queue
}

/// The horizon of the forecasts if no job has a deadline.
const HORIZON: Duration = Duration::from_secs(300);
const JUDGING_TIME_MAX: Duration = Duration::from_millis(20);
