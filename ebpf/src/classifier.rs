//! The tc programs on each interface. They count every packet in its class, set the class's priority and, on interfaces
//! with `fq`, stamp a departure time that enforces the rate limit of the packet's aggregate (its class and remote
//! address). They run with bottom halves disabled, so per-CPU slots have one writer.
use aya_ebpf::{
    bindings::{TC_ACT_SHOT, TC_ACT_UNSPEC},
    helpers::{bpf_ktime_get_coarse_ns, bpf_skb_cgroup_id},
    macros::classifier,
    programs::TcContext,
};
use aya_log_ebpf::debug;
use core::ptr::{read_unaligned, read_volatile, write_volatile};
use dwcp_abi::bpf::{
    Class, ClassPolicy, DepartureCounter, Direction, Flow, FlowState, MALFORMED_LOG_INTERVAL, USES_CGROUPS,
    USES_DEPARTURE, aggregate, counter_index,
};
use dwcp_ebpf::{
    class::{Classification, class_of, flow_key},
    edt::{Departure, departure, paced_priority},
    parse::{self, Kind, PROTOCOL_UDP, Packet, ParseError, ParsedHeaders, Segment},
};

use crate::maps::{self, Kernel};
use crate::{flow_order, path_rates};

/// Counts incoming packets.
#[classifier]
fn dwcp_ingress(context: TcContext) -> i32 {
    account(&context, Direction::Ingress);
    TC_ACT_UNSPEC
}

/// Counts outgoing packets and sets their priority and departure time.
#[classifier]
fn dwcp_egress(context: TcContext) -> i32 {
    let (reading, verdict, uses) = account(&context, Direction::Egress);
    let Some(policy) = maps::policy(verdict.class.number()) else { return TC_ACT_UNSPEC };
    let skb = context.skb.skb;
    if policy.priority != 0 {
        // SAFETY: the context pointer is the program's argument; the verifier allows this field to be written.
        unsafe { (*skb).priority = policy.priority as u32 };
    }
    // SAFETY: the context pointer is the program's argument, valid for the whole run; the verifier checks the fields.
    let (interface, own_ns) = unsafe { ((*skb).ifindex, (*skb).tstamp) };
    if reading.kind != Kind::Segment || !maps::has_fq(interface) {
        return TC_ACT_UNSPEC;
    }
    // The priority may also be that of the packet's socket.
    if verdict.class != Class::Other {
        // SAFETY: as for the class's priority.
        unsafe { (*skb).priority = paced_priority((*skb).priority) };
    }
    // The coarse clock is accurate to a tick and much cheaper than the exact one.
    // SAFETY: reads a clock.
    let now = unsafe { bpf_ktime_get_coarse_ns() };
    path_rates::enforce(&context, &reading.segment, verdict, now);
    let has_peer_rate = uses & USES_DEPARTURE != 0 && policy.peer_bytes_per_s != 0;
    if has_peer_rate && schedule(&context, &reading.segment, verdict, policy, now) == TC_ACT_SHOT {
        return TC_ACT_SHOT;
    }
    flow_order::keep(&context, &reading.segment, now, own_ns);
    TC_ACT_UNSPEC
}

/// Classifies and counts a packet in either direction. The callers pass packets on with `TC_ACT_UNSPEC`, because
/// `TC_ACT_OK` would hide them from later filters.
#[inline(always)]
fn account(context: &TcContext, direction: Direction) -> (ParsedHeaders, Classification, u64) {
    let reading = read(context);
    let uses = maps::switch().uses;
    let skb = context.skb.skb;
    // SAFETY: the context pointer is the program's argument, valid for the whole run; the verifier checks the field.
    let mark = unsafe { (*skb).mark };
    let cgroup = if uses & USES_CGROUPS != 0 && direction as u32 == Direction::Egress as u32 {
        // SAFETY: as above; the helper returns 0 if the packet has no socket.
        unsafe { bpf_skb_cgroup_id(skb) }
    } else {
        0
    };
    let verdict = class_of(&reading, direction, &Kernel { uses, mark, cgroup });
    count(context, direction, verdict);
    match reading.kind {
        Kind::Malformed(oddity) => note_odd(context, direction, oddity),
        // The sockops program tracks TCP connections.
        Kind::Segment if reading.segment.protocol == PROTOCOL_UDP && verdict.class.number() != 0 => {
            note_flow(context, direction, &reading.segment, verdict);
        }
        Kind::Fragment => maps::count(&maps::DWCP_FRAGMENTS, 0),
        Kind::Segment | Kind::Ip | Kind::NotIp => {}
    }
    (reading, verdict, uses)
}

#[inline(always)]
fn count(context: &TcContext, direction: Direction, verdict: Classification) {
    let Some(slot) = maps::DWCP_COUNTERS.get_ptr_mut(counter_index(direction, verdict.class)) else {
        return;
    };
    // SAFETY: this is the current CPU's slot, which is valid for the whole run and has no concurrent writer.
    let counter = unsafe { &mut *slot };
    counter.packets = counter.packets.wrapping_add(segments(context));
    counter.bytes = counter.bytes.wrapping_add(u64::from(context.len()));
}

/// The number of wire packets that this GSO packet represents.
#[inline(always)]
fn segments(context: &TcContext) -> u64 {
    // SAFETY: the context pointer is the program's argument, valid for the whole run; the verifier checks the field.
    let segments = unsafe { (*context.skb.skb).gso_segs };
    u64::from(segments.max(1))
}

/// Records a classified datagram in the flow table.
#[inline(always)]
fn note_flow(context: &TcContext, direction: Direction, segment: &Segment, verdict: Classification) {
    let key = flow_key(segment, direction);
    let (packets, bytes) = (segments(context), u64::from(context.len()));
    // SAFETY: reads a clock.
    let now = unsafe { bpf_ktime_get_coarse_ns() };
    let Some(entry) = maps::DWCP_FLOWS.get_ptr_mut(key) else {
        let mut flow = Flow {
            class: u64::from(verdict.class.number()),
            state: FlowState::Counted as u64,
            last_ns: now,
            ..Flow::default()
        };
        match direction {
            Direction::Egress => (flow.packets_sent, flow.bytes_sent) = (packets, bytes),
            Direction::Ingress => (flow.packets_received, flow.bytes_received) = (packets, bytes),
        }
        // If the insert fails, the flow is only missing from the statistics.
        let _full = maps::DWCP_FLOWS.insert(key, flow, 0);
        return;
    };
    // SAFETY: entries of this map are preallocated, so the pointer stays valid for the run. Two CPUs that update one
    // flow concurrently may lose a count, which affects only statistics.
    let flow = unsafe { &mut *entry };
    flow.last_ns = now;
    flow.class = u64::from(verdict.class.number());
    match direction {
        Direction::Egress => {
            flow.packets_sent = flow.packets_sent.wrapping_add(packets);
            flow.bytes_sent = flow.bytes_sent.wrapping_add(bytes);
        }
        Direction::Ingress => {
            flow.packets_received = flow.packets_received.wrapping_add(packets);
            flow.bytes_received = flow.bytes_received.wrapping_add(bytes);
        }
    }
}

/// Stamps the departure time that the aggregate allows.
#[inline(always)]
fn schedule(
    context: &TcContext,
    segment: &Segment,
    verdict: Classification,
    policy: &ClassPolicy,
    now: u64,
) -> i32 {
    let skb = context.skb.skb;
    let Some(clock) = maps::clock(aggregate(&segment.destination, verdict.class.number()), now) else {
        return TC_ACT_UNSPEC;
    };
    // SAFETY: the context pointer is the program's argument, valid for the whole run; the verifier checks the fields.
    let (wanted, length) = unsafe { ((*skb).tstamp, (*skb).wire_len) };
    // SAFETY: an array slot is valid for the whole run. This target has no atomics, so two CPUs that race may get the
    // same departure time, as in Cilium.
    let clock_ns = unsafe { read_volatile(clock) };
    match departure(now, wanted, clock_ns, length, policy.peer_bytes_per_s) {
        Departure::Now { next_ns } => {
            // SAFETY: as above.
            unsafe { write_volatile(clock, next_ns) };
            TC_ACT_UNSPEC
        }
        Departure::Wait { at_ns, next_ns } => {
            // SAFETY: as above.
            unsafe { write_volatile(clock, next_ns) };
            // SAFETY: as for the read of this field, which may also be written.
            unsafe { (*skb).tstamp = at_ns };
            maps::count(&maps::DWCP_DEPARTED, DepartureCounter::Delayed as u32);
            TC_ACT_UNSPEC
        }
        Departure::Drop => {
            maps::count(&maps::DWCP_DEPARTED, DepartureCounter::Dropped as u32);
            TC_ACT_SHOT
        }
    }
}

#[inline(always)]
fn note_odd(context: &TcContext, direction: Direction, oddity: ParseError) {
    let Some(slot) = maps::DWCP_ODD.get_ptr_mut(0) else {
        return;
    };
    // SAFETY: as in `count`.
    let odd = unsafe { &mut *slot };
    if *odd % MALFORMED_LOG_INTERVAL == 0 {
        debug!(
            context,
            "odd packet: oddity={} direction={} length={}",
            oddity as u8,
            direction as u32,
            context.len()
        );
    }
    *odd = odd.wrapping_add(1);
}

/// Parses the headers by direct packet access. A helper call per header would cost as much as the rest of the program.
#[inline(always)]
pub(crate) fn read(context: &TcContext) -> ParsedHeaders {
    let reading = parse::read(&Frame::of(context));
    if reading.kind != Kind::Malformed(ParseError::Truncated) {
        return reading;
    }
    // Some drivers leave headers in non-linear fragments. Pull them into the linear part and reload the pointers.
    if context.pull_data(PULLED_BYTES.min(context.len())).is_err() {
        return reading;
    }
    parse::read(&Frame::of(context))
}

/// The linear part of a packet.
struct Frame {
    start: usize,
    end: usize,
}

impl Frame {
    #[inline(always)]
    fn of(context: &TcContext) -> Self {
        Self { start: context.data(), end: context.data_end() }
    }
}

impl Packet for Frame {
    #[inline(always)]
    fn bytes<const N: usize>(&self, offset: usize) -> Option<[u8; N]> {
        let at = self.start + offset;
        if at + N > self.end {
            return None;
        }
        // SAFETY: the range is within the packet's linear part, which the verifier also proves.
        Some(unsafe { read_unaligned(at as *const [u8; N]) })
    }
}

/// The longest header chain that is parsed: Ethernet, two VLAN tags, IPv6, four maximum-size extensions and TCP.
const PULLED_BYTES: u32 = 14 + 2 * 4 + 40 + 4 * 2048 + 20;
