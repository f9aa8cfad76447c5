//! The guard of the peer port, first on the way in. It looks at TCP to that port of this host only. What a known
//! address sends passes; of all others so many packets a second. It runs behind the network card's reassembly and
//! before every other filter, and asks nothing of the driver: attaching it never resets a link, as attaching XDP does
//! on many cards.
use aya_ebpf::{
    bindings::{TC_ACT_SHOT, TC_ACT_UNSPEC},
    helpers::bpf_jiffies64,
    macros::classifier,
    programs::TcContext,
};
use dwcp_abi::bpf::{GuardRules, Guarded};
use dwcp_ebpf::{
    bucket,
    parse::{Kind, PROTOCOL_TCP, Reading},
};

use crate::{classifier::read, maps};

/// Drops what strangers send too fast to the peer port.
#[classifier]
fn dwcp_guard(context: TcContext) -> i32 {
    let Some(rules) = maps::DWCP_GUARD.get(0) else { return TC_ACT_UNSPEC };
    // Damaged packets have no port that could be trusted; they are the kernel's to drop.
    let Reading { kind, segment } = read(&context);
    if kind != Kind::Segment
        || segment.protocol != PROTOCOL_TCP
        || u64::from(segment.destination_port) != rules.port
        || !maps::is_local(&segment.destination)
    {
        return TC_ACT_UNSPEC;
    }
    let decided = judge(&segment.source, rules);
    maps::count(&maps::DWCP_GUARDED, decided as u32);
    match decided {
        Guarded::Known | Guarded::Stranger => TC_ACT_UNSPEC,
        Guarded::SourceRate | Guarded::TotalRate => TC_ACT_SHOT,
    }
}

#[inline(always)]
fn judge(source: &[u32; 4], rules: &GuardRules) -> Guarded {
    if maps::is_known(source, rules) {
        return Guarded::Known;
    }
    // The tick: the verifier makes one read of memory out of it, where any clock is a call.
    // SAFETY: reads a counter.
    let now_ns = unsafe { bpf_jiffies64() } * rules.tick_ns;
    let Some(spent) = maps::DWCP_SOURCES.get_ptr_mut(bucket::slot(source)) else { return Guarded::Stranger };
    // SAFETY: a slot of an array is valid for the whole run. Two cores that take from the same rate at once may both
    // get its last packet.
    if !bucket::take(unsafe { &mut *spent }, now_ns, rules.source_gap_ns) {
        return Guarded::SourceRate;
    }
    let Some(spent) = maps::DWCP_TOTAL.get_ptr_mut(0) else { return Guarded::Stranger };
    // SAFETY: this core's slot, valid for the whole run, with no other writer meanwhile.
    if bucket::take(unsafe { &mut *spent }, now_ns, rules.total_gap_ns) {
        Guarded::Stranger
    } else {
        Guarded::TotalRate
    }
}
