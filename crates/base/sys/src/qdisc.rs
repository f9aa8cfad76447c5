//! Lists the qdiscs of this network namespace through rtnetlink(7) (RTM_GETQDISC). The dataplane uses it to find the
//! interfaces that honour earliest departure times.
pub mod filters;

use std::collections::{BTreeMap, BTreeSet};
use std::io;

use netlink_packet_core::parse_string;
use netlink_packet_route::tc::{TcHeader, TcMessage};

use crate::netlink::{self, attribute};

/// One queueing discipline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Discipline {
    /// Index of the interface.
    pub interface: u32,
    /// Its own handle.
    pub handle: u32,
    /// Handle of the class or discipline above it; [`ROOT`] for the interface's own.
    pub parent: u32,
    /// Such as `fq` or `mq`.
    pub kind: String,
}

/// Lists all qdiscs. An interface without a queue has none, or one of the kind `noqueue`.
///
/// # Errors
/// The system's error; [`io::ErrorKind::InvalidData`] for a malformed response.
pub fn disciplines() -> io::Result<Vec<Discipline>> {
    Ok(dump(libc::RTM_GETQDISC, &TcMessage::default())?
        .iter()
        .filter_map(|found| discipline(found))
        .collect())
}

/// The interfaces on which every packet passes through `fq`, either as the root qdisc or on every queue under `mq`.
#[must_use]
pub fn with_fq(disciplines: &[Discipline]) -> BTreeSet<u32> {
    let mut leaves: BTreeMap<u32, bool> = BTreeMap::new();
    for one in disciplines.iter().filter(|one| one.parent != INGRESS && one.kind != "mq") {
        let is_all = leaves.entry(one.interface).or_insert(true);
        *is_all &= one.kind == "fq";
    }
    leaves.into_iter().filter_map(|(interface, is_all)| is_all.then_some(interface)).collect()
}

fn dump(kind: u16, request: &TcMessage) -> io::Result<Vec<Vec<u8>>> {
    netlink::dump(libc::NETLINK_ROUTE, netlink::request(kind, request)?)
}

fn discipline(payload: &[u8]) -> Option<Discipline> {
    let header = TcHeader::parse(payload).ok()?;
    Some(Discipline {
        interface: header.index.cast_unsigned(),
        handle: header.handle.into(),
        parent: header.parent.into(),
        kind: kind(payload)?,
    })
}

/// The kind of a qdisc or a filter.
fn kind(payload: &[u8]) -> Option<String> {
    parse_string(attribute(payload.get(TCMSG_BYTES..)?, libc::TCA_KIND)?).ok()
}

/// Parent of an interface's own discipline (TC_H_ROOT, include/uapi/linux/pkt_sched.h).
pub const ROOT: u32 = u32::MAX;
/// Parent of `ingress` and `clsact`, which queue nothing.
const INGRESS: u32 = 0xffff_fff1;
/// include/uapi/linux/rtnetlink.h
const TCMSG_BYTES: usize = 20;

#[cfg(test)]
mod tests {
    use super::*;

    fn one(interface: u32, parent: u32, kind: &str) -> Discipline {
        Discipline { interface, handle: 0x1_0000, parent, kind: kind.into() }
    }

    #[test]
    fn every_queue_must_use_fq() {
        let found = [
            one(1, ROOT, "noqueue"),
            one(2, ROOT, "fq"),
            one(2, INGRESS, "clsact"),
            one(3, ROOT, "mq"),
            one(3, 0x1_0001, "fq"),
            one(3, 0x1_0002, "fq"),
            one(4, ROOT, "mq"),
            one(4, 0x1_0001, "fq"),
            one(4, 0x1_0002, "pfifo_fast"),
        ];
        assert_eq!(with_fq(&found), BTreeSet::from([2, 3]));
    }

    #[test]
    fn the_kernel_answers() {
        let found = disciplines().expect("every namespace may be asked");
        assert!(found.iter().all(|one| one.interface > 0 && !one.kind.is_empty()), "{found:?}");
    }
}
