//! Carries the summaries between simulated nodes, with delay and loss.

use std::collections::VecDeque;

use rand::{RngExt, rngs::StdRng};

use super::node::Node;
use super::scenario::SharedLink;
use crate::site::Announcement;

/// The summaries in transit, in the order of their arrival.
#[derive(Default)]
pub(super) struct Mail(VecDeque<Message>);

struct Message {
    arrives_s: f64,
    from: usize,
    announcement: Announcement,
}

impl Mail {
    pub(super) fn post(
        &mut self,
        now_s: f64,
        from: usize,
        announcement: Option<Announcement>,
        link: &SharedLink,
        rng: &mut StdRng,
    ) {
        let Some(announcement) = announcement.filter(|_| rng.random::<f64>() >= link.summary_loss) else {
            return;
        };
        let arrives_s = now_s + link.summary_delay_s.max(DELAY_MIN_S);
        self.0.push_back(Message { arrives_s, from, announcement });
    }

    /// When the next summary arrives that cannot wait for the next round.
    pub(super) fn next_news_s(&self) -> f64 {
        self.0.iter().find(|message| message.announcement.is_news).map_or(f64::INFINITY, |it| it.arrives_s)
    }

    pub(super) fn deliver(&mut self, now_s: f64, nodes: &mut [Node]) {
        while let Some(message) = self.0.pop_front_if(|message| message.arrives_s <= now_s) {
            for (_, node) in nodes.iter_mut().enumerate().filter(|(index, _)| *index != message.from) {
                node.site.handle_summary(
                    message.arrives_s,
                    message.from,
                    message.announcement.summary.clone(),
                );
            }
        }
    }
}

/// Without a delay, nodes that react to each other would stop the clock.
const DELAY_MIN_S: f64 = 0.1;
