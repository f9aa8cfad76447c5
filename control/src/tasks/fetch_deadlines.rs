//! Judges the deadlines of fetches against the downlink, by the rules that the allocator applies to sends.
use std::sync::Arc;
use std::time::Duration;

use dwcp_api::Direction;

use crate::allocator::Planner;
use crate::app::App;

/// Runs until the process ends.
pub(crate) async fn run(app: Arc<App>) {
    let mut planner = Planner::default();
    loop {
        tokio::time::sleep(TICK).await;
        if app.lock().jobs.due_fetches().is_empty() {
            continue;
        }
        let app = Arc::clone(&app);
        let round = tokio::task::spawn_blocking(move || {
            judge(&app, &mut planner);
            planner
        });
        // After a panic, which the panic hook has logged, the deadlines are judged from the start.
        planner = round.await.unwrap_or_default();
    }
}

fn judge(app: &Arc<App>, planner: &mut Planner) {
    let mut fetches = app.lock().jobs.due_fetches();
    let settings = app.settings();
    let circumstances = app.circumstances(&settings.config);
    let outlooks = circumstances.with_links(Direction::Fetch, |links| planner.judge(&mut fetches, links));
    app.change(|state, _| outlooks.into_iter().for_each(|(id, outlook)| state.jobs.set_outlook(id, outlook)));
}

const TICK: Duration = Duration::from_secs(1);
