//! Loads, reconfigures and unloads the eBPF programs as the policy changes, and publishes their counters and state.
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_abi::bpf::{Class, Direction, GuardDecision};
use dwcp_abi::shm::{FlowRecord, NodeCounter, NodeStats, ProgramFlag};
use dwcp_sys::ipc::NodeRegion;

use super::{Interfaces, Loading, Options, PathMaps, PinLocation, Policy, Programs, Report, Unavailable};
use crate::network::rdma::NO_CONFIG;

/// Manages the eBPF programs.
pub(crate) struct Kernel {
    objects: Vec<PathBuf>,
    node: String,
    programs: Option<Programs>,
    /// A load in progress. The policy that is current when it finishes is applied.
    loading: Option<Loading>,
    policy: Policy,
    /// The report to show while no programs are active.
    inactive_report: Option<Report>,
    /// When the policy was disabled and the programs began restoring the connections' original rates.
    disabled_at: Option<Instant>,
    read: Option<Instant>,
}

impl Default for Kernel {
    fn default() -> Self {
        Self::new(super::object_candidates())
    }
}

impl Kernel {
    /// Loads nothing yet. The programs will come from the first of these files that exists.
    fn new(objects: Vec<PathBuf>) -> Self {
        let policy = Policy::default();
        let node = String::new();
        let (programs, loading, inactive_report) = (None, None, None);
        Self { objects, node, programs, loading, policy, inactive_report, disabled_at: None, read: None }
    }

    /// Applies the policy now, or once loading finishes (see [`Kernel::poll_load`]). Lanes on the listening `ports` are
    /// classified as bulk. Pins are stored under the name `node`.
    ///
    /// Returns the status line for operators.
    pub(crate) fn apply(&mut self, policy: &Policy, ports: &[u16], node: &str) -> String {
        let is_same = self.policy == *policy;
        self.policy = policy.clone();
        node.clone_into(&mut self.node);
        if policy.is_off {
            self.inactive_report = Some(Report::off(OFF));
            match self.programs.take() {
                Some(programs) => self.disable(Ok(programs)),
                // A previous process's pins still limit connections, and only loaded programs can restore their rates.
                None if super::is_pinned(&pins(node)) => drop(self.load(ports)),
                None => {}
            }
            return format!("ebpf classifier\toff\t{OFF}\n");
        }
        match self.programs.take() {
            Some(programs) if is_same => {
                self.programs = Some(programs);
                self.text()
            }
            Some(programs) => self.activate(Ok(programs)),
            None => self.load(ports),
        }
    }

    /// Adopts the programs if loading has finished, and returns the status line. This is cheap, so call it often.
    pub(crate) fn poll_load(&mut self) -> Option<String> {
        let loaded = self.loading.as_ref()?.finished()?;
        self.loading = None;
        if self.policy.is_off {
            self.disable(loaded);
            return None;
        }
        Some(self.activate(loaded))
    }

    /// Disables the policy. The programs stay loaded until all rates are restored; see [`Kernel::publish`].
    fn disable(&mut self, loaded: Result<Programs, Unavailable>) {
        let left = loaded.and_then(|mut programs| programs.apply(&self.policy).map(|()| programs));
        self.programs = left.ok();
        self.unload_if_done();
    }

    /// Unloads the programs of a disabled policy once no connection is still rate-limited.
    fn unload_if_done(&mut self) {
        let held = self.programs.as_ref().and_then(|programs| programs.rate_limited_flows().ok());
        let waited = self.disabled_at.get_or_insert_with(Instant::now).elapsed();
        self.inactive_report = Some(match held {
            Some(held @ 1..) if waited < UNLOAD_DELAY_MAX => Report::off(&format!(
                "{OFF}; {held} connections get their original rates back at the next ACK"
            )),
            // The flow table evicts entries. This delay lets active connections that it no longer lists get an RTT
            // sample.
            Some(_) if waited < UNLOAD_DELAY_MIN => Report::off(OFF),
            Some(_) | None => {
                (self.programs, self.disabled_at) = (None, None);
                super::unpin_all(&pins(&self.node));
                Report::off(OFF)
            }
        });
    }

    fn load(&mut self, ports: &[u16]) -> String {
        if self.loading.is_none() {
            let options = Options {
                objects: self.objects.clone(),
                interfaces: Interfaces::External,
                ports: ports.iter().map(|&port| (port, Class::Bulk)).collect(),
                pins: Some(pins(&self.node)),
                by_filters: false,
            };
            match Loading::start(options) {
                Ok(loading) => self.loading = Some(loading),
                Err(error) => return self.activate(Err(error)),
            }
        }
        self.inactive_report = Some(Report::off(LOADING));
        format!("ebpf classifier\toff\t{LOADING}\n")
    }

    fn activate(&mut self, loaded: Result<Programs, Unavailable>) -> String {
        let applied = loaded.and_then(|mut programs| programs.apply(&self.policy).map(|()| programs));
        match applied {
            Ok(programs) => {
                (self.programs, self.disabled_at) = (Some(programs), None);
                self.text()
            }
            Err(error) => {
                tracing::warn!(%error, "packets are not counted by class; everything else works");
                self.inactive_report = Some(error.report());
                format!("ebpf classifier\toff\t{error}\n")
            }
        }
    }

    fn text(&self) -> String {
        let interfaces: Vec<&str> = self.programs.iter().flat_map(Programs::interfaces).collect();
        format!("ebpf classifier\ton\tcount on {}\n", interfaces.join(", "))
    }

    /// The maps for the rates of paths, if the programs can enforce them.
    pub(crate) fn path_maps(&self) -> Option<Arc<PathMaps>> {
        self.programs.as_ref()?.path_maps()
    }

    /// Sets the peers' addresses.
    pub(crate) fn set_peer_addresses(&mut self, addresses: BTreeSet<IpAddr>) {
        let Some(programs) = &mut self.programs else { return };
        if let Err(error) = programs.set_known(addresses) {
            tracing::warn!(%error, "cannot write the peers' addresses to the eBPF maps");
        }
    }

    /// Adds the programs' counters to `stats`. About once a second, also publishes flows and program state.
    pub(crate) fn publish(&mut self, stats: &mut NodeStats, region: &NodeRegion, now_ns: u64) {
        let is_off = self.policy.is_off;
        if !is_off
            && let Some(programs) = self.programs.as_ref()
            && let Err(error) = count(programs, stats)
        {
            tracing::warn!(%error, "cannot read the eBPF counters; unloading the programs");
            self.inactive_report = Some(error.report());
            self.programs = None;
        }
        let now = Instant::now();
        if self.read.is_some_and(|at| now.duration_since(at) < READ_INTERVAL) {
            return;
        }
        self.read = Some(now);
        if is_off && self.programs.is_some() {
            self.unload_if_done();
        }
        let mut programs = if is_off { None } else { self.programs.as_mut() };
        if let Some(programs) = &mut programs {
            programs.refresh();
        }
        let report = match (&programs, &self.inactive_report) {
            (Some(programs), _) => programs.report(),
            (None, Some(inactive_report)) => inactive_report.clone(),
            (None, None) => Report::off(NO_CONFIG),
        };
        region.kernel_writer().publish(report.text());
        let flows = programs.map_or(Ok(Vec::new()), |programs| programs.flows(now));
        match flows {
            Ok(flows) => {
                let records = flows.iter().map(|reading| FlowRecord {
                    key: reading.key,
                    flow: reading.flow,
                    bytes_per_s: reading.bytes_per_s,
                });
                region.flows_writer().publish(records, flows.len() as u64, now_ns);
            }
            Err(error) => tracing::debug!(%error, "cannot read flows"),
        }
    }
}

fn count(programs: &Programs, stats: &mut NodeStats) -> Result<(), Unavailable> {
    let snapshot = programs.read()?;
    stats.set(NodeCounter::MalformedPackets, snapshot.odd());
    stats.set(NodeCounter::Fragments, snapshot.fragments());
    for (core, counters) in snapshot.cores.iter().enumerate() {
        for direction in Direction::ALL {
            for class in Class::ALL {
                stats.set_flow(core, direction, class, counters.counter(direction, class));
            }
        }
    }
    let mut flags = ProgramFlag::ClassifyIngress.bit() | ProgramFlag::ClassifyEgress.bit();
    if programs.paces() {
        flags |= ProgramFlag::SocketOperations.bit();
    }
    if programs.guards() {
        flags |= ProgramFlag::Guard.bit();
    }
    stats.set(NodeCounter::Programs, flags);
    let guarded = programs.guarded()?;
    let sum = |which: [GuardDecision; 2]| which.iter().map(|&one| guarded[one as usize]).sum();
    stats.set(NodeCounter::GuardPassed, sum([GuardDecision::Known, GuardDecision::Unknown]));
    stats.set(NodeCounter::GuardDropped, sum([GuardDecision::SourceRate, GuardDecision::TotalRate]));
    let [delayed, dropped] = programs.departures()?;
    stats.set(NodeCounter::DeparturesDelayed, delayed);
    stats.set(NodeCounter::DeparturesDropped, dropped);
    Ok(())
}

/// Whether a status line only says that the programs are not ready yet.
pub(crate) fn is_loading(status_line: &str) -> bool {
    status_line.ends_with(LOADING)
}

/// The pin directory and name of a node.
fn pins(node: &str) -> PinLocation {
    let root = PINS_ROOTS.into_iter().map(PathBuf::from).find(|root| root.exists());
    PinLocation { root: root.unwrap_or_else(|| PathBuf::from(PINS_ROOTS[1])), node: node.to_owned() }
}

const OFF: &str = "ebpf.enabled is false";
pub(crate) const LOADING: &str = "the kernel is still verifying the programs";
/// Interval for reading flows and program state. Each reading costs one or two system calls per flow.
const READ_INTERVAL: Duration = Duration::from_secs(1);
/// Minimum time for which the programs stay loaded after the policy is disabled.
const UNLOAD_DELAY_MIN: Duration = Duration::from_secs(2);
/// Maximum time to wait for idle connections to get their rates back.
const UNLOAD_DELAY_MAX: Duration = Duration::from_secs(600);
/// Candidate directories for pins. The first is the systemd unit's bind mount, which exists because the user dwcp
/// cannot traverse the real path. The second is the real path.
const PINS_ROOTS: [&str; 2] = ["/run/dwcp-bpf", "/sys/fs/bpf/dwcp"];

#[cfg(test)]
mod tests {
    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(60);

    fn settled(kernel: &mut Kernel) -> String {
        let deadline = Instant::now() + TIMEOUT;
        loop {
            if let Some(text) = kernel.poll_load() {
                return text;
            }
            assert!(Instant::now() < deadline, "loading timed out");
            std::thread::yield_now();
        }
    }

    #[test]
    fn the_load_result_is_reported_only_if_ebpf_is_still_enabled() {
        let mut kernel = Kernel::new(vec![PathBuf::from("/nonexistent/object")]);
        let (on, off) = (Policy::default(), Policy { is_off: true, ..Policy::default() });
        assert!(is_loading(kernel.apply(&on, &[], "features-test").trim_end()));
        // Another configuration does not start a second thread.
        assert!(kernel.apply(&on, &[], "features-test").contains(LOADING));
        assert!(settled(&mut kernel).contains("/nonexistent/object"));
        assert_eq!(kernel.poll_load(), None);
        assert!(kernel.apply(&on, &[], "features-test").contains(LOADING));
        assert!(kernel.apply(&off, &[], "features-test").contains("ebpf.enabled"));
        let deadline = Instant::now() + TIMEOUT;
        while kernel.loading.is_some() {
            assert_eq!(kernel.poll_load(), None);
            assert!(Instant::now() < deadline, "loading timed out");
        }
        assert!(kernel.apply(&on, &[], "features-test").contains(LOADING));
        assert!(settled(&mut kernel).contains("/nonexistent/object"));
    }
}
