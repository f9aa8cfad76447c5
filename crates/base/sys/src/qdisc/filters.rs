//! Lists what runs on an interface's traffic control hooks: tcx programs (Linux 6.6) and filters of the `clsact`
//! qdisc. The dataplane uses it to find out what precedes its classifier.
#![expect(unsafe_code, reason = "BPF_PROG_QUERY, which aya only offers with CAP_SYS_ADMIN")]
use std::io;

use nix::errno::Errno;

use super::{NLM_F_DUMP, TCA_KIND, TCMSG_BYTES, attribute, dump, text};
use crate::netlink::{HEADER_BYTES, read_u32, write_header};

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
    let parent = match side {
        Side::Ingress => CLSACT_INGRESS,
        Side::Egress => CLSACT_EGRESS,
    };
    let mut request = [0; HEADER_BYTES + TCMSG_BYTES];
    write_header(&mut request, RTM_GETTFILTER, NLM_F_DUMP);
    request[HEADER_BYTES + 4..][..4].copy_from_slice(&interface.to_ne_bytes());
    request[HEADER_BYTES + 12..][..4].copy_from_slice(&parent.to_ne_bytes());
    let mut found = dump(&request, RTM_NEWTFILTER, filter)?;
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
fn filter(body: &[u8]) -> Option<Filter> {
    let chain = attribute(body, TCA_CHAIN).and_then(|value| read_u32(value, 0)).unwrap_or(0);
    let filter =
        Filter { priority: (read_u32(body, 16)? >> 16) as u16, kind: text(attribute(body, TCA_KIND)?) };
    (chain == 0).then_some(filter)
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
/// include/uapi/linux/pkt_sched.h and rtnetlink.h.
const CLSACT_INGRESS: u32 = 0xffff_fff2;
const CLSACT_EGRESS: u32 = 0xffff_fff3;
const RTM_NEWTFILTER: u16 = 44;
const RTM_GETTFILTER: u16 = 46;
const TCA_CHAIN: u16 = 11;

#[cfg(test)]
mod tests {
    use super::*;

    fn message(priority: u16, chain: u32) -> Vec<u8> {
        let mut body = vec![0; TCMSG_BYTES];
        body[16..].copy_from_slice(&(u32::from(priority) << 16 | 0x0300).to_ne_bytes());
        for (kind, value) in [(TCA_KIND, *b"u32\0"), (TCA_CHAIN, chain.to_ne_bytes())] {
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
