//! Computes the tuning steps from host information. It changes nothing.
use dwcp_config::{Config, Cores, LaneCongestion};
use serde::{Deserialize, Serialize};

use super::facts::{self, HostInfo, Interface};
use super::tools;
use crate::arguments::TuneKind;

/// The steps to apply, and notes on settings that are suboptimal but left unchanged.
#[derive(Debug, Clone, Default)]
pub(super) struct TuningPlan {
    pub(super) steps: Vec<Step>,
    /// One line each.
    pub(super) notes: Vec<String>,
}

/// One change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Step {
    pub(super) kind: TuneKind,
    pub(super) change: Change,
    /// The current value.
    pub(super) current: String,
    /// The target value.
    pub(super) wanted: String,
    /// The reason shown to the user.
    pub(super) why: String,
}

/// The setting that a step changes from `current` to `wanted`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Change {
    /// A file in /proc or /sys, given by its path without the leading slash.
    File(String),
    /// The qdisc of an interface with `queues` transmit queues. Deleting it restores the kernel's default.
    Discipline { interface: String, queues: u32 },
    /// Both rings of an interface, `rx N tx N`.
    Rings { interface: String },
    /// `AllowedCPUs` of a systemd unit, until the next boot.
    AllowedCores { unit: String },
}

impl Change {
    /// Its unique display name.
    pub(super) fn name(&self) -> String {
        match self {
            Self::File(path) => match path.strip_prefix("proc/sys/") {
                Some(name) => name.replace('/', "."),
                None => format!("/{path}"),
            },
            Self::Discipline { interface, .. } => format!("queueing of {interface}"),
            Self::Rings { interface } => format!("rings of {interface}"),
            Self::AllowedCores { unit } => format!("AllowedCPUs of {unit}"),
        }
    }

    /// Whether two strings denote the same value. CPU sets are read back in a different notation than they are written.
    pub(super) fn is_same(&self, one: &str, other: &str) -> bool {
        let cores = match self {
            Self::File(path) if path.ends_with("/xps_cpus") => facts::masked,
            Self::File(path) if path.ends_with("/smp_affinity_list") => facts::list,
            Self::AllowedCores { .. } => facts::list,
            Self::File(_) | Self::Discipline { .. } | Self::Rings { .. } => return one == other,
        };
        cores(one) == cores(other)
    }
}

/// All useful steps for this host and configuration, restricted to the kinds in `only` unless that is empty.
pub(super) fn plan(facts: &HostInfo, config: &Config, only: &[TuneKind]) -> TuningPlan {
    let mut plan = TuningPlan::default();
    plan.sysctls(facts, config);
    plan.hugepages(facts, config);
    if facts.lacks_fq {
        plan.notes
            .push("this kernel has no fq: per-peer rates (`classes.*.peer_rate`) have no effect".into());
    }
    for interface in &facts.interfaces {
        if !facts.lacks_fq {
            plan.discipline(interface);
        }
        plan.interrupts(facts, interface);
        plan.transmit_queues(interface);
        plan.rings(interface);
    }
    if facts.interfaces.is_empty() {
        plan.notes.push("no interface with a device is up: specify one with --interface".into());
    }
    plan.cores(facts, config);
    if !only.is_empty() {
        plan.steps.retain(|step| only.contains(&step.kind));
    }
    plan
}

impl TuningPlan {
    fn step(&mut self, kind: TuneKind, change: Change, current: &str, wanted: String, why: &str) {
        if !change.is_same(current, &wanted) {
            self.steps.push(Step { kind, change, current: current.to_owned(), wanted, why: why.to_owned() });
        }
    }

    fn sysctl(&mut self, facts: &HostInfo, name: &str, why: &str, wanted: impl Fn(&str) -> Option<String>) {
        let Some(current) = facts.sysctls.get(name) else { return };
        let current = current.split_whitespace().collect::<Vec<_>>().join(" ");
        if let Some(wanted) = wanted(&current) {
            self.step(TuneKind::Sysctl, Change::File(format!("proc/sys/{name}")), &current, wanted, why);
        }
    }

    fn sysctls(&mut self, facts: &HostInfo, config: &Config) {
        let at_least = |current: &str| {
            let value = current.parse::<u64>().ok()?;
            (value < WINDOW_BYTES).then(|| WINDOW_BYTES.to_string())
        };
        let window = "10 Gbit/s at 25 ms RTT needs 32 MB in flight; only the maximum is raised";
        self.sysctl(facts, "net/core/rmem_max", window, at_least);
        self.sysctl(facts, "net/core/wmem_max", window, at_least);
        for name in ["net/ipv4/tcp_rmem", "net/ipv4/tcp_wmem"] {
            self.sysctl(facts, name, window, |current| {
                let fields: Vec<u64> = current.split(' ').map(str::parse).collect::<Result<_, _>>().ok()?;
                let &[least, first, most] = &fields[..] else { return None };
                (most < WINDOW_BYTES).then(|| format!("{least} {first} {WINDOW_BYTES}"))
            });
        }
        let warm = "idle lanes keep their congestion window";
        self.sysctl(facts, "net/ipv4/tcp_slow_start_after_idle", warm, |_| Some("0".into()));
        let paced = "interfaces that come up later also enforce departure times";
        self.sysctl(facts, "net/core/default_qdisc", paced, |_| (!facts.lacks_fq).then(|| "fq".into()));
        let wanted = match config.transport.congestion_algorithm {
            LaneCongestion::Auto | LaneCongestion::Bbr => "bbr",
            LaneCongestion::Cubic => "cubic",
            LaneCongestion::Reno => "reno",
            LaneCongestion::Host => return,
        };
        if facts.congestion.is_empty() {
            return;
        }
        if !facts.congestion.iter().any(|name| name == wanted) {
            self.notes.push(format!("congestion control {wanted} is not available: `modprobe tcp_{wanted}`"));
            return;
        }
        let why = "the node's configured algorithm, for connections that do not select one";
        self.sysctl(facts, "net/ipv4/tcp_congestion_control", why, |_| Some(wanted.into()));
    }

    fn hugepages(&mut self, facts: &HostInfo, config: &Config) {
        let Some(pool) = &facts.hugepages else { return };
        let Some(wanted) = pool.wanted(config) else { return };
        let why = "the dataplane's buffers use them and need fewer TLB entries";
        self.step(
            TuneKind::Hugepages,
            Change::File(pool.file.clone()),
            &pool.setting,
            wanted.to_string(),
            why,
        );
    }

    fn discipline(&mut self, interface: &Interface) {
        let Some((kind, is_the_kernels)) = &interface.discipline else { return };
        if tools::has_fq(kind, &interface.leaves) {
            return;
        }
        let name = &interface.name;
        if !is_the_kernels {
            self.notes.push(format!("{name}: the qdisc {kind} was configured manually and is left alone"));
            return;
        }
        let current = tools::queueing(kind, &interface.leaves);
        if current == "mq" {
            self.notes.push(format!("{name}: its queues have different qdiscs and are left alone"));
            return;
        }
        let queues = interface.transmit.len().max(1) as u32;
        let change = Change::Discipline { interface: name.clone(), queues };
        let why = "enforces departure times, for per-peer rates and TCP pacing without per-socket timers";
        let wanted = if queues > 1 { "mq, fq on each queue" } else { "fq" };
        self.step(TuneKind::Fq, change, &current, wanted.into(), why);
    }

    fn interrupts(&mut self, facts: &HostInfo, interface: &Interface) {
        if interface.interrupts.is_empty() || interface.near.len() < 2 {
            return;
        }
        if facts.has_irqbalance {
            let name = &interface.name;
            self.notes.push(format!("{name}: irqbalance manages its interrupts, so they are left alone"));
            return;
        }
        let why = "each queue gets one core local to the NIC, so packets stay in its caches";
        for (place, (number, current)) in interface.interrupts.iter().enumerate() {
            let core = interface.near[place % interface.near.len()];
            let change = Change::File(format!("proc/irq/{number}/smp_affinity_list"));
            self.step(TuneKind::Irq, change, current, core.to_string(), why);
        }
    }

    fn transmit_queues(&mut self, interface: &Interface) {
        let queues = interface.transmit.len();
        if queues < 2 {
            return;
        }
        let why = "each core sends through its own queue, without lock contention";
        for (queue, current) in interface.transmit.iter().enumerate() {
            // Distribute by position, not CPU number: the CPUs local to a NIC may all be even.
            let cores = interface.near.iter().copied().skip(queue).step_by(queues);
            let change = Change::File(format!("sys/class/net/{}/queues/tx-{queue}/xps_cpus", interface.name));
            self.step(TuneKind::Xps, change, current, mask(cores, current), why);
        }
    }

    fn rings(&mut self, interface: &Interface) {
        let Some([receive, transmit]) = interface.rings else { return };
        let wanted = |(now, most): (u32, u32)| now.max(most.min(RING_ENTRIES));
        let text = |receive, transmit| format!("rx {receive} tx {transmit}");
        let change = Change::Rings { interface: interface.name.clone() };
        let why = "bursts of a fast link wait in the ring instead of being dropped";
        let (now, wanted) = (text(receive.0, transmit.0), text(wanted(receive), wanted(transmit)));
        self.step(TuneKind::Rings, change, &now, wanted, why);
    }

    fn cores(&mut self, facts: &HostInfo, config: &Config) {
        if facts.slices.is_empty() {
            self.notes.push("no systemd: cores cannot be reserved for the dataplane".into());
            return;
        }
        let Cores::List(own) = &config.dataplane.cores else {
            self.notes
                .push("dataplane.cores is auto: list cores there to reserve them for the dataplane".into());
            return;
        };
        let others: Vec<String> =
            facts.cores.iter().filter(|core| !own.contains(core)).map(u16::to_string).collect();
        if others.is_empty() {
            self.notes.push("dataplane.cores lists every core: none is left for other processes".into());
            return;
        }
        let why = "other processes stay off the workers' cores; the node's own slice may use all";
        for (unit, current) in &facts.slices {
            let change = Change::AllowedCores { unit: unit.clone() };
            self.step(TuneKind::Cpus, change, current, others.join(" "), why);
        }
    }
}

/// Formats a CPU mask as the kernel does: 32-bit hexadecimal words, most significant first, as wide as `like`.
fn mask(cores: impl Iterator<Item = u16>, like: &str) -> String {
    let cores: Vec<u16> = cores.collect();
    let most = cores.iter().copied().max().unwrap_or(0);
    let words = like.split(',').count().max(usize::from(most) / 32 + 1);
    let mut bits = vec![0_u32; words];
    for core in cores {
        bits[usize::from(core) / 32] |= 1 << (core % 32);
    }
    let mut text: Vec<String> = bits.iter().rev().map(|word| format!("{word:08x}")).collect();
    // The first word has only as many digits as the machine's CPUs need.
    if words == like.split(',').count() {
        let digits = like.split(',').next().map_or(1, str::len).max(1);
        text[0] = format!("{:0digits$x}", bits[words - 1]);
    }
    text.join(",")
}

/// The files read under /proc/sys.
pub(super) const SYSCTLS: [&str; 7] = [
    "net/core/rmem_max",
    "net/core/wmem_max",
    "net/core/default_qdisc",
    "net/ipv4/tcp_rmem",
    "net/ipv4/tcp_wmem",
    "net/ipv4/tcp_slow_start_after_idle",
    "net/ipv4/tcp_congestion_control",
];
/// Maximum socket buffer size; the same as in the packages' sysctl file.
pub(crate) const WINDOW_BYTES: u64 = 32 << 20;
/// Larger rings only add queueing delay.
const RING_ENTRIES: u32 = 4096;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tune::facts;

    fn of_machine(config: &Config) -> TuningPlan {
        let machine = facts::tests::machine();
        plan(&HostInfo::read(machine.path(), &[], None), config, &[])
    }

    fn summary(plan: &TuningPlan) -> Vec<(String, &str, &str)> {
        plan.steps
            .iter()
            .map(|step| (step.change.name(), step.current.as_str(), step.wanted.as_str()))
            .collect()
    }

    #[test]
    fn a_machine_out_of_the_box() {
        let plan = of_machine(&Config::default());
        let expected = [
            ("net.core.rmem_max", "4194304", "33554432"),
            ("net.ipv4.tcp_rmem", "4096 131072 6291456", "4096 131072 33554432"),
            ("net.ipv4.tcp_wmem", "4096 16384 4194304", "4096 16384 33554432"),
            ("net.ipv4.tcp_slow_start_after_idle", "1", "0"),
            ("net.core.default_qdisc", "pfifo_fast", "fq"),
            ("net.ipv4.tcp_congestion_control", "cubic", "bbr"),
            ("vm.nr_hugepages", "2", "84"),
            ("/proc/irq/41/smp_affinity_list", "0-3", "0"),
            ("/proc/irq/42/smp_affinity_list", "0-3", "1"),
            ("/sys/class/net/eth0/queues/tx-0/xps_cpus", "0", "5"),
            ("/sys/class/net/eth0/queues/tx-1/xps_cpus", "0", "a"),
        ];
        assert_eq!(
            summary(&plan),
            expected.map(|(name, current, wanted)| (name.to_owned(), current, wanted))
        );
        assert_eq!(plan.notes, ["no systemd: cores cannot be reserved for the dataplane"]);
    }

    #[test]
    fn only_selected_kinds_are_planned() {
        let machine = facts::tests::machine();
        let facts = HostInfo::read(machine.path(), &[], None);
        let plan = plan(&facts, &Config::default(), &[TuneKind::Xps]);
        assert!(plan.steps.len() == 2 && plan.steps.iter().all(|step| step.kind == TuneKind::Xps));
    }

    fn with_interface(interface: Interface) -> TuningPlan {
        let facts = HostInfo { interfaces: vec![interface], ..HostInfo::default() };
        plan(&facts, &Config::default(), &[])
    }

    #[test]
    fn a_manually_configured_qdisc_is_left_alone() {
        let interface = |kind: &str, is_the_kernels, leaves: &[&str]| Interface {
            name: "eth0".into(),
            discipline: Some((kind.into(), is_the_kernels)),
            leaves: leaves.iter().map(|leaf| (*leaf).to_owned()).collect(),
            ..Interface::default()
        };
        assert_eq!(summary(&with_interface(interface("fq_codel", true, &[])))[0].2, "fq");
        for fine in [interface("fq", false, &[]), interface("mq", true, &["fq", "fq"])] {
            assert!(with_interface(fine).steps.is_empty());
        }
        let chosen = with_interface(interface("htb", false, &["fq_codel"]));
        assert!(chosen.steps.is_empty() && chosen.notes[0].contains("htb"), "{chosen:?}");
    }

    #[test]
    fn every_queue_has_cores_whatever_their_numbers() {
        let (transmit, near) = (vec!["00".to_owned(); 2], vec![0, 2, 4, 6]);
        let plan = with_interface(Interface { name: "eth0".into(), transmit, near, ..Interface::default() });
        assert_eq!(summary(&plan).iter().map(|step| step.2).collect::<Vec<_>>(), ["11", "44"]);
    }

    #[test]
    fn a_kernel_without_fq_is_not_asked_for_it() {
        let kernels = Some(("pfifo_fast".to_owned(), true));
        let interface = Interface { name: "eth0".into(), discipline: kernels, ..Interface::default() };
        let sysctls = [("net/core/default_qdisc".to_owned(), "pfifo_fast".to_owned())].into();
        let mut facts = HostInfo { interfaces: vec![interface], sysctls, ..HostInfo::default() };
        assert_eq!(plan(&facts, &Config::default(), &[]).steps.len(), 2);
        facts.lacks_fq = true;
        let plan = plan(&facts, &Config::default(), &[]);
        assert!(plan.steps.is_empty() && plan.notes[0].contains("no fq"), "{plan:?}");
    }

    #[test]
    fn rings_grow_and_never_shrink() {
        let rings = |rings| Interface { name: "eth0".into(), rings: Some(rings), ..Interface::default() };
        assert_eq!(summary(&with_interface(rings([(512, 8192), (512, 1024)])))[0].2, "rx 4096 tx 1024");
        assert!(with_interface(rings([(8192, 8192), (1024, 1024)])).steps.is_empty());
    }

    #[test]
    fn interrupts_are_left_to_irqbalance() {
        let interface = Interface {
            name: "eth0".into(),
            interrupts: vec![(7, "0".into())],
            near: vec![1, 2],
            ..Interface::default()
        };
        let facts = HostInfo { interfaces: vec![interface], has_irqbalance: true, ..HostInfo::default() };
        let plan = plan(&facts, &Config::default(), &[]);
        assert!(plan.steps.is_empty() && plan.notes[0].contains("irqbalance"));
    }

    #[test]
    fn cores_are_kept_for_a_dataplane_that_names_them() {
        let slices =
            vec![("system.slice".to_owned(), String::new()), ("user.slice".to_owned(), "0 1".to_owned())];
        let facts = HostInfo { cores: vec![0, 1, 2, 3], slices, ..HostInfo::default() };
        let mut config = Config::default();
        assert!(plan(&facts, &config, &[]).steps.is_empty(), "no cores are reserved unless they are listed");
        config.dataplane.cores = Cores::List(vec![2, 3]);
        let steps = plan(&facts, &config, &[]).steps;
        let [step] = &steps[..] else { panic!("{steps:?}") };
        assert_eq!(
            (step.change.name().as_str(), step.wanted.as_str()),
            ("AllowedCPUs of system.slice", "0 1")
        );
        config.dataplane.cores = Cores::List(vec![0, 1, 2, 3]);
        assert!(plan(&facts, &config, &[]).steps.is_empty());
    }

    #[test]
    fn sets_of_cores_are_compared_as_sets() {
        let slice = Change::AllowedCores { unit: "system.slice".into() };
        assert!(slice.is_same("0 1 2", "0-2") && !slice.is_same("0 1", "0-2") && !slice.is_same("", "0"));
        let queue = Change::File("sys/class/net/eth0/queues/tx-0/xps_cpus".into());
        assert!(queue.is_same("0000,00000005", "00000000,00000005") && !queue.is_same("5", "a"));
        let window = Change::File("proc/sys/net/core/rmem_max".into());
        assert!(!window.is_same("1", "01"), "other values are compared as text");
    }

    #[test]
    fn masks_are_written_as_the_kernel_does() {
        assert_eq!(mask([0, 2].into_iter(), "0"), "5");
        assert_eq!(mask([0, 2].into_iter(), "00"), "05");
        assert_eq!(mask([33].into_iter(), "00000000,00000000"), "00000002,00000000");
        assert_eq!(mask([33].into_iter(), "0000,00000000"), "0002,00000000", "48 possible cores");
        assert_eq!(mask([33].into_iter(), "0"), "00000002,00000000");
    }
}
