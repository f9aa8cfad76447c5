//! Lets code that waits on purpose keep its request out of control's latency, on which alerts and rollouts depend. The
//! mark is in the task and not in the response, so that it also covers errors and timeouts.
use std::cell::Cell;

tokio::task_local! {
    static HAS_WAITED: Cell<bool>;
}

/// Marks the current request as one that waits for another host, the dataplane or an event.
pub(crate) fn mark_waiting() {
    // Background tasks share code with handlers, and have no request to mark.
    let _has_request = HAS_WAITED.try_with(|mark| mark.set(true));
}

/// Runs a handler, and also returns whether it has called [`mark_waiting`].
pub(crate) async fn noting_waits<T>(handler: impl Future<Output = T>) -> (T, bool) {
    HAS_WAITED.scope(Cell::new(false), async { (handler.await, HAS_WAITED.with(Cell::get)) }).await
}
