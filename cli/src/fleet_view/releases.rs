//! The releases in the fleet view: the sites that need an operator, and what each member has.
use std::collections::BTreeMap;

use dwcp_api::{FleetView, ReleaseSite, ReleaseSiteState};

use super::layout::{Entry, Rank, Section};
use crate::output::plain;
use crate::release_text;
use crate::table::Align::Left;

/// The sites that differ from their release, except those that are only loading it or waiting for their turn.
pub(super) fn troubled_sites(fleet: &FleetView) -> Section {
    let mut sites = Vec::new();
    for destination in &fleet.releases {
        sites.extend(destination.sites.iter().map(|site| (site, destination)));
    }
    sites.retain(|(site, _)| release_text::tone(site.state).is_some());
    sites.sort_by_key(|(site, _)| site.state);
    let entries = sites.into_iter().map(|(site, destination)| Entry {
        rank: Rank::Attention,
        tone: release_text::tone(site.state),
        cells: vec![
            plain(&site.name),
            release_text::state(site),
            plain(&destination.path),
            plain(site.has.as_deref().unwrap_or("-")),
            release_text::label(&destination.desired),
            plain(site.reason.as_deref().unwrap_or_default()),
        ],
    });
    let columns = vec![
        ("BEHIND", Left),
        ("STATE", Left),
        ("DESTINATION", Left),
        ("HAS", Left),
        ("DESIRED", Left),
        ("REASON", Left),
    ];
    Section { columns, optional: &["DESIRED", "HAS"], entries: entries.collect() }
}

/// Each member's state at each of its destinations, the worst first.
pub(super) fn by_member(fleet: &FleetView) -> BTreeMap<&str, Vec<&ReleaseSite>> {
    let mut members = BTreeMap::<_, Vec<_>>::new();
    for site in fleet.releases.iter().flat_map(|destination| &destination.sites) {
        members.entry(site.name.as_str()).or_default().push(site);
    }
    members.values_mut().for_each(|sites| sites.sort_by_key(|site| site.state));
    members
}

/// `v42 (hook failed) +2`: the first of a member's destinations, and the number of the others.
pub(super) fn cell(sites: &[&ReleaseSite]) -> String {
    let Some((first, others)) = sites.split_first() else { return "-".to_owned() };
    let mut text = plain(first.has.as_deref().unwrap_or("-"));
    if first.state != ReleaseSiteState::Current {
        text += &format!(" ({})", release_text::state(first));
    }
    if !others.is_empty() {
        text += &format!(" +{}", others.len());
    }
    text
}
