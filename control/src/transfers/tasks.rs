//! Samples the sources of the sends that need it, a few at a time.
use std::sync::Arc;
use std::time::Duration;

use tokio::task::JoinSet;

use crate::app::App;
use crate::transfers::source_sample::sample;
use crate::util::ticks;

/// Runs until the process ends.
pub(crate) async fn run(app: Arc<App>) {
    let Some(roots) = &app.files.roots else { return };
    let mut running = JoinSet::new();
    loop {
        tokio::select! {
            () = ticks::until_next(TICK) => {}
            () = app.sampler_wake.notified() => {}
            Some(_) = running.join_next() => app.scheduler.wake.notify_one(),
        }
        let wanted = app.lock().jobs.start_sampling(RUNNING_MAX - running.len());
        for (id, request) in wanted {
            let app = Arc::clone(&app);
            let runtime = roots.runtime.clone();
            running.spawn(async move {
                let source = sample(&runtime, &app.settings().config, &request).await;
                app.lock().jobs.set_sample(id, source);
            });
        }
    }
}

const TICK: Duration = Duration::from_secs(1);
const RUNNING_MAX: usize = 4;
