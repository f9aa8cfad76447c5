//! Checks the path of a configured node early in a transfer, and prints a note if the transfer is slow for lack of BBR.
use std::time::{Duration, Instant};

use dwcp_api::{Direction, PeerPath, Timestamp, Transfer, TransferState};
use dwcp_job_adapter::LossAdvice;

use super::Display;
use crate::context::Context;

#[derive(Default)]
pub(crate) struct LossCheck {
    advice: LossAdvice,
    /// It is `None` until the transfer runs.
    due: Option<Instant>,
    requests: u8,
    measured_at: Option<Timestamp>,
}

impl LossCheck {
    pub(crate) async fn handle_progress(
        &mut self,
        context: &Context,
        display: &Display,
        transfer: &Transfer,
    ) {
        // Only the sender measures a path.
        let is_sending = transfer.direction == Direction::Send && transfer.state == TransferState::Running;
        if !is_sending || self.requests == REQUESTS_MAX || !context.prints_notes() {
            return;
        }
        let now = Instant::now();
        if now < *self.due.get_or_insert(now + 2 * INTERVAL) {
            return;
        }
        self.due = Some(now + INTERVAL);
        self.requests += 1;
        let Some(path) = path_to(context, &transfer.peer).await else { return };
        let is_new = self.measured_at.replace(path.measured_at) != Some(path.measured_at);
        if is_new && self.advice.handle_status(&path) {
            display.note(context, &format!("dwcp: note: {}, and {}", LossAdvice::TEXT, LossAdvice::SETTING));
        }
    }
}

/// A failed request only omits the note.
async fn path_to(context: &Context, name: &str) -> Option<PeerPath> {
    let client = context.client().ok()?;
    let list =
        tokio::time::timeout(INTERVAL / 2, client.accepting_partial_roster().peers()).await.ok()?.ok()?;
    list.peers.into_iter().find(|peer| peer.name == name)?.path
}

const INTERVAL: Duration = Duration::from_secs(1);
const REQUESTS_MAX: u8 = 30;
