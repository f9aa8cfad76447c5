//! The input of a lane's congestion control. Its units are segments and seconds.

/// What one ACK tells the congestion control.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Ack {
    pub(crate) now: f64,
    pub(crate) acked: f64,
    pub(crate) rtt: f64,
    /// The delivery rate sample (draft-cheng-iccrg-delivery-rate-estimation).
    pub(crate) rate: f64,
    pub(crate) in_flight: f64,
    pub(crate) starts_round: bool,
    pub(crate) is_recovering: bool,
    pub(crate) is_app_limited: bool,
    /// The most segments that were in flight during the last round.
    pub(crate) used_window: f64,
}
