//! Metrics of the cluster's orders. A node that is not a member exports no samples.
use dwcp_api::OrderState;

use super::page::Page;
use crate::app::App;

pub(super) fn orders(page: &mut Page, app: &App) {
    if app.cluster.member().is_err() {
        return;
    }
    let states: Vec<OrderState> = crate::fleet::orders::list(app).map(|order| order.state).collect();
    page.family("dwcp_orders");
    for state in OrderState::ALL {
        page.sample(
            &[("state", state.name())],
            states.iter().filter(|other| **other == state).count() as u64,
        );
    }
    page.one("dwcp_orders_unrecorded_ends", app.orders.lock().own.ends.len() as u64);
}
