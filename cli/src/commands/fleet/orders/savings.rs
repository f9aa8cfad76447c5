//! What an order has saved: the size of all its copies, minus the bytes that its sources have sent. The members do not
//! report how much of that is due to relaying, unchanged files, deltas or compression.
use std::time::Duration;

use dwcp_api::client::Client;
use dwcp_api::{Order, OrderState};

use crate::{release_text, units};

/// Like [`describe`], for an order that has just ended. Its sources learn that last, so this waits briefly for their
/// totals.
pub(super) async fn wait_and_describe(client: &Client, order: &Order) -> Option<String> {
    // The source of a standing order keeps running.
    if !is_worth_describing(order) || have_sources_ended(order) || order.in_force_for.is_some() {
        return describe(order);
    }
    let ended = async {
        // A source that is the author ends within milliseconds, and any other one after a round trip or two.
        let mut pause = PAUSE_MIN;
        loop {
            tokio::time::sleep(pause).await;
            pause = (2 * pause).min(PAUSE_MAX);
            // The order has succeeded, so an error here costs only this line.
            let latest = client.order(order.id).await.ok()?;
            if have_sources_ended(&latest) {
                return describe(&latest);
            }
        }
    };
    tokio::time::timeout(WAIT_MAX, ended).await.ok()?
}

/// `2.0 TiB: the source sent 190 GiB for 12 copies of 186 GiB`. Returns `None` if nothing was saved, or if the totals
/// are not final.
pub(super) fn describe(order: &Order) -> Option<String> {
    if !is_worth_describing(order) || !have_sources_ended(order) {
        return None;
    }
    let copies = order.receivers.len() as u64;
    let copied_bytes = order.bytes_total.saturating_mul(copies);
    let sent_bytes = order.sources.iter().map(|part| part.bytes_sent).fold(0, u64::saturating_add);
    let saved_bytes = copied_bytes.checked_sub(sent_bytes).filter(|saved| *saved > 0)?;
    Some(format!(
        "{}: the {} sent {} for {} of {}",
        units::bytes(saved_bytes),
        if order.sources.len() == 1 { "source" } else { "sources" },
        units::bytes(sent_bytes),
        units::count(copies, "copy", "copies"),
        units::bytes(order.bytes_total),
    ))
}

/// A rollback moves no data, and a tiny order is not worth the wait for its sources.
fn is_worth_describing(order: &Order) -> bool {
    order.state == OrderState::Done
        && order.bytes_total >= BYTES_MIN
        && !order.sources.is_empty()
        && release_text::of_rollback(order).is_none()
}

fn have_sources_ended(order: &Order) -> bool {
    order.sources.iter().all(|part| part.ended_at.is_some())
}

const BYTES_MIN: u64 = 1 << 20;
const PAUSE_MIN: Duration = Duration::from_millis(2);
const PAUSE_MAX: Duration = Duration::from_millis(50);
const WAIT_MAX: Duration = Duration::from_secs(2);
