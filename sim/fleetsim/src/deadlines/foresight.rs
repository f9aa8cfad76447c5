//! Admission with perfect foresight, the yardstick for the calendar. It knows every future capacity and outage, keeps
//! no margin, and its orders reach the physical bound. It shares no code with the calendar.
use super::workload::Arrival;
use crate::fluid::Connection;

/// The number of deadlines that are admitted if each is accepted whenever an earliest-deadline-first schedule meets it
/// and all earlier ones. Orders without a deadline get no bandwidth.
pub(super) fn admitted(connections: &[Connection], arrivals: &[Arrival]) -> usize {
    let mut accepted: Vec<&Arrival> = Vec::new();
    for arrival in arrivals.iter().filter(|arrival| arrival.deadline_s.is_some()) {
        let mut trial = accepted.clone();
        trial.insert(trial.partition_point(|other| other.deadline_s <= arrival.deadline_s), arrival);
        if all_are_met(connections, &trial) {
            accepted = trial;
        }
    }
    accepted.len()
}

fn all_are_met(connections: &[Connection], by_deadline: &[&Arrival]) -> bool {
    let mut open: Vec<(&Arrival, f64)> = by_deadline.iter().map(|&it| (it, it.shape.bytes as f64)).collect();
    let mut now_s = 0.0;
    while let Some((first, _)) = open.first() {
        if first.deadline_s < Some(now_s) {
            return false;
        }
        let bytes = |connection: &Connection| connection.rates(now_s).map(|rate| rate * STEP_S);
        let mut free: Vec<[f64; 2]> = connections.iter().map(bytes).collect();
        now_s += STEP_S;
        for (arrival, left) in open.iter_mut().filter(|(arrival, _)| arrival.at_s < now_s) {
            *left -= take(&arrival.shape.sites, *left, &mut free);
        }
        open.retain(|(_, left)| *left > 0.0);
    }
    true
}

/// Moves up to `left` bytes to all receivers, and returns their number.
fn take(sites: &[usize], left: f64, free: &mut [[f64; 2]]) -> f64 {
    let (source, receivers) = (sites[0], &sites[1..]);
    let uplinks: f64 = sites.iter().map(|&site| free[site][0]).sum();
    let slowest = receivers.iter().map(|&site| free[site][1]).fold(f64::INFINITY, f64::min);
    let bytes = left.min(free[source][0]).min(slowest).min(uplinks / receivers.len() as f64);
    free[source][0] -= bytes;
    let kept = 1.0 - bytes * (receivers.len() - 1) as f64 / (uplinks - bytes).max(1.0);
    sites.iter().for_each(|&site| free[site][0] *= kept.max(0.0));
    receivers.iter().for_each(|&site| free[site][1] -= bytes);
    bytes
}

const STEP_S: f64 = 5.0;
