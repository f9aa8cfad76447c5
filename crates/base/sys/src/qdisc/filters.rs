//! Lists what runs on an interface's traffic control hooks: tcx programs (Linux 6.6) and filters of the `clsact`
//! qdisc. The dataplane uses it to find out what precedes its classifier.
#![expect(unsafe_code, reason = "BPF_PROG_QUERY, which aya only offers with CAP_SYS_ADMIN")]
use std::io;

use netlink_packet_core::parse_u32;
use netlink_packet_route::tc::{TcHandle, TcHeader, TcMessage};
use nix::errno::Errno;

use super::{TCMSG_BYTES, dump, kind};
use crate::netlink::attribute;

/// One of an interface's two hooks.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Side {
    /// Received packets.
    Ingress,
    /// Sent packets.
    Egress,
}

/// One priority level among the filters of a hook.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Filter {
    /// Lower values run first.
    pub priority: u16,
    /// Such as `bpf` or `u32`.
    pub kind: String,
}

/// Returns the filters of chain 0, in which every packet starts, in the order in which they run.
///
/// # Errors
/// The system's error.
pub fn filters(interface: u32, side: Side) -> io::Result<Vec<Filter>> {
    let hook = match side {
        Side::Ingress => TcHandle::MIN_INGRESS,
        Side::Egress => TcHandle::MIN_EGRESS,
    };
    let mut request = TcMessage::with_index(interface.cast_signed());
    request.header.parent = TcHandle::new(TcHandle::CLSACT.major, hook);
    let mut found =
        Vec::from_iter(dump(libc::RTM_GETTFILTER, &request)?.iter().filter_map(|found| filter(found)));
    found.sort();
    found.dedup();
    Ok(found)
}

/// Returns the ids of the tcx programs in the order in which they run. Needs CAP_NET_ADMIN.
///
/// # Errors
/// The system's error.
pub fn tcx_programs(interface: u32, side: Side) -> io::Result<Vec<u32>> {
    let mut ids = vec![0_u32; TCX_PROGRAMS_MAX];
    let mut query = ProgramQuery {
        interface,
        attach_type: match side {
            Side::Ingress => BPF_TCX_INGRESS,
            Side::Egress => BPF_TCX_EGRESS,
        },
        ids: ids.as_mut_ptr() as u64,
        count: TCX_PROGRAMS_MAX as u32,
        ..ProgramQuery::default()
    };
    // SAFETY: `query` is writable for its size, `ids` has room for `count` ids, and the kernel keeps neither pointer.
    let done =
        unsafe { libc::syscall(libc::SYS_bpf, BPF_PROG_QUERY, &raw mut query, size_of::<ProgramQuery>()) };
    Errno::result(done)?;
    ids.truncate(query.count as usize);
    Ok(ids)
}

/// Parses a `struct tcmsg` with its attributes. The upper half of `tcm_info` is the priority.
fn filter(payload: &[u8]) -> Option<Filter> {
    let priority = (TcHeader::parse(payload).ok()?.info >> 16) as u16;
    let chain = attribute(payload.get(TCMSG_BYTES..)?, TCA_CHAIN).map_or(Ok(0), parse_u32).ok()?;
    if chain != 0 {
        return None;
    }
    Some(Filter { priority, kind: kind(payload)? })
}

/// The `query` member of `union bpf_attr` (include/uapi/linux/bpf.h).
#[repr(C)]
#[derive(Default)]
struct ProgramQuery {
    interface: u32,
    attach_type: u32,
    query_flags: u32,
    attach_flags: u32,
    ids: u64,
    count: u32,
    padding: u32,
    /// Three optional arrays, and the revision, which the kernel always writes.
    rest: [u64; 4],
}

const _: () = assert!(size_of::<ProgramQuery>() == 64);

const BPF_PROG_QUERY: libc::c_long = 16;
const BPF_TCX_INGRESS: u32 = 46;
const BPF_TCX_EGRESS: u32 = 47;
/// `BPF_MPROG_MAX` (include/linux/bpf_mprog.h).
const TCX_PROGRAMS_MAX: usize = 64;
/// include/uapi/linux/rtnetlink.h
const TCA_CHAIN: u16 = 11;

#[cfg(test)]
mod tests {
    use super::*;

    fn message(priority: u16, chain: u32) -> Vec<u8> {
        let mut body = vec![0; TCMSG_BYTES];
        body[16..].copy_from_slice(&(u32::from(priority) << 16 | 0x0300).to_ne_bytes());
        for (kind, value) in [(libc::TCA_KIND, *b"u32\0"), (TCA_CHAIN, chain.to_ne_bytes())] {
            body.extend([8_u16.to_ne_bytes(), kind.to_ne_bytes()].concat());
            body.extend(value);
        }
        body
    }

    #[test]
    fn only_filters_of_the_first_chain_are_listed() {
        assert_eq!(filter(&message(5, 0)), Some(Filter { priority: 5, kind: "u32".into() }));
        assert_eq!(filter(&message(5, 1)), None);
    }

    #[test]
    fn damaged_messages_do_not_panic() {
        let whole = message(5, 0);
        for at in 0..whole.len() {
            assert!(filter(&whole[..at]).is_none() || at >= TCMSG_BYTES + 8);
            for byte in 0..=u8::MAX {
                let mut damaged = whole.clone();
                damaged[at] = byte;
                drop(filter(&damaged));
            }
        }
    }
}
