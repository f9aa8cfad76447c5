//! Finds other eBPF programs and tc filters that run before the classifier. One that returns `TC_ACT_OK`, as Cilium's
//! do, ends the chain, and the classifier then neither counts nor paces those packets. Used by [`super::attach`].
use std::io;

use aya::programs::{SchedClassifier, TcAttachType};
use dwcp_sys::qdisc::filters::{Side, filters, tcx_programs};

/// Returns the ids of the tcx programs that run before `program`, except for those in `own`.
pub(super) fn programs_before(index: u32, side: Side, program: u32, own: &[u32]) -> io::Result<Vec<u32>> {
    let earlier = tcx_programs(index, side)?.into_iter().take_while(|&id| id != program);
    Ok(earlier.filter(|id| !own.contains(id)).collect())
}

/// Describes the tcx programs with these ids, except for those of another DWCP node, which never end the chain.
pub(super) fn describe_programs(interface: &str, side: Side, ids: &[u32]) -> Vec<String> {
    if ids.is_empty() {
        return Vec::new();
    }
    // Reading the name of another process's program needs CAP_SYS_ADMIN, which the service does not have.
    let (_revision, known) = SchedClassifier::query_tcx(interface, attach_type(side)).unwrap_or_default();
    let describe =
        |&id: &u32| match known.iter().find(|info| info.id() == id).and_then(|info| info.name_as_str()) {
            Some(name) if name.starts_with("dwcp_") => None,
            Some(name) if !name.is_empty() => Some(format!("program {id} ({name})")),
            _ => Some(format!("program {id}")),
        };
    ids.iter().filter_map(describe).collect()
}

/// Describes the filters that run before `priority` (they have lower values), except for those at the priorities in
/// `own`.
pub(super) fn filters_before(index: u32, side: Side, priority: u16, own: &[u16]) -> io::Result<Vec<String>> {
    let earlier = filters(index, side)?.into_iter().filter(|filter| filter.priority < priority);
    let foreign = earlier.filter(|filter| !own.contains(&filter.priority));
    Ok(foreign.map(|filter| format!("{} filter at priority {}", filter.kind, filter.priority)).collect())
}

/// The warning for the operator.
pub(super) fn warning(interface: &str, side: Side, earlier: &[String], remedy: &str) -> String {
    let side = match side {
        Side::Ingress => "ingress",
        Side::Egress => "egress",
    };
    format!(
        "on {interface} {side}, the classifier runs after {}: packets accepted there are not counted, paced or \
         prioritised; {remedy}",
        earlier.join(", ")
    )
}

/// Converts to aya's type.
pub(super) fn attach_type(side: Side) -> TcAttachType {
    match side {
        Side::Ingress => TcAttachType::Ingress,
        Side::Egress => TcAttachType::Egress,
    }
}
