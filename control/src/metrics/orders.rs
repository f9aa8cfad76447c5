//! Metrics of the cluster's orders and releases. A node that is not a member exports no samples.
use std::collections::BTreeMap;

use dwcp_api::{OrderState, ReleaseSite, ReleaseSiteState};
use dwcp_member::fleet::reports::Metrics;

use super::page::{Page, private_label};
use crate::http::Audience;

pub(super) fn orders(page: &mut Page, fleet: &Metrics, audience: Audience) {
    let states = &fleet.orders;
    page.family("dwcp_orders");
    for state in OrderState::ALL {
        page.sample(
            &[("state", state.name())],
            states.iter().filter(|other| **other == state).count() as u64,
        );
    }
    page.one("dwcp_orders_unrecorded_ends", fleet.unrecorded_ends);
    releases(page, fleet, audience);
    sites_behind(page, fleet, audience);
}

fn releases(page: &mut Page, fleet: &Metrics, audience: Audience) {
    // Releases with different selectors can share a path, and a series must not appear twice.
    let mut paths = BTreeMap::<&str, Vec<&str>>::new();
    // A hold is intended, so it must not raise the alert for blocked sites.
    let name = |site: &ReleaseSite| {
        if site.held && site.state == ReleaseSiteState::Blocked { HELD } else { site.state.name() }
    };
    for destination in &fleet.destinations {
        paths.entry(&destination.path).or_default().extend(destination.sites.iter().map(name));
    }
    page.family("dwcp_release_sites");
    for (path, states) in &paths {
        let label = private_label(audience, path, paths.keys().copied());
        for state in ReleaseSiteState::ALL.iter().map(|state| state.name()).chain([HELD]) {
            let count = states.iter().filter(|other| **other == state).count();
            page.sample(&[("destination", &label), ("state", state)], count as u64);
        }
    }
}

fn sites_behind(page: &mut Page, fleet: &Metrics, audience: Audience) {
    let mut counts = BTreeMap::<&str, usize>::new();
    for destination in &fleet.destinations {
        *counts.entry(&destination.path).or_default() +=
            dwcp_member::fleet::releases::sites_behind(destination).count();
    }
    page.family("dwcp_release_sites_behind");
    for (path, count) in &counts {
        let label = private_label(audience, path, counts.keys().copied());
        page.sample(&[("destination", &label)], *count as u64);
    }
}

const HELD: &str = "held";
