//! Lends some of the engine's send buffers to the proactor, as spares for zero-copy sends and RDMA. The network holds a
//! spare for an RTT, so the engine always retains enough buffers to fill the path by copying.
use dwcp_engine::BufferId as Large;
use dwcp_sys::proactor::SpareDemand;

use super::buffer_layout;
use super::context::Context;

/// The number of send buffers to lend.
pub(super) fn limit(demand: SpareDemand, send_buffers: usize, lanes: usize) -> usize {
    let half = send_buffers / 2;
    // A TCP lane holds a buffer for as long as its socket is full.
    let beyond_lanes = send_buffers.saturating_sub(lanes).min(half);
    match demand {
        SpareDemand::None => 0,
        SpareDemand::Probe => beyond_lanes.min(1),
        SpareDemand::ZeroCopy => beyond_lanes,
        // A queue pair has no socket buffer, so its sends hold buffers for an RTT in any case.
        SpareDemand::Rdma => half,
    }
}

/// Moves free buffers until the proactor has `limit` spares.
pub(super) fn balance(cx: &mut Context, limit: usize) {
    while let Some(buffer) = cx.engine.lend_buffer(limit) {
        cx.proactor.add_spare(buffer_layout::large(buffer));
    }
    while cx.engine.accepts_input()
        && let Some(buffer) = cx.proactor.reclaim_spare(limit)
    {
        cx.engine.return_buffer(Large(buffer.0));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_copy_leaves_half_of_the_buffers_and_one_for_each_lane() {
        assert_eq!([1, 30, 64].map(|lanes| limit(SpareDemand::ZeroCopy, 40, lanes)), [20, 10, 0]);
    }
}
