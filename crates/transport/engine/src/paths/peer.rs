//! The demand for lanes to one peer, and the consequences of its paths' successes and failures.
use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::net::IpAddr;

use dwcp_abi::ipc::PathFault;
use dwcp_abi::wire::PathLabel;

use super::backoff::Backoff;
use super::dialling::{Need, dials, next_probe};
use super::health::Fault;
use super::io::{Change, FailedDials, PathOutput, PeerPlan, Requester, Ticket, Usage};
use super::path::{Class, Path};
use super::set::PathSet;
use super::{Outputs, SECOND};
use crate::io::{LaneEnd, PathId, PeerId, Time};

#[derive(Debug)]
pub(super) struct Peer {
    pub(super) set: PathSet,
    /// No entry is zero.
    pub(super) demand: BTreeMap<(Usage, Requester), u16>,
    /// Spaces the reports that the peer cannot be dialled at all.
    no_route: Backoff,
    /// Whether the latest result was [`PathOutput::NoLane`].
    is_failing: bool,
}

impl Peer {
    pub(super) fn new(id: PeerId) -> Self {
        Self {
            set: PathSet::new(id),
            demand: BTreeMap::new(),
            no_route: Backoff::default(),
            is_failing: false,
        }
    }

    pub(super) fn configure(&mut self, now: Time, plan: PeerPlan, outputs: &mut Outputs) {
        self.set.configure(plan, outputs);
        let has_several = self.set.direct_paths() > 1;
        for path in &mut self.set.paths {
            let planned = self.set.plan.faults.iter().find(|fault| fault.route == path.route);
            let fault = planned.map(|fault| Fault { kind: fault.kind, text: fault.text.clone() });
            if fault == path.route_fault {
                continue;
            }
            path.route_fault.clone_from(&fault);
            if let Some(fault) = fault {
                path.health.is_dial_fault = true;
                let down = fail(path, now, fault);
                if has_several {
                    outputs.extend(down);
                }
            } else {
                path.forget_fault();
            }
        }
    }

    /// Allows a dial at once, because someone waits for it and the cause of the last failure may be gone.
    pub(super) fn end_backoff(&mut self, now: Time) {
        self.no_route.end(now);
        self.set.paths.iter_mut().for_each(|path| path.health.backoff.end(now));
    }

    pub(super) fn dialling(&self) -> usize {
        self.set.paths.iter().map(|path| usize::from(path.dialling())).sum()
    }

    /// Starts the dials that are due.
    pub(super) fn dial(&mut self, now: Time, is_crowded: bool, outputs: &mut Outputs) {
        self.set.mark_paths_before_standby();
        let needs = self.needs(is_crowded);
        if self.set.plan.routes.is_empty() {
            return self.report_no_route(now, &needs, outputs);
        }
        for &need in &needs {
            for (path, lanes) in dials(&self.set, now, need) {
                self.start_dials(now, path, need.usage, lanes, outputs);
            }
        }
        if self.set.plan.routes.len() > 1 {
            let is_in_use = !needs.is_empty() || self.set.paths.iter().any(|path| path.dialled > 0);
            while let Some(path) = next_probe(&self.set, now, is_in_use) {
                self.start_dials(now, path, Usage::Probe, 1, outputs);
            }
        }
    }

    fn needs(&self, is_crowded: bool) -> Vec<Need> {
        let permanent = self.set.plan.stays_connected.then_some((&(Usage::Jobs, Requester::Owner), &1));
        let mut needs: Vec<Need> = Vec::new();
        for (&(usage, requester), &lanes) in permanent.into_iter().chain(&self.demand) {
            let is_urgent = matches!(requester, Requester::Engine(_));
            match needs.last_mut().filter(|need| need.usage == usage) {
                Some(need) => {
                    need.lanes = need.lanes.max(lanes);
                    need.is_urgent |= is_urgent;
                }
                None => needs.push(Need { usage, lanes, is_urgent, is_crowded }),
            }
        }
        // A job's many handshakes must not keep a tunnel waiting for its few.
        needs.sort_by_key(|need| need.lanes);
        needs
    }

    fn start_dials(&mut self, now: Time, id: PathId, usage: Usage, lanes: u16, outputs: &mut Outputs) {
        let position =
            self.set.paths.iter().position(|path| path.id == id).expect("the path was just chosen");
        let label = self.set.label(&self.set.paths[position]);
        let path = &mut self.set.paths[position];
        path.start_dials(now, usage, lanes);
        outputs.push_back(PathOutput::Dial { path: id, route: path.route.clone(), label, usage, lanes });
    }

    /// A peer without a route opens the lanes itself, so the lack of one matters only while there is no lane.
    fn report_no_route(&mut self, now: Time, needs: &[Need], outputs: &mut Outputs) {
        if self.no_route.is_active(now) {
            return;
        }
        for need in needs {
            if self.set.paths.iter().all(|path| path.of(need.usage).open == 0) {
                self.no_route.begin(now);
                self.report_no_lane(need.usage, Vec::new(), outputs);
            }
        }
    }

    fn report_no_lane(&mut self, usage: Usage, texts: Vec<String>, outputs: &mut Outputs) {
        let is_repeated = self.is_failing;
        // Orders find other partners by themselves, so their failures are not logged.
        self.is_failing |= matches!(usage, Usage::Jobs | Usage::Tunnels);
        outputs.push_back(PathOutput::NoLane { peer: self.set.peer, usage, texts, is_repeated });
    }

    pub(super) fn handle_dialled(
        &mut self,
        now: Time,
        dial: (PathId, Usage),
        remote: IpAddr,
        label: Option<PathLabel>,
        outputs: &mut Outputs,
    ) -> Option<Ticket> {
        let (id, usage) = dial;
        let has_several = self.set.direct_paths() > 1;
        let has_relayed = self.set.paths.iter().any(|path| path.is_relayed() && path.open() > 0);
        self.set.is_single_path = label.is_none();
        let path = self.set.get_mut(id).filter(|path| path.can_dial())?;
        let was_proven = path.is_proven(now);
        path.end_dials(now, usage, 1);
        path.is_connected = false;
        path.remote = Some(remote);
        path.apply_label(label);
        let had_fault = path.health.record_success(now);
        let takes_data = path.is_direct() && path.has_standby_uplink() && usage != Usage::Probe;
        if takes_data && had_fault {
            self.retry_active_paths(outputs);
        }
        let is_early = takes_data && self.set.awaits_active_path(now, usage);
        let path = self.set.get_mut(id)?;
        let has_taken_over =
            path.class() == Class::Standby && path.open() == 0 && usage != Usage::Probe && !is_early;
        let changes = [
            (core::mem::take(&mut self.is_failing), Change::Reachable),
            (had_fault && has_several, Change::Up),
            (has_taken_over, Change::TookOver),
            (has_relayed && !was_proven && !path.is_relayed(), Change::RelayReplaced),
        ];
        for (_, change) in changes.into_iter().filter(|(applies, _)| *applies) {
            outputs.push_back(PathOutput::Changed { path: id, route: path.route.clone(), change });
        }
        if is_early {
            path.forget_dials();
            outputs.push_back(PathOutput::CancelDials { path: id });
            return None;
        }
        let lanes = path.lanes.entry(usage).or_default();
        lanes.established = lanes.established.saturating_add(1);
        Some(path.add_lane(now, usage, LaneEnd::Dialled))
    }

    /// A standby path works again. The peer itself may have been down, so the active paths get a new chance first.
    fn retry_active_paths(&mut self, outputs: &mut Outputs) {
        // Otherwise the faults of the active paths are not due to the peer.
        if self.set.paths.iter().any(Path::is_alive) {
            return;
        }
        let is_retried = |path: &&mut Path| {
            path.is_direct() && path.class() == Class::Active && path.route_fault.is_none()
        };
        for path in self.set.paths.iter_mut().filter(is_retried).filter(|path| path.health.fault.is_some()) {
            path.forget_fault();
            path.forget_dials();
            outputs.push_back(PathOutput::CancelDials { path: path.id });
        }
    }

    pub(super) fn handle_failed(&mut self, now: Time, failed: FailedDials, outputs: &mut Outputs) {
        let FailedDials { path: id, usage, lanes, fault: kind, text } = failed;
        let has_several = self.set.direct_paths() > 1;
        let Some(path) = self.set.get_mut(id).filter(|path| path.can_dial()) else { return };
        let is_working = path.dialled > 0 && path.alive(usage) > 0;
        let lanes = path.end_dials(now, usage, lanes);
        // The path has such lanes, so the peer is only short of resources for more.
        if is_working && kind == PathFault::Unreachable {
            lanes.full.begin(now);
            return;
        }
        path.health.is_dial_fault = true;
        let down = fail(path, now, Fault { kind, text });
        if has_several {
            outputs.extend(down);
        }
        let has_failed =
            |path: &Path| path.health.fault.is_some() && (path.id == id || path.of(usage).dialling == 0);
        if self.set.ranked().all(|(_, path)| has_failed(path)) {
            let faults = self.set.ranked().filter_map(|(_, path)| path.health.fault.as_ref());
            let texts = faults.map(|fault| fault.text.clone()).collect();
            self.set.paths.iter_mut().for_each(|path| path.health.forgive());
            self.report_no_lane(usage, texts, outputs);
        }
    }

    pub(super) fn handle_time(&mut self, now: Time, outputs: &mut Outputs) {
        self.set.expire(now, outputs);
        let has_several = self.set.paths.len() > 1;
        for path in &mut self.set.paths {
            let since = path.health.suspicion.map_or(now, |(_, since)| since);
            // The only path is left to TCP, which recovers from an outage without sending any task twice.
            path.health.suspicion =
                if has_several { path.liveness.suspicion(now).map(|kind| (kind, since)) } else { None };
            path.lanes.retain(|usage, lanes| {
                let is_wanted =
                    !matches!(usage, Usage::Link(_)) || self.demand.contains_key(&(*usage, Requester::Owner));
                is_wanted || lanes.open + lanes.dialling > 0
            });
        }
        if has_several {
            for position in 0..self.set.paths.len() {
                self.give_up_dead_lanes(now, position, outputs);
                self.give_up_slow_dials(now, position, outputs);
            }
        }
    }

    /// Confirms a suspicion once the peer has answered on another path. Until then, the peer itself may be paused.
    fn give_up_dead_lanes(&mut self, now: Time, position: usize, outputs: &mut Outputs) {
        let paths = &mut self.set.paths;
        let Some((kind, since)) = paths[position].health.suspicion else { return };
        if !paths.iter().any(|other| other.is_alive() && other.liveness.answered_at >= since) {
            return;
        }
        let path = &mut paths[position];
        path.give_up_lanes();
        outputs.extend([PathOutput::CancelDials { path: path.id }, PathOutput::Forget { path: path.id }]);
        outputs.extend(fail(path, now, Fault::of_lanes(kind)));
    }

    /// Ends dials early if another path works. That names the fault, and a new SYN notices a repair sooner.
    fn give_up_slow_dials(&mut self, now: Time, position: usize, outputs: &mut Outputs) {
        let paths = &mut self.set.paths;
        if paths[position].unanswered_for(now) < DIAL_TIMEOUT {
            return;
        }
        let id = paths[position].id;
        if !paths.iter().any(|other| other.id != id && other.is_alive()) {
            return;
        }
        let path = &mut paths[position];
        let fault = if path.is_connected {
            let text = "TCP connects, but the handshake gets no answer. Check that the path passes large packets (its \
                        MTU), and that the address belongs to the peer's dwcp-dataplane";
            Fault { kind: PathFault::SmallPackets, text: text.into() }
        } else {
            Fault::of_lanes(PathFault::Silent)
        };
        path.forget_dials();
        path.health.checked_at = Some(now);
        path.health.is_dial_fault = true;
        outputs.push_back(PathOutput::CancelDials { path: id });
        outputs.extend(fail(path, now, fault));
    }
}

/// Records a fault. Returns its log entry if the path had none.
fn fail(path: &mut Path, now: Time, fault: Fault) -> Option<PathOutput> {
    let change = Change::Down(fault.text.clone());
    path.ended_at = now;
    let is_new = path.health.record_failure(now, fault);
    is_new.then(|| PathOutput::Changed { path: path.id, route: path.route.clone(), change })
}

/// The time for a dial while another path works.
const DIAL_TIMEOUT: Time = 5 * SECOND;
