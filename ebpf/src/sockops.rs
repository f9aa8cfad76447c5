//! The sockops program for a cgroup's TCP sockets. It classifies each connection, enforces its class's rate, and copies
//! its TCP statistics to the flow table. It needs no qdisc, because TCP paces itself.
//!
//! It runs when a connection opens and when it closes. For classified connections it also runs at each RTT measurement,
//! and picks up policy changes then. It does not see connections that were established before it was attached.
//!
//! Classification uses the socket's mark and outgoing DSCP, which are re-read once a second because an application may
//! set them late. No sockops helper returns the cgroup, and firewall marks exist only on packets. The application's own
//! pacing rate is saved in socket storage, because the flow table evicts entries.
use aya_ebpf::{
    EbpfContext as _,
    bindings::{
        BPF_SOCK_OPS_ACTIVE_ESTABLISHED_CB, BPF_SOCK_OPS_PASSIVE_ESTABLISHED_CB, BPF_SOCK_OPS_RTT_CB,
        BPF_SOCK_OPS_RTT_CB_FLAG, BPF_SOCK_OPS_STATE_CB, BPF_SOCK_OPS_STATE_CB_FLAG,
        BPF_SOCK_OPS_TCP_CONNECT_CB, bpf_sock_ops,
    },
    helpers::{bpf_getsockopt, bpf_ktime_get_coarse_ns, bpf_setsockopt},
    macros::sock_ops,
    programs::SockOpsContext,
};
use core::{ffi::c_void, ptr::read_volatile};
use dwcp_abi::bpf::{
    Class, ClassPolicy, Direction, Flow, FlowKey, FlowState, USES_DSCP, USES_MARKS, USES_TUPLES, mapped,
};
use dwcp_ebpf::{
    class::{Classification, class_of},
    pacing::hold,
    parse::{Kind, PROTOCOL_TCP, ParsedHeaders, Segment},
};

use crate::maps::{self, Kernel};

#[sock_ops]
fn dwcp_socket(context: SockOpsContext) -> u32 {
    match context.op() {
        BPF_SOCK_OPS_TCP_CONNECT_CB => begin(&context),
        BPF_SOCK_OPS_ACTIVE_ESTABLISHED_CB => open(&context),
        BPF_SOCK_OPS_PASSIVE_ESTABLISHED_CB => {
            begin(&context);
            open(&context);
        }
        BPF_SOCK_OPS_RTT_CB => follow(&context),
        BPF_SOCK_OPS_STATE_CB if context.arg(1) == TCP_CLOSE => close(&context),
        _ => {}
    }
    // Returning 1 lets the operation continue. The reply stays 0, which every operation treats as the default.
    1
}

/// Sets the congestion control. For outgoing connections this runs before the first packet.
#[inline(always)]
fn begin(context: &SockOpsContext) {
    let Some(key) = key(context) else { return };
    let verdict = classed(context, &key);
    if !verdict.is_own
        && let Some(policy) = maps::policy(verdict.class.number())
    {
        control(context, policy);
    }
}

/// Sets the policy's congestion control, if it specifies one.
#[inline(always)]
fn control(context: &SockOpsContext, policy: &ClassPolicy) {
    let mut name = match policy.congestion {
        1 => *b"bbr\0\0\0\0\0",
        2 => *b"cubic\0\0\0",
        3 => *b"reno\0\0\0\0",
        _ => return,
    };
    // If the kernel lacks the algorithm, the socket keeps the host's default.
    // SAFETY: the context is the program's argument; name and length are those of the buffer on this stack.
    let _lacking =
        unsafe { bpf_setsockopt(context.as_ptr(), SOL_TCP, TCP_CONGESTION, name.as_mut_ptr().cast(), 8) };
}

/// Handles an established connection, and adds it to the flow table if it has a class.
#[inline(always)]
fn open(context: &SockOpsContext) {
    let Some(key) = key(context) else { return };
    let verdict = classed(context, &key);
    let mut flow = Flow {
        class: u64::from(verdict.class.number()),
        state: FlowState::Open as u64,
        generation: maps::switch().generation,
        ..Flow::default()
    };
    if !verdict.is_own
        && let Some(policy) = maps::policy(verdict.class.number())
    {
        pace(context, &mut flow, policy);
    }
    if verdict.class == Class::Other {
        return;
    }
    measure(context, &mut flow);
    // A full table evicts the least recently seen flow.
    let _full = maps::DWCP_FLOWS.insert(key, flow, 0);
    let flags = context.cb_flags() | BPF_SOCK_OPS_RTT_CB_FLAG | BPF_SOCK_OPS_STATE_CB_FLAG;
    // Kernels before 5.3 lack these callbacks: they pace the connection but do not track it.
    let _lacking = context.set_cb_flags(flags as i32);
}

/// Handles an RTT measurement.
#[inline(always)]
fn follow(context: &SockOpsContext) {
    let Some(key) = key(context) else { return };
    let Some(entry) = maps::DWCP_FLOWS.get_ptr_mut(key) else {
        // The flow was evicted, or an earlier instance of this program tracked it.
        return open(context);
    };
    // SAFETY: entries of this map are preallocated, so the pointer stays valid for the run. The socket is locked, so
    // this is the only writer.
    let flow = unsafe { &mut *entry };
    // The generation increases with every change of a table or policy.
    let generation = maps::switch().generation;
    let is_changed = flow.generation != generation;
    let before = flow.last_ns;
    measure(context, flow);
    if is_changed || flow.last_ns / ABOUT_A_SECOND_NS != before / ABOUT_A_SECOND_NS {
        let verdict = classed(context, &key);
        let class = u64::from(verdict.class.number());
        let is_another = core::mem::replace(&mut flow.class, class) != class;
        flow.generation = generation;
        if (is_changed || is_another)
            && !verdict.is_own
            && let Some(policy) = maps::policy(verdict.class.number())
        {
            control(context, policy);
            pace(context, flow, policy);
        }
    }
}

#[inline(always)]
fn close(context: &SockOpsContext) {
    let Some(key) = key(context) else { return };
    let Some(entry) = maps::DWCP_FLOWS.get_ptr_mut(key) else { return };
    // SAFETY: as in `follow`.
    let flow = unsafe { &mut *entry };
    measure(context, flow);
    flow.state = FlowState::Closed as u64;
}

/// Applies the policy's rate to the socket, or restores the application's own rate.
#[inline(always)]
fn pace(context: &SockOpsContext, flow: &mut Flow, policy: &ClassPolicy) {
    let socket = field(context.ops, |s| unsafe { &raw const (*s).__bindgen_anon_2.sk });
    if socket.is_null() {
        return;
    }
    // Without a limit, create no storage: a socket that was never changed has nothing to restore.
    let held = if policy.flow_bytes_per_s == 0 { maps::held(socket) } else { maps::hold(socket) };
    let Some(held) = held else { return };
    // SAFETY: the entry lives as long as the socket, which is locked, so this is its only user.
    let held = unsafe { &mut *held };
    let found = option(context, SOL_SOCKET, SO_MAX_PACING_RATE);
    let wanted = hold(found, *held, policy.flow_bytes_per_s);
    let mut rate = wanted.set;
    // SAFETY: the context is the program's argument; the value is four bytes on this stack.
    let refused = unsafe {
        let rate: *mut c_void = (&raw mut rate).cast();
        bpf_setsockopt(context.as_ptr(), SOL_SOCKET, SO_MAX_PACING_RATE, rate, 4)
    };
    if refused == 0 {
        *held = wanted;
        flow.rate_bytes_per_s = policy.flow_bytes_per_s;
    }
}

/// Reads a socket option. Returns 0 if this kernel does not expose it to eBPF.
#[inline(always)]
fn option(context: &SockOpsContext, level: i32, name: i32) -> u32 {
    let mut value = 0_u32;
    // SAFETY: the context is the program's argument; the value is four bytes on this stack.
    let refused = unsafe {
        let value: *mut c_void = (&raw mut value).cast();
        bpf_getsockopt(context.as_ptr(), level, name, value, 4)
    };
    if refused == 0 { value } else { 0 }
}

/// Copies the connection's TCP statistics.
#[inline(always)]
fn measure(context: &SockOpsContext, flow: &mut Flow) {
    let socket = context.ops;
    flow.bytes_sent = field(socket, |s| unsafe { &raw const (*s).bytes_acked });
    flow.bytes_received = field(socket, |s| unsafe { &raw const (*s).bytes_received });
    flow.packets_sent = u64::from(field(socket, |s| unsafe { &raw const (*s).segs_out }));
    flow.packets_received = u64::from(field(socket, |s| unsafe { &raw const (*s).segs_in }));
    flow.retransmits = u64::from(field(socket, |s| unsafe { &raw const (*s).total_retrans }));
    // The kernel stores the smoothed RTT times eight.
    flow.rtt_us = u64::from(field(socket, |s| unsafe { &raw const (*s).srtt_us })) / 8;
    let least = field(socket, |s| unsafe { &raw const (*s).rtt_min });
    flow.rtt_min_us = if least == u32::MAX { 0 } else { u64::from(least) };
    // SAFETY: reads a clock.
    flow.last_ns = unsafe { bpf_ktime_get_coarse_ns() };
}

#[inline(always)]
fn classed(context: &SockOpsContext, key: &FlowKey) -> Classification {
    let uses = maps::switch().uses & SOCKET_TABLES;
    let mark = if uses & USES_MARKS != 0 { option(context, SOL_SOCKET, SO_MARK) } else { 0 };
    let service = match context.family() {
        AF_INET6 => option(context, SOL_IPV6, IPV6_TCLASS),
        _ => option(context, SOL_IP, IP_TOS),
    };
    let segment = Segment {
        protocol: PROTOCOL_TCP,
        dscp: (service >> 2) as u8 & 0x3f,
        source_port: key.ports as u16,
        destination_port: (key.ports >> 16) as u16,
        payload_offset: 0,
        source: key.local,
        destination: key.remote,
    };
    let tables = Kernel { uses, mark, cgroup: 0 };
    class_of(&ParsedHeaders { kind: Kind::Segment, segment }, Direction::Egress, &tables)
}

/// The connection's flow key; `None` for other address families.
#[inline(always)]
fn key(context: &SockOpsContext) -> Option<FlowKey> {
    let socket = context.ops;
    // Read every field regardless of the family. Otherwise the compiler merges the conditional reads into one at a
    // computed offset, which the verifier rejects. The verifier also requires wide fields to be read word by word.
    let word = |s: fn(*mut bpf_sock_ops) -> *const u32| field(socket, s);
    let local4 = word(|s| unsafe { &raw const (*s).local_ip4 });
    let remote4 = word(|s| unsafe { &raw const (*s).remote_ip4 });
    let local6 = [
        word(|s| unsafe { &raw const (*s).local_ip6[0] }),
        word(|s| unsafe { &raw const (*s).local_ip6[1] }),
        word(|s| unsafe { &raw const (*s).local_ip6[2] }),
        word(|s| unsafe { &raw const (*s).local_ip6[3] }),
    ];
    let remote6 = [
        word(|s| unsafe { &raw const (*s).remote_ip6[0] }),
        word(|s| unsafe { &raw const (*s).remote_ip6[1] }),
        word(|s| unsafe { &raw const (*s).remote_ip6[2] }),
        word(|s| unsafe { &raw const (*s).remote_ip6[3] }),
    ];
    let local_port = word(|s| unsafe { &raw const (*s).local_port }) as u16;
    // In network byte order, in the upper half on little-endian machines (sock_ops_convert_ctx_access).
    let remote_port = u32::from_be(word(|s| unsafe { &raw const (*s).remote_port })) as u16;
    let (local, remote) = match context.family() {
        AF_INET => (mapped(local4), mapped(remote4)),
        AF_INET6 => (local6, remote6),
        _ => return None,
    };
    let ports = FlowKey::join_ports(local_port, remote_port);
    Some(FlowKey { local, remote, ports, protocol: u32::from(PROTOCOL_TCP) })
}

/// Reads one context field. The volatile read keeps the compiler from merging it with others.
#[inline(always)]
fn field<T: Copy>(socket: *mut bpf_sock_ops, place: fn(*mut bpf_sock_ops) -> *const T) -> T {
    // SAFETY: the context pointer is the program's argument, valid for the whole run; the verifier checks the field.
    unsafe { read_volatile(place(socket)) }
}

/// Tables that a connection can be looked up in.
const SOCKET_TABLES: u64 = USES_TUPLES | USES_MARKS | USES_DSCP;
/// A power of two, so that the division is a shift.
const ABOUT_A_SECOND_NS: u64 = 1 << 30;
/// include/net/tcp_states.h.
const TCP_CLOSE: u32 = 7;
const AF_INET: u32 = 2;
const AF_INET6: u32 = 10;
const SOL_SOCKET: i32 = 1;
/// include/uapi/asm-generic/socket.h.
const SO_MARK: i32 = 36;
const SO_MAX_PACING_RATE: i32 = 47;
/// include/uapi/linux/in.h and in6.h.
const SOL_IP: i32 = 0;
const IP_TOS: i32 = 1;
const SOL_IPV6: i32 = 41;
const IPV6_TCLASS: i32 = 67;
const SOL_TCP: i32 = 6;
/// include/uapi/linux/tcp.h.
const TCP_CONGESTION: i32 = 13;
