//! Metrics of the orders' promises and ETAs. Every member reports on all orders; a node that is not a member has no
//! samples.
use super::page::Page;
use crate::fleet::Fleet;

pub(super) fn deadlines(page: &mut Page, fleet: &Fleet) {
    if fleet.cluster.member().is_err() {
        return;
    }
    let (counts, at_risk) = {
        let board = fleet.deadlines.lock();
        (board.counts, board.outlooks.values().filter(|outlook| outlook.risk.is_some()).count())
    };
    page.one("dwcp_order_promises_at_risk", at_risk as u64);
    page.family("dwcp_order_promises_total");
    page.sample(&[("result", "kept")], counts.promises_kept);
    page.sample(&[("result", "broken")], counts.promises_broken);
    page.family("dwcp_order_etas_total");
    page.sample(&[("result", "covered")], counts.etas_covered);
    page.sample(&[("result", "missed")], counts.etas_missed);
}
