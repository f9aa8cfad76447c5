//! Samples the sources of the sends that need it, a few at a time.
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

use crate::transfers::TransfersHandle;
use crate::transfers::source_sample::sample;
use crate::util::ticks;

/// Runs until the process ends.
pub(crate) async fn run(handle: Arc<TransfersHandle>) {
    let Some(roots) = &handle.node.files.roots else { return };
    let mut running = JoinSet::new();
    loop {
        tokio::select! {
            () = ticks::until_next(TICK) => {}
            () = handle.sampler_wake.notified() => {}
            Some(_) = running.join_next() => handle.node.jobs_changed.notify_one(),
        }
        let wanted = handle.node.lock().jobs.start_sampling(RUNNING_MAX - running.len());
        for (id, request) in wanted {
            let handle = Arc::clone(&handle);
            let runtime = roots.runtime.clone();
            running.spawn(async move {
                let source = sample(&runtime, &handle.node.settings().config, &request).await;
                handle.node.lock().jobs.set_sample(id, source);
            });
        }
    }
}

const TICK: Duration = Duration::from_secs(1);
const RUNNING_MAX: usize = 4;
