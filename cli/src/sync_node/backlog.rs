//! Notices that ssh still holds data from before the direct lanes. With CUBIC on a lossy path, ssh needs many seconds
//! for it. The direct lanes have then sent that data again, and the command need not wait for ssh.
use std::cell::Cell;
use std::convert::Infallible;
use std::time::{Duration, Instant};

use dwcp_sync_node::link::MessageSender;
use dwcp_sync_node::message::Message;
use tokio::sync::watch;

use super::jobs::Activity;
use super::lanes::{Answers, until};

#[derive(Debug, Default)]
pub(super) struct Backlog {
    /// When the direct lanes took over; `None` before that, and once ssh has drained.
    since: Cell<Option<Instant>>,
}

impl Backlog {
    /// Once there are direct lanes, sends echoes until one returns without having queued.
    pub(super) async fn watch(
        &self,
        link: MessageSender,
        activity: watch::Receiver<Activity>,
        answers: watch::Receiver<Answers>,
    ) -> Infallible {
        until(&activity, |activity| activity.dialled.clone()?.ok()).await;
        let rtt = until(&answers, |answers| answers.rtt).await;
        self.since.set(Some(Instant::now()));
        loop {
            let earlier_echoes = answers.borrow().echoes;
            let sent = Instant::now();
            link.send(Message::Echo).await;
            until(&answers, |answers| (answers.echoes > earlier_echoes).then_some(())).await;
            if sent.elapsed() < 2 * rtt + JITTER {
                self.since.set(None);
                return std::future::pending().await;
            }
        }
    }

    pub(super) fn is_lasting(&self) -> bool {
        self.since.get().is_some_and(|since| since.elapsed() >= LASTING)
    }
}

const JITTER: Duration = Duration::from_millis(200);
/// The engine sends no data again that ssh has had for less than this.
const LASTING: Duration = Duration::from_secs(1);
