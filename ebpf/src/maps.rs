//! All BPF maps, and the classification tables built on them. `dwcp_abi::bpf` documents their names and layouts.
use aya_ebpf::{
    bindings::{BPF_SK_STORAGE_GET_F_CREATE, bpf_sock},
    btf_maps::SkStorage,
    helpers::generated::bpf_sk_storage_get,
    macros::{btf_map, map},
    maps::{Array, HashMap, LruHashMap, PerCpuArray},
};
use core::ptr;
use dwcp_abi::bpf::{
    AggregateClock, COUNTERS_LENGTH, Class, ClassPolicy, Counter, DEPARTURES_LENGTH, DSCP_LENGTH,
    DepartureCounter, FLOWS_LENGTH_MAX, FQ_LENGTH, Flow, FlowKey, GuardDecision, GuardRules, KNOWN_LENGTH,
    KNOWN_OVERFLOW_LENGTH_MAX, LOCAL_LENGTH, PATH_LANES_LENGTH_MAX, PATH_RATES_LENGTH_MAX, POLICY_LENGTH,
    PORTS_LENGTH, PathRates, PolicyState, SELECTORS_LENGTH_MAX, SOURCES_LENGTH, SavedPacingRate,
    departure_slot, fq_slot, known_slots, local_slots, port_position,
};
use dwcp_ebpf::class::Tables;

#[map]
pub(crate) static DWCP_COUNTERS: PerCpuArray<Counter> = PerCpuArray::with_max_entries(COUNTERS_LENGTH, 0);
#[map]
pub(crate) static DWCP_ODD: PerCpuArray<u64> = PerCpuArray::with_max_entries(1, 0);
#[map]
pub(crate) static DWCP_FRAGMENTS: PerCpuArray<u64> = PerCpuArray::with_max_entries(1, 0);
#[map]
static DWCP_PORTS: Array<u64> = Array::with_max_entries(PORTS_LENGTH, 0);
#[map]
static DWCP_DSCP: Array<u32> = Array::with_max_entries(DSCP_LENGTH, 0);
#[map]
static DWCP_TUPLES: HashMap<FlowKey, u32> = HashMap::with_max_entries(SELECTORS_LENGTH_MAX, 0);
#[map]
static DWCP_MARKS: HashMap<u32, u32> = HashMap::with_max_entries(SELECTORS_LENGTH_MAX, 0);
#[map]
static DWCP_CGROUPS: HashMap<u64, u32> = HashMap::with_max_entries(SELECTORS_LENGTH_MAX, 0);
#[map]
static DWCP_POLICY: Array<ClassPolicy> = Array::with_max_entries(POLICY_LENGTH, 0);
#[map]
static DWCP_SWITCH: Array<PolicyState> = Array::with_max_entries(1, 0);
#[map]
pub(crate) static DWCP_FLOWS: LruHashMap<FlowKey, Flow> = LruHashMap::with_max_entries(FLOWS_LENGTH_MAX, 0);
#[map]
static DWCP_DEPARTURES: Array<[AggregateClock; 2]> = Array::with_max_entries(DEPARTURES_LENGTH, 0);
#[map]
pub(crate) static DWCP_DEPARTED: PerCpuArray<u64> = PerCpuArray::with_max_entries(DepartureCounter::COUNT, 0);
#[map]
pub(crate) static DWCP_LANES: HashMap<FlowKey, u64> = HashMap::with_max_entries(PATH_LANES_LENGTH_MAX, 0);
#[map]
pub(crate) static DWCP_PATHS: HashMap<u64, PathRates> = HashMap::with_max_entries(PATH_RATES_LENGTH_MAX, 0);
/// The departure time of each connection's last delayed segment.
#[map]
pub(crate) static DWCP_DELAYED: LruHashMap<FlowKey, u64> =
    LruHashMap::with_max_entries(PATH_LANES_LENGTH_MAX + FLOWS_LENGTH_MAX, 0);
/// No time in [`DWCP_DELAYED`] is later than this.
#[map]
pub(crate) static DWCP_DELAYS_END: Array<u64> = Array::with_max_entries(1, 0);
#[map]
static DWCP_FQ: Array<u32> = Array::with_max_entries(FQ_LENGTH, 0);
#[map]
pub(crate) static DWCP_GUARD: Array<GuardRules> = Array::with_max_entries(1, 0);
#[map]
pub(crate) static DWCP_GUARDED: PerCpuArray<u64> = PerCpuArray::with_max_entries(GuardDecision::COUNT, 0);
#[map]
static DWCP_KNOWN: Array<[u32; 4]> = Array::with_max_entries(KNOWN_LENGTH, 0);
#[map]
static DWCP_MORE_KNOWN: HashMap<[u32; 4], u32> = HashMap::with_max_entries(KNOWN_OVERFLOW_LENGTH_MAX, 0);
#[map]
static DWCP_LOCAL: Array<[u32; 4]> = Array::with_max_entries(LOCAL_LENGTH, 0);
#[map]
pub(crate) static DWCP_SOURCES: Array<u64> = Array::with_max_entries(SOURCES_LENGTH, 0);
#[map]
pub(crate) static DWCP_TOTAL: PerCpuArray<u64> = PerCpuArray::with_max_entries(1, 0);

/// The kernel requires BTF type information for socket storage.
#[btf_map]
static DWCP_HELD: SkStorage<SavedPacingRate> = SkStorage::new();

/// The tables' current generation and in-use bits.
#[inline(always)]
pub(crate) fn switch() -> PolicyState {
    DWCP_SWITCH.get(0).copied().unwrap_or_default()
}

/// The policy of a class.
#[inline(always)]
pub(crate) fn policy(class: u32) -> Option<&'static ClassPolicy> {
    DWCP_POLICY.get(class)
}

/// Whether an interface has `fq`, which honours departure times.
#[inline(always)]
pub(crate) fn has_fq(interface: u32) -> bool {
    DWCP_FQ.get(fq_slot(interface)).is_some_and(|&found| found == interface)
}

/// Returns an aggregate's clock. If other aggregates occupy both entries of its slot, the aggregate shares one of their
/// clocks. The rate limits are still enforced.
#[inline(always)]
pub(crate) fn clock(aggregate: u64, now_ns: u64) -> Option<*mut u64> {
    let clocks = DWCP_DEPARTURES.get_ptr_mut(departure_slot(aggregate))?;
    // SAFETY: array slots are valid for the whole run. Two CPUs that race on one may give a packet another aggregate's
    // departure time.
    let [one, other] = unsafe { &mut *clocks };
    let found = if one.aggregate == aggregate {
        one
    } else if other.aggregate == aggregate {
        other
    } else {
        let free = if one.next_ns > now_ns && other.next_ns <= now_ns { other } else { one };
        if free.next_ns <= now_ns {
            free.aggregate = aggregate;
        }
        free
    };
    Some(&raw mut found.next_ns)
}

/// Whether an address is a peer's.
#[inline(always)]
pub(crate) fn is_known(address: &[u32; 4], rules: &GuardRules) -> bool {
    holds(&DWCP_KNOWN, known_slots(address), address)
        || rules.known_overflow != 0 && DWCP_MORE_KNOWN.get_ptr(address).is_some()
}

/// Whether an address is this host's.
#[inline(always)]
pub(crate) fn is_local(address: &[u32; 4]) -> bool {
    holds(&DWCP_LOCAL, local_slots(address), address)
}

/// Whether either of the address's two slots contains it.
#[inline(always)]
fn holds(table: &Array<[u32; 4]>, [first, second]: [u32; 2], address: &[u32; 4]) -> bool {
    let has = |slot| table.get(slot).is_some_and(|found| found == address);
    // Empty slots hold the unspecified address, which is never the source of a connection.
    *address != [0; 4] && (has(first) || has(second))
}

/// Returns a socket's saved pacing rate, if it has one.
#[inline(always)]
pub(crate) fn held(socket: *mut bpf_sock) -> Option<*mut SavedPacingRate> {
    storage(socket, 0)
}

/// Returns a socket's saved pacing rate, creating the entry if necessary.
#[inline(always)]
pub(crate) fn hold(socket: *mut bpf_sock) -> Option<*mut SavedPacingRate> {
    storage(socket, BPF_SK_STORAGE_GET_F_CREATE)
}

#[inline(always)]
fn storage(socket: *mut bpf_sock, flags: u32) -> Option<*mut SavedPacingRate> {
    let map = (&raw const DWCP_HELD).cast_mut().cast();
    // SAFETY: the map is socket storage, and the verifier checks that the socket is not null.
    let found = unsafe { bpf_sk_storage_get(map, socket.cast(), ptr::null_mut(), flags.into()) };
    (!found.is_null()).then_some(found.cast())
}

/// Increments a per-CPU counter.
#[inline(always)]
pub(crate) fn count(counters: &PerCpuArray<u64>, index: u32) {
    let Some(slot) = counters.get_ptr_mut(index) else { return };
    // SAFETY: this is the current CPU's slot, which is valid for the whole run and has no concurrent writer.
    let counter = unsafe { &mut *slot };
    *counter = counter.wrapping_add(1);
}

/// The BPF maps as classification tables for one packet or connection.
pub(crate) struct Kernel {
    /// [`PolicyState::uses`].
    pub(crate) uses: u64,
    /// `skb->mark`; 0 = none.
    pub(crate) mark: u32,
    /// The cgroup ID; 0 = none.
    pub(crate) cgroup: u64,
}

impl Tables for Kernel {
    #[inline(always)]
    fn uses(&self) -> u64 {
        self.uses
    }

    #[inline(always)]
    fn tuple(&self, key: &FlowKey) -> Option<u32> {
        // SAFETY: entries are four plain bytes, so a concurrent update from user space yields the old or the new value.
        let number = unsafe { DWCP_TUPLES.get(key) };
        number.copied()
    }

    #[inline(always)]
    fn mark(&self) -> Option<u32> {
        if self.mark == 0 {
            return None;
        }
        // SAFETY: as in `tuple`.
        let number = unsafe { DWCP_MARKS.get(self.mark) };
        number.copied()
    }

    #[inline(always)]
    fn cgroup(&self) -> Option<u32> {
        // SAFETY: as in `tuple`.
        let number = unsafe { DWCP_CGROUPS.get(self.cgroup) };
        number.copied()
    }

    #[inline(always)]
    fn port(&self, protocol: u8, port: u16) -> Option<u32> {
        let (word, shift) = port_position(protocol, port);
        let value = (DWCP_PORTS.get(word)? >> shift) as u8;
        (value != 0).then_some(u32::from(value))
    }

    #[inline(always)]
    fn is_peer(&self, address: &[u32; 4]) -> bool {
        DWCP_GUARD.get(0).is_some_and(|rules| is_known(address, rules))
    }

    #[inline(always)]
    fn dscp(&self, dscp: u8) -> Option<u32> {
        DWCP_DSCP.get(u32::from(dscp)).copied().filter(|&number| number != Class::Other.number())
    }
}
