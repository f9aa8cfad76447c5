//! Metrics of the orders' promises and ETAs. Every member reports on all orders; a node that is not a member has no
//! samples.
use dwcp_member::fleet::reports::Metrics;

use super::page::Page;

pub(super) fn deadlines(page: &mut Page, fleet: &Metrics) {
    let counts = fleet.counts;
    page.one("dwcp_order_promises_at_risk", fleet.promises_at_risk);
    page.family("dwcp_order_promises_total");
    page.sample(&[("result", "kept")], counts.promises_kept);
    page.sample(&[("result", "broken")], counts.promises_broken);
    page.family("dwcp_order_etas_total");
    page.sample(&[("result", "covered")], counts.etas_covered);
    page.sample(&[("result", "missed")], counts.etas_missed);
}
