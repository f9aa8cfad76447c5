//! Tells the loss at a full buffer from the link's own loss, which also happens while the queue is short.
use super::reading::Reading;
use crate::io::Time;

#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum LossCause {
    /// The buffer had room.
    Link,
    /// The buffer overflowed at this queueing delay.
    FullBuffer { queue_ns: f64 },
}

#[derive(Debug, Default)]
pub(super) struct LossClassifier {
    /// EWMA of the loss ratio while the queue is short.
    random_loss: f64,
    /// When the buffer may last have been full. Its loss is detected an RTT later.
    full_at: Option<Time>,
}

impl LossClassifier {
    /// The cause of an interval's loss, if it had any and the cause is clear. The buffer can be full only if the queueing
    /// delay exceeds `long_ns`.
    pub(super) fn classify(&mut self, reading: &Reading, queue_ns: f64, long_ns: f64) -> Option<LossCause> {
        if queue_ns > long_ns {
            self.full_at = Some(reading.now);
        }
        let has_loss = reading.lost_bytes >= reading.segment_bytes;
        if reading.may_show(self.full_at) {
            return (has_loss && self.random_loss < RANDOM_LOSS_MAX)
                .then_some(LossCause::FullBuffer { queue_ns });
        }
        let loss = reading.lost_bytes / (reading.lost_bytes + reading.delivered_bytes).max(1.0);
        self.random_loss += (loss - self.random_loss) * reading.weight(MEMORY_NS);
        has_loss.then_some(LossCause::Link)
    }
}

const MEMORY_NS: f64 = 4e9;
/// With more random loss, an overflow cannot be recognized, and a loss-based flow could not fill the buffer either.
const RANDOM_LOSS_MAX: f64 = 0.0005;
