//! The guard: an ingress filter for TCP to this host's peer port. Packets from known addresses pass, and all others are
//! rate-limited. It runs after GRO and before all other tc filters. It needs no driver support, so attaching it never
//! resets a link, as attaching XDP does on many NICs.
use aya_ebpf::{
    bindings::{TC_ACT_SHOT, TC_ACT_UNSPEC},
    helpers::bpf_jiffies64,
    macros::classifier,
    programs::TcContext,
};
use dwcp_abi::bpf::{GuardDecision, GuardRules};
use dwcp_ebpf::{
    gcra,
    parse::{Kind, PROTOCOL_TCP, ParsedHeaders},
};

use crate::{classifier::read, maps};

/// Drops packets to the peer port from unknown sources that exceed their rate.
#[classifier]
fn dwcp_guard(context: TcContext) -> i32 {
    let Some(rules) = maps::DWCP_GUARD.get(0) else { return TC_ACT_UNSPEC };
    // Malformed packets have no trustworthy port; the kernel drops them.
    let ParsedHeaders { kind, segment } = read(&context);
    if kind != Kind::Segment
        || segment.protocol != PROTOCOL_TCP
        || u64::from(segment.destination_port) != rules.port
        || !maps::is_local(&segment.destination)
    {
        return TC_ACT_UNSPEC;
    }
    let decided = check_source(&segment.source, rules);
    maps::count(&maps::DWCP_GUARDED, decided as u32);
    match decided {
        GuardDecision::Known | GuardDecision::Unknown => TC_ACT_UNSPEC,
        GuardDecision::SourceRate | GuardDecision::TotalRate => TC_ACT_SHOT,
    }
}

#[inline(always)]
fn check_source(source: &[u32; 4], rules: &GuardRules) -> GuardDecision {
    if maps::is_known(source, rules) {
        return GuardDecision::Known;
    }
    // Use jiffies: the verifier inlines this helper as one memory read, while any clock is a call.
    // SAFETY: reads a counter.
    let now_ns = unsafe { bpf_jiffies64() } * rules.tick_ns;
    let Some(spent) = maps::DWCP_SOURCES.get_ptr_mut(gcra::slot(source)) else {
        return GuardDecision::Unknown;
    };
    // SAFETY: an array slot is valid for the whole run. Two CPUs that race on one bucket may both get its last token.
    if !gcra::take(unsafe { &mut *spent }, now_ns, rules.source_gap_ns) {
        return GuardDecision::SourceRate;
    }
    let Some(spent) = maps::DWCP_TOTAL.get_ptr_mut(0) else { return GuardDecision::Unknown };
    // SAFETY: this is the current CPU's slot, which is valid for the whole run and has no concurrent writer.
    if gcra::take(unsafe { &mut *spent }, now_ns, rules.total_gap_ns) {
        GuardDecision::Unknown
    } else {
        GuardDecision::TotalRate
    }
}
