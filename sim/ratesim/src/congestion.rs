//! The congestion control of a simulated lane. Windows are in segments, rates in segments per second, and times in
//! seconds.
use dwcp_engine::Congestion;

use crate::ack::Ack;
use crate::bbr::Bbr;
use crate::cubic::Cubic;

#[derive(Debug)]
pub(crate) enum Algorithm {
    Bbr(Bbr),
    Cubic(Cubic),
}

impl Algorithm {
    /// Starts an algorithm on a lane that keeps its window.
    pub(crate) fn new(congestion: Congestion, window: f64, srtt: f64, rtt_min: f64, now: f64) -> Self {
        match congestion {
            Congestion::Bbr => Self::Bbr(Bbr::new(window, srtt, rtt_min, now)),
            Congestion::Cubic => Self::Cubic(Cubic::new(window)),
        }
    }

    pub(crate) fn window(&self) -> f64 {
        match self {
            Self::Bbr(bbr) => bbr.window,
            Self::Cubic(cubic) => cubic.window,
        }
    }

    pub(crate) fn pacing_rate(&self, srtt: f64) -> f64 {
        match self {
            Self::Bbr(bbr) => bbr.pacing_rate,
            Self::Cubic(cubic) => cubic.pacing_rate(srtt),
        }
    }

    pub(crate) fn on_ack(&mut self, ack: &Ack) {
        match self {
            Self::Bbr(bbr) => bbr.on_ack(ack),
            Self::Cubic(cubic) => cubic.on_ack(ack),
        }
    }

    /// Handles the first loss of a round. BBR's model ignores loss.
    pub(crate) fn on_loss(&mut self) {
        if let Self::Cubic(cubic) = self {
            cubic.on_loss();
        }
    }

    pub(crate) fn on_timeout(&mut self) {
        match self {
            Self::Bbr(bbr) => bbr.on_timeout(),
            Self::Cubic(cubic) => cubic.on_timeout(),
        }
    }
}
