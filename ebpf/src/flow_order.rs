//! The part of the egress program that keeps the segments of a TCP connection in order. `fq` sends a flow's packets by
//! their departure times (`flow_queue_add` in net/sched/sch_fq.c), so a segment that is not delayed would overtake an
//! earlier one that is. The receiver would report a gap, and the sender would retransmit.
//!
//! The record of a connection does not depend on the rates, so it also holds when a rate is lifted or a lane is removed.
use aya_ebpf::programs::TcContext;
use dwcp_abi::bpf::Direction;
use dwcp_ebpf::{
    class::flow_key,
    edt::HORIZON_NS,
    parse::{PROTOCOL_TCP, Segment},
};

use crate::maps;

/// Call this last. `own_ns` is the departure time that the packet had before the program ran.
#[inline(always)]
pub(crate) fn keep(context: &TcContext, segment: &Segment, now: u64, own_ns: u64) {
    // A pure ACK takes no sequence number, so it leaves no gap. It may serve a transfer in the other direction.
    if segment.protocol != PROTOCOL_TCP || segment.is_pure_ack(context.len()) {
        return;
    }
    let Some(delays_end) = maps::DWCP_DELAYS_END.get_ptr_mut(0) else { return };
    // SAFETY: an array slot is valid for the whole run. CPUs that race write nearly the same time.
    let delays_end = unsafe { &mut *delays_end };
    let skb = context.skb.skb;
    // SAFETY: the context pointer is the program's argument, valid for the whole run; the verifier checks the field.
    let at_ns = unsafe { (*skb).tstamp };
    let is_delayed = at_ns != own_ns;
    // While no connection has a segment waiting, a packet needs no lookup.
    if !is_delayed && *delays_end <= now {
        return;
    }
    // The clock is coarse, so the shared slot is written about once per tick.
    if is_delayed && *delays_end < now + HORIZON_NS {
        *delays_end = now + HORIZON_NS;
    }
    let key = flow_key(segment, Direction::Egress);
    let Some(last_ns) = maps::DWCP_DELAYED.get_ptr_mut(key) else {
        if is_delayed {
            // An LRU map makes room for a new entry.
            let _full = maps::DWCP_DELAYED.insert(key, at_ns, 0);
        }
        return;
    };
    // SAFETY: entries of this map are preallocated, so the pointer stays valid for the run. TCP sends a connection's
    // segments under the socket's lock.
    let last_ns = unsafe { &mut *last_ns };
    if *last_ns > at_ns.max(now) {
        // `fq` keeps packets with equal times in their order of arrival.
        // SAFETY: as for the read of this field, which may also be written.
        unsafe { (*skb).tstamp = *last_ns };
    } else if is_delayed {
        *last_ns = at_ns;
    }
}
