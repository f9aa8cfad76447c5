//! Ends the faults of a run, and then sends only the commands that the hub suggests.
use dwcp_api::{ReleaseDestination, ReleaseSiteState, ReleaseState};
use dwcp_member::fleet::releases;
use rand::RngExt as _;
use rand::seq::IndexedRandom as _;

use super::{Command, Run};
use crate::fleet::HUB;

pub(super) fn recover(run: &mut Run) {
    // The sites must finish their switches while the faults last.
    run.pass(10);
    let world = &mut run.world;
    world.trace(format_args!("the faults end"));
    world.behaviours.clear();
    for index in 0..world.nodes.len() {
        let node = &mut world.nodes[index];
        node.is_cut = false;
        node.is_full = false;
        node.is_broken = false;
        node.crashes_after = None;
        world.start(index);
    }
    run.pass(12);
    for round in 0..ROUNDS_MAX {
        let listed = list(run);
        if listed.iter().all(is_settled) {
            return;
        }
        open_a_window(run);
        let suggested: Vec<String> =
            listed.iter().flat_map(|destination| suggestions(destination, round)).collect();
        if let Some(line) = suggested.choose(&mut run.world.random) {
            follow(run, line, &listed);
        }
        run.pass(5);
    }
    let listed = list(run);
    let stuck = listed
        .iter()
        .filter(|it| !is_settled(it))
        .map(|it| (&it.selector, it.state, &it.notice, it.sites.first()));
    let stuck: Vec<_> = stuck.collect();
    run.oracle.report.require(&run.world, stuck.is_empty(), "the suggested commands do not help", stuck);
}

fn list(run: &Run) -> Vec<ReleaseDestination> {
    releases::list(run.world.fleet(HUB).expect("the hub runs")).destinations
}

fn is_settled(destination: &ReleaseDestination) -> bool {
    // An exchange does not stay in force, so only a new release changes its sites.
    destination.selector.is_none()
        || destination.sites.iter().all(|site| site.state == ReleaseSiteState::Current)
}

fn suggestions(destination: &ReleaseDestination, round: usize) -> Vec<String> {
    let of_sites = destination.sites.iter().filter_map(|site| site.command.clone());
    // Waves get the chance to finish by themselves.
    let is_due = destination.state != ReleaseState::Advancing || round > ROUNDS_MAX / 3;
    let notice =
        destination.notice.as_deref().filter(|_| is_due && !is_settled(destination)).unwrap_or_default();
    let quoted = notice.split('`').filter(|text| text.starts_with("dwcp releases ")).map(str::to_owned);
    of_sites.chain(quoted).collect()
}

fn follow(run: &mut Run, line: &str, listed: &[ReleaseDestination]) {
    if run.operators.iter().any(super::Operator::is_busy) {
        return;
    }
    let Some(command) = Command::parse(line) else {
        return run.oracle.report.require(&run.world, false, "a suggested command is malformed", line);
    };
    run.oracle.report.count("suggested commands");
    run.operators[0].send(&mut run.world, &mut run.oracle, command);
    run.pass(2);
    if let Some(refusal) = run.operators[0].refusal.take()
        && !run.operators[0].is_busy()
    {
        let is_outdated = list(run) != listed;
        run.oracle.report.require(&run.world, is_outdated, "a suggested command is refused", (line, refusal));
    }
}

/// Sets all clocks to the hub's. If a release has a window, they may skip to the next day's.
fn open_a_window(run: &mut Run) {
    let world = &mut run.world;
    let now_ms = world.nodes[HUB].unix_ms();
    let releases = run.oracle.history.records.values().flat_map(|record| record.active());
    let windows: Vec<u64> =
        releases.filter_map(|release| release.order.window().next_start_ms(now_ms)).collect();
    let next_ms = windows.choose(&mut world.random).copied().filter(|_| world.random.random_bool(0.7));
    world.nodes.iter().for_each(|node| node.set_clock(next_ms.unwrap_or(now_ms)));
}

const ROUNDS_MAX: usize = 120;
