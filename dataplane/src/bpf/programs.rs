//! The loaded eBPF programs with their attachments, maps and log. Dropping them detaches everything that is not pinned.
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Instant;

use aya::{
    Ebpf, EbpfError, EbpfLoader,
    maps::{Array, Map, MapInfo, PerCpuArray, PerCpuValues},
    programs::{Program, ProgramError},
};
use aya_log::EbpfLogger;
use dwcp_abi::bpf::{
    COUNTERS_MAP, Class, Counter, DEPARTURE_COUNTS_MAP, DepartureCounter, Direction, FRAGMENTS_MAP, Flow,
    FlowState, GUARD_COUNTS_MAP, GuardDecision, GuardRules, MALFORMED_MAP, POLICY_STATE_MAP,
    PolicyStateWords, USES_DEPARTURE, counter_index, gap_ns,
};

use super::{
    CoreCounters, FlowReading, GuardMode, GuardPolicy, Options, PathMaps, Policy, Snapshot, Unavailable,
    attach::{Hook, Interfaces, remove_filters},
    flows, guard,
    interfaces::Host,
    log::ToTracing,
    pins::Pins,
    socket::Attachment,
    sparse_array::Maps,
    status::{Report, State},
    tables::{self, Arrays, map_error, open},
};

/// The programs in the kernel.
pub struct Programs {
    ebpf: Ebpf,
    /// `None` if the object has no logging.
    logger: Option<EbpfLogger<ToTracing>>,
    options: Options,
    interfaces: Interfaces,
    socket: Attachment,
    pins: Result<Pins, String>,
    is_persistent: bool,
    wants_persistent: bool,
    guard: Result<bool, String>,
    policy: Policy,
    /// Until the first policy has been applied, the previous process's guard may still be attached.
    has_policy: bool,
    /// Ids of the cgroups in the policy's selectors.
    groups: Vec<Option<u64>>,
    known: BTreeSet<IpAddr>,
    rules: GuardRules,
    arrays: Arrays,
    fq: BTreeSet<u32>,
    path_maps: Option<Arc<PathMaps>>,
    meter: flows::Meter,
    warnings: Vec<String>,
}

impl Programs {
    /// Loads and attaches the first object file that exists, adopting a previous process's pins. [`Programs::apply`]
    /// sets classes and rates.
    ///
    /// # Errors
    /// [`Unavailable`], with a message for the operator. A failure on a single interface is only logged.
    pub fn load(options: Options) -> Result<Self, Unavailable> {
        let pins = match &options.pins {
            Some(location) => Pins::new(&location.root, &location.node),
            None => Err("pinning is not requested".to_owned()),
        };
        let earlier = pins.as_ref().ok().filter(|pins| pins.exist() && pins_are_compatible(&options, pins));
        let (mut ebpf, is_persistent) = match load_object(&options, earlier) {
            Ok(ebpf) => (ebpf, earlier.is_some()),
            Err(error) => {
                // The verifier can reject pinned maps even if their sizes match.
                let Some(pins) = earlier else {
                    return Err(error);
                };
                if !matches!(error, Unavailable::Refused { .. }) {
                    return Err(error);
                }
                tracing::warn!(%error, "cannot reuse the previous process's pins; removing them");
                pins.remove();
                (load_object(&options, None)?, false)
            }
        };
        let logger = match EbpfLogger::init_with_logger(&mut ebpf, ToTracing) {
            Ok(logger) => Some(logger),
            Err(error) => {
                tracing::debug!(%error, "the eBPF programs have no log");
                None
            }
        };
        let mut programs = Self {
            path_maps: PathMaps::take(&mut ebpf).map(Arc::new),
            ebpf,
            logger,
            interfaces: Interfaces::new(options.by_filters),
            socket: Attachment::Off("no policy received yet".to_owned()),
            pins,
            is_persistent,
            wants_persistent: is_persistent,
            guard: Ok(false),
            policy: Policy::default(),
            has_policy: false,
            groups: Vec::new(),
            known: BTreeSet::new(),
            rules: GuardRules::default(),
            arrays: Arrays::new(if is_persistent { Maps::Adopted } else { Maps::New }),
            fq: BTreeSet::new(),
            meter: flows::Meter::default(),
            warnings: Vec::new(),
            options,
        };
        if !is_persistent {
            // Pinned maps keep their contents until the first policy arrives.
            programs.write_tables()?;
        }
        programs.refresh();
        Ok(programs)
    }

    /// Applies a policy, also to open flows. [`Programs::status`] lists anything that could not be applied.
    ///
    /// A disabled policy detaches from interfaces immediately. Each connection gets its original rate back at its next
    /// RTT sample, so the programs must stay loaded until [`Programs::rate_limited_flows`] returns 0.
    ///
    /// # Errors
    /// [`Unavailable::Map`].
    pub fn apply(&mut self, policy: &Policy) -> Result<(), Unavailable> {
        self.policy = policy.effective();
        self.write_tables()?;
        self.set_guard(self.policy.guard)?;
        self.wants_persistent = self.policy.is_persistent();
        self.set_persistent(self.wants_persistent);
        self.attach_socket();
        self.refresh();
        match &self.pins {
            Ok(pins) if self.is_persistent => {
                self.interfaces.remove_stale_pins(pins);
                pins.remove_other_layouts();
            }
            Ok(pins) => {
                // A previous process may have left filters on interfaces that this one never attached to.
                if pins.remove() && self.policy.is_off {
                    remove_filters();
                }
            }
            Err(_) => {}
        }
        self.interfaces.remove_stale_filters();
        self.has_policy = true;
        Ok(())
    }

    /// Counts the open connections that the policy rate-limits.
    ///
    /// # Errors
    /// [`Unavailable::Map`].
    pub fn rate_limited_flows(&self) -> Result<usize, Unavailable> {
        let flows = flows::read(self.ebpf.map(dwcp_abi::bpf::FLOWS_MAP))?;
        let is_limited =
            |flow: &Flow| FlowState::from_number(flow.state) == FlowState::Open && flow.rate_bytes_per_s != 0;
        Ok(flows.iter().filter(|(_, flow)| is_limited(flow)).count())
    }

    /// Sets the peers' addresses. The guard exempts them, and the classifier uses them to recognise lanes.
    ///
    /// # Errors
    /// [`Unavailable::Map`].
    pub fn set_known(&mut self, known: BTreeSet<IpAddr>) -> Result<(), Unavailable> {
        if known == self.known {
            return Ok(());
        }
        self.rules.known_overflow = self.arrays.set_known(&mut self.ebpf, &known)?;
        self.known = known;
        tables::write_guard(&mut self.ebpf, &self.rules)
    }

    /// Tracks changes of interfaces, local addresses and cgroups, and flushes the programs' log. Call it every few
    /// seconds.
    pub fn refresh(&mut self) {
        if let Some(logger) = &mut self.logger {
            logger.flush();
        }
        let host = match Host::scan(&self.options.interfaces) {
            Ok(host) => host,
            Err(error) => {
                tracing::warn!(%error, "cannot list interfaces; keeping the current attachments");
                return;
            }
        };
        let eligible = if self.policy.is_off { BTreeMap::new() } else { host.eligible };
        let is_guarding = matches!(self.guard, Ok(true));
        let hooks = Hook::ALL.into_iter().filter(|hook| *hook != Hook::Guard || is_guarding);
        let pins = if self.is_persistent { self.pins.as_ref().ok() } else { None };
        self.interfaces.reconcile(&mut self.ebpf, eligible, &hooks.collect::<Vec<_>>(), pins);
        if self.has_policy {
            self.interfaces.check_order(&mut self.ebpf);
        }
        if self.socket.is_stale() {
            self.attach_socket();
        }
        if let Err(error) = self.update_host(&host.addresses) {
            tracing::warn!(%error, "cannot update the host's addresses and interfaces in the eBPF maps");
        }
    }

    /// Names of the interfaces that are counted.
    pub fn interfaces(&self) -> impl Iterator<Item = &str> {
        self.interfaces.names()
    }

    /// Reads all counters, by core, direction and class.
    ///
    /// # Errors
    /// [`Unavailable::Map`] if the object is from another version.
    pub fn read(&self) -> Result<Snapshot, Unavailable> {
        let counters: PerCpuArray<_, [u64; 2]> = open(COUNTERS_MAP, self.ebpf.map(COUNTERS_MAP))?;
        let (odd, fragments) = (self.per_core(MALFORMED_MAP, 0)?, self.per_core(FRAGMENTS_MAP, 0)?);
        let pairs = odd.iter().zip(fragments.iter());
        let mut cores: Vec<_> = pairs
            .map(|(&odd, &fragments)| CoreCounters { odd, fragments, ..CoreCounters::default() })
            .collect();
        for direction in Direction::ALL {
            for class in Class::ALL {
                let index = counter_index(direction, class);
                let values = counters.get(&index, 0).map_err(|error| map_error(COUNTERS_MAP, &error))?;
                for (core, &value) in cores.iter_mut().zip(values.iter()) {
                    core.traffic[direction as usize][class as usize] = Counter::from(value);
                }
            }
        }
        Ok(Snapshot { cores })
    }

    /// The flow table, busiest first.
    ///
    /// # Errors
    /// [`Unavailable::Map`].
    pub fn flows(&mut self, now: Instant) -> Result<Vec<FlowReading>, Unavailable> {
        self.meter.read(self.ebpf.map(dwcp_abi::bpf::FLOWS_MAP), now)
    }

    /// The guard's counters, indexed by [`GuardDecision`].
    ///
    /// # Errors
    /// [`Unavailable::Map`].
    pub fn guarded(&self) -> Result<[u64; GuardDecision::COUNT as usize], Unavailable> {
        self.totals(GUARD_COUNTS_MAP)
    }

    /// Counts of packets that were delayed, and that were dropped beyond the horizon.
    ///
    /// # Errors
    /// [`Unavailable::Map`].
    pub fn departures(&self) -> Result<[u64; DepartureCounter::COUNT as usize], Unavailable> {
        self.totals(DEPARTURE_COUNTS_MAP)
    }

    /// The maps for the rates of paths, if the policy wants them enforced and an interface has `fq`.
    #[must_use]
    pub fn path_maps(&self) -> Option<Arc<PathMaps>> {
        if self.policy.paces_paths && !self.fq.is_empty() { self.path_maps.clone() } else { None }
    }

    /// Whether the socket program is attached.
    #[must_use]
    pub fn paces(&self) -> bool {
        matches!(self.socket, Attachment::On { .. })
    }

    /// Whether the peer port is guarded.
    #[must_use]
    pub fn guards(&self) -> bool {
        matches!(self.guard, Ok(true))
    }

    /// Lists programs, maps, attachments and problems.
    #[must_use]
    pub fn report(&self) -> Report {
        let uses_departure =
            self.path_maps().is_some() || self.switch().is_ok_and(|[uses, _]| uses & USES_DEPARTURE != 0);
        Report::of(&State {
            ebpf: &self.ebpf,
            interfaces: &self.interfaces,
            socket: &self.socket,
            pins: self.pins.as_ref().map_err(String::as_str),
            is_persistent: self.is_persistent,
            wants_persistent: self.wants_persistent,
            guard: self.guard.as_ref().map_err(String::as_str),
            guarded: self.guarded().unwrap_or_default(),
            fq: self.fq.len(),
            uses_departure,
            departures: self.departures().unwrap_or_default(),
            warnings: &self.warnings,
        })
    }

    fn switch(&self) -> Result<PolicyStateWords, Unavailable> {
        let table: Array<_, PolicyStateWords> = open(POLICY_STATE_MAP, self.ebpf.map(POLICY_STATE_MAP))?;
        table.get(&0, 0).map_err(|error| map_error(POLICY_STATE_MAP, &error))
    }

    fn totals<const N: usize>(&self, name: &'static str) -> Result<[u64; N], Unavailable> {
        let mut totals = [0; N];
        for (index, total) in totals.iter_mut().enumerate() {
            let values = self.per_core(name, index as u32)?;
            *total = values.iter().fold(0, |sum: u64, &value| sum.wrapping_add(value));
        }
        Ok(totals)
    }

    /// Reads one per-CPU counter.
    fn per_core(&self, name: &'static str, index: u32) -> Result<PerCpuValues<u64>, Unavailable> {
        let map: PerCpuArray<_, u64> = open(name, self.ebpf.map(name))?;
        map.get(&index, 0).map_err(|error| map_error(name, &error))
    }

    fn attach_socket(&mut self) {
        let pins = if self.is_persistent { self.pins.as_ref().ok() } else { None };
        self.socket.set(&mut self.ebpf, self.policy.cgroup.as_deref(), pins);
    }

    fn write_tables(&mut self) -> Result<(), Unavailable> {
        // Resolve the ids before writing the tables, so that the next refresh detects a concurrent change.
        self.groups = tables::groups(&self.policy);
        let (policy, ports) = (&self.policy, &self.options.ports);
        self.warnings = tables::write(&mut self.ebpf, policy, ports, &mut self.arrays)?;
        for complaint in &self.warnings {
            tracing::warn!(complaint, "a selector is not fully applied");
        }
        Ok(())
    }

    fn set_guard(&mut self, policy: GuardPolicy) -> Result<(), Unavailable> {
        let port = self.options.ports.first().map(|&(port, _)| port);
        self.guard = match (policy.mode, port) {
            (GuardMode::Off, _) => Ok(false),
            (_, None) => Err("this node has no listening port".to_owned()),
            (GuardMode::On, Some(port)) => guard::refusal(port).map_or(Ok(true), Err),
            (GuardMode::Forced, Some(_)) => Ok(true),
        };
        if let Err(reason) = &self.guard {
            tracing::warn!(reason, "the peer port is not guarded");
        }
        let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get) as u64;
        let known_overflow = self.rules.known_overflow;
        self.rules = match (&self.guard, port) {
            (Ok(true), Some(port)) => GuardRules {
                port: u64::from(port),
                source_gap_ns: gap_ns(u64::from(policy.source_per_s)),
                total_gap_ns: gap_ns((u64::from(policy.total_per_s) / cores).max(1)),
                tick_ns: guard::tick_ns(),
                known_overflow,
            },
            _ => GuardRules { known_overflow, ..GuardRules::default() },
        };
        tables::write_guard(&mut self.ebpf, &self.rules)
    }

    /// Pins or unpins everything.
    fn set_persistent(&mut self, is_persistent: bool) {
        let Ok(pins) = &self.pins else { return };
        if is_persistent == self.is_persistent {
            return;
        }
        if is_persistent {
            let pinned = pins.create().map_err(|error| error.to_string()).and_then(|()| {
                self.ebpf.maps().filter(|(name, _)| is_shared(name)).try_for_each(|(name, map)| {
                    map.pin(pins.map(name)).map_err(|error| format!("{name}: {error}"))
                })
            });
            if let Err(reason) = pinned {
                tracing::warn!(reason, "cannot pin the eBPF maps; pacing stops when the dataplane exits");
                pins.remove();
                self.pins = Err(reason);
                return;
            }
        }
        self.is_persistent = is_persistent;
        let pins = if is_persistent { Some(pins) } else { None };
        self.interfaces.set_pins(pins);
        self.socket.set_pins(pins);
    }

    /// Updates the maps with the host's addresses, cgroups and `fq` interfaces.
    fn update_host(&mut self, addresses: &BTreeSet<IpAddr>) -> Result<(), Unavailable> {
        self.arrays.set_local(&mut self.ebpf, addresses)?;
        if tables::groups(&self.policy) != self.groups {
            self.write_tables()?;
        }
        let disciplines = match dwcp_sys::qdisc::disciplines() {
            Ok(disciplines) => disciplines,
            Err(error) => {
                tracing::debug!(%error, "cannot list queueing disciplines");
                return Ok(());
            }
        };
        let ours: BTreeSet<u32> = self.interfaces.indices().collect();
        self.fq = &dwcp_sys::qdisc::with_fq(&disciplines) & &ours;
        self.arrays.set_fq(&mut self.ebpf, &self.fq)
    }
}

impl std::fmt::Debug for Programs {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Programs").field("interfaces", &self.interfaces).finish_non_exhaustive()
    }
}

/// Whether the pinned maps have the sizes that this version expects. If not, all pins are removed.
fn pins_are_compatible(options: &Options, pins: &Pins) -> bool {
    // This only creates temporary maps; it loads no programs.
    let fresh =
        options.objects.iter().find(|path| path.is_file()).and_then(|path| Ebpf::load_file(path).ok());
    let Some(fresh) = fresh else { return true };
    let fits = |name: &str| {
        let Some(wanted) = fresh.map(name).and_then(shape) else { return false };
        // The loader creates missing maps.
        MapInfo::from_pin(pins.map(name)).map_or(true, |found| shape_of(&found) == wanted)
    };
    let Some(name) = SHARED_MAPS.into_iter().find(|name| !fits(name)) else { return true };
    tracing::warn!(map = name, "a pinned map has a different layout; removing the pins");
    pins.remove();
    false
}

/// Key size, value size and maximum number of entries.
fn shape(map: &Map) -> Option<[u32; 3]> {
    let data = match map {
        Map::Array(data)
        | Map::HashMap(data)
        | Map::LruHashMap(data)
        | Map::PerCpuArray(data)
        | Map::SkStorage(data) => data,
        _ => return None,
    };
    data.info().ok().map(|info| shape_of(&info))
}

fn shape_of(info: &MapInfo) -> [u32; 3] {
    [info.key_size(), info.value_size(), info.max_entries()]
}

/// Loads the object and all its programs, reusing the maps pinned in `earlier`.
fn load_object(options: &Options, earlier: Option<&Pins>) -> Result<Ebpf, Unavailable> {
    let file = options.objects.iter().find(|path| path.is_file());
    if file.is_none() && !options.objects.is_empty() {
        return Err(Unavailable::NoObject { tried: super::listed(&options.objects) });
    }
    let path = file.map_or_else(|| "the embedded object".to_owned(), |file| file.display().to_string());
    let mut loader = EbpfLoader::new();
    if let Some(pins) = earlier {
        for name in SHARED_MAPS {
            loader.map_pin_path(name, pins.map(name));
        }
    }
    let loaded = match file {
        Some(file) => loader.load_file(file),
        None => loader.load(super::EMBEDDED_OBJECT),
    };
    let mut ebpf = loaded.map_err(|error| super::load_error(&path, &error))?;
    for (_, program) in ebpf.programs_mut() {
        load_program(program).map_err(|error| super::load_error(&path, &error))?;
    }
    Ok(ebpf)
}

fn load_program(program: &mut Program) -> Result<(), EbpfError> {
    let loaded = match program {
        Program::SchedClassifier(program) => program.load(),
        Program::SockOps(program) => program.load(),
        // DWCP's object has no other program types.
        _ => Err(ProgramError::UnexpectedProgramType),
    };
    Ok(loaded?)
}

fn is_shared(name: &str) -> bool {
    SHARED_MAPS.contains(&name)
}

/// Maps that hold the policy, which the next dataplane adopts. Counters and the log buffer are recreated at each start.
const SHARED_MAPS: [&str; 17] = [
    dwcp_abi::bpf::PORTS_MAP,
    dwcp_abi::bpf::DSCP_MAP,
    dwcp_abi::bpf::TUPLES_MAP,
    dwcp_abi::bpf::MARKS_MAP,
    dwcp_abi::bpf::CGROUPS_MAP,
    dwcp_abi::bpf::POLICY_MAP,
    dwcp_abi::bpf::POLICY_STATE_MAP,
    dwcp_abi::bpf::FLOWS_MAP,
    dwcp_abi::bpf::SAVED_RATES_MAP,
    dwcp_abi::bpf::DEPARTURES_MAP,
    dwcp_abi::bpf::FQ_MAP,
    dwcp_abi::bpf::GUARD_MAP,
    dwcp_abi::bpf::KNOWN_MAP,
    dwcp_abi::bpf::KNOWN_OVERFLOW_MAP,
    dwcp_abi::bpf::LOCAL_MAP,
    dwcp_abi::bpf::SOURCES_MAP,
    dwcp_abi::bpf::TOTAL_MAP,
];
