//! Finds the members with which this node shares its site's uplink.
use std::collections::BTreeSet;

use dwcp_scheduler::site::NEIGHBOURS_MAX;

use crate::mesh::{Member, Mesh};

/// The members with which this node exchanges summaries. There are none outside a cluster, or if sharing is off.
pub(crate) fn neighbours(mesh: &Mesh) -> Vec<&Member> {
    let mut site: Vec<&Member> = site_members(mesh).filter(|_| mesh.config.fleet.share_uplink).collect();
    site.sort_by_key(|member| &member.name);
    let is_local = |member: &&Member| member.fingerprint == mesh.membership().local;
    // A larger site is divided into groups, on which all its members agree.
    let group = site.chunks(NEIGHBOURS_MAX + 1).find(|group| group.iter().any(is_local)).unwrap_or_default();
    group.iter().copied().filter(|member| !is_local(member)).collect()
}

/// The peers that are reached without the uplink.
pub(super) fn peers_in_site(mesh: &Mesh) -> BTreeSet<String> {
    site_members(mesh).filter_map(|member| mesh.peer_name(&member.fingerprint)).map(str::to_owned).collect()
}

/// Includes this node.
pub(super) fn site_members(mesh: &Mesh) -> impl Iterator<Item = &Member> {
    let site = mesh.local().map(|local| &local.site);
    mesh.membership().members.iter().filter(move |member| Some(&member.site) == site)
}
