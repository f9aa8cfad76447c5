//! The part of the egress program that enforces a path's rate over its lanes, and an uplink's limit over all of DWCP's
//! traffic. Tunnels and the cluster's messages use up the limit but never wait, so they are ahead of bulk data.
use aya_ebpf::programs::TcContext;
use core::ptr::{read_volatile, write_volatile};
use dwcp_abi::bpf::{Class, DepartureCounter, Direction, source_key};
use dwcp_ebpf::{
    class::{Classification, flow_key},
    edt::{SMALL_PAYLOAD_BYTES, payload_bytes, reserve},
    parse::Segment,
};

use crate::maps;

/// Charges a packet to its path and uplink, and delays it if it is bulk data beyond their rates.
#[inline(always)]
pub(crate) fn enforce(context: &TcContext, segment: &Segment, verdict: Classification, now: u64) {
    if verdict.class == Class::Other {
        return;
    }
    let payload = payload_bytes(context.len());
    if verdict.class == Class::Bulk {
        schedule_lane(context, segment, now, payload);
    } else if let Some(rates) = maps::DWCP_PATHS.get_ptr(source_key(&segment.source)) {
        // SAFETY: entries of this map are preallocated, so the pointer stays valid for the run.
        let rates = unsafe { &*rates };
        charge(rates.uplink, rates.uplink_bytes_per_s, now, payload);
    }
}

#[inline(always)]
fn schedule_lane(context: &TcContext, segment: &Segment, now: u64, payload: u32) {
    // ACKs and small frames serve transfers in the other direction, which this rate must not slow down.
    if payload <= SMALL_PAYLOAD_BYTES {
        return;
    }
    let Some(path) = maps::DWCP_LANES.get_ptr(flow_key(segment, Direction::Egress)) else { return };
    // SAFETY: entries of this map are preallocated, so the pointer stays valid for the run.
    let path = unsafe { *path };
    let Some(rates) = maps::DWCP_PATHS.get_ptr_mut(path) else { return };
    // SAFETY: as above. CPUs that race write nearly the same time.
    let rates = unsafe { &mut *rates };
    rates.enforced_ns = now;
    let of_path = charge(path, rates.path_bytes_per_s, now, payload);
    let of_uplink = charge(rates.uplink, rates.uplink_bytes_per_s, now, payload);
    let at_ns = of_path.max(of_uplink);
    let skb = context.skb.skb;
    // SAFETY: the context pointer is the program's argument, valid for the whole run; the verifier checks the field.
    let wanted_ns = unsafe { (*skb).tstamp };
    if at_ns > wanted_ns.max(now) {
        // SAFETY: as above; the field may be written.
        unsafe { (*skb).tstamp = at_ns };
        maps::count(&maps::DWCP_DEPARTED, DepartureCounter::Delayed as u32);
    }
}

/// Advances an aggregate's clock. Returns the earliest departure time, or 0 if the aggregate has no rate.
#[inline(always)]
fn charge(aggregate: u64, bytes_per_s: u64, now: u64, payload: u32) -> u64 {
    if bytes_per_s == 0 {
        return 0;
    }
    let Some(clock) = maps::clock(aggregate, now) else { return 0 };
    // SAFETY: an array slot is valid for the whole run. Two CPUs that race may get the same departure time.
    let slot = reserve(now, unsafe { read_volatile(clock) }, payload, bytes_per_s);
    // SAFETY: as above.
    unsafe { write_volatile(clock, slot.end) };
    slot.start
}
