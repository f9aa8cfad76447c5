//! Samples this node's traffic once a second, for its graphs and for the other members' views of the fleet.
use std::sync::Arc;
use std::time::Duration;

use crate::fleet::Fleet;
use crate::fleet::view::{own_traffic, publish_traffic};

/// Runs until the process ends. Missed ticks are made up for, so there is always one sample for each second.
pub(crate) async fn run(fleet: Arc<Fleet>) {
    let mut ticks = tokio::time::interval(Duration::from_secs(1));
    loop {
        ticks.tick().await;
        let traffic = own_traffic(&fleet);
        fleet.recent_rates.push(traffic.send_rate_bytes_per_s, traffic.receive_rate_bytes_per_s);
        publish_traffic(&fleet, &traffic);
    }
}
