//! Runs the allocator every second, and whenever a job begins, changes or ends. Once an hour it replays that hour's jobs
//! under the heuristic and the model, which gives the gate its evidence.
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_api::{TransferAllocation, TransferId};
use dwcp_learn::allocator::{History, replay};
use dwcp_learn::gate::{Losses, Source};
use dwcp_learn::model::Component;

use super::yielding::Yielding;
use crate::allocator::{ARRIVALS_MAX, Estimate, Links, Planner, arrivals_csv};
use crate::app::App;
use crate::prediction::Link;
use crate::store::PageQuery;

/// Runs until the process ends.
pub(crate) async fn run(app: Arc<App>) {
    let mut tick = tokio::time::interval(TICK);
    tick.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    let mut rounds = Rounds::default();
    loop {
        tokio::select! {
            _ = tick.tick() => {}
            () = app.allocator.wake.notified() => {}
        }
        let app = Arc::clone(&app);
        let round = tokio::task::spawn_blocking(move || {
            rounds.run(&app);
            rounds
        });
        rounds = round.await.unwrap_or_else(|error| {
            tracing::error!(component = "itp", %error, "the allocator failed; starting it again");
            Rounds::default()
        });
        tokio::time::sleep(ROUND_GAP).await;
    }
}

#[derive(Default)]
struct Rounds {
    planner: Planner,
    yielding: Yielding,
}

impl Rounds {
    fn run(&mut self, app: &Arc<App>) {
        let (settings, now) = (app.settings(), app.now());
        let state = app.lock();
        let (mut jobs, paths) = (state.jobs.outgoing(), state.peers.paths());
        drop(state);
        self.planner.observe(&paths, now);
        let forecast = |peer: Option<&str>, horizon| {
            let link = peer.map_or(Link::Uplink, |peer| Link::ToPeer(peer.to_owned()));
            app.predictions.forecast(&link, horizon, now).map(|forecast| Estimate {
                low: forecast.low_bytes_per_s as f64,
                median: forecast.bytes_per_s as f64,
                is_lower_bound: forecast.lower_bound,
            })
        };
        let links =
            Links { config: &settings.config, now, orders: app.deadlines.order_load(), forecast: &forecast };
        let outlooks = self.planner.judge(&mut jobs, &links);
        self.planner.set_path_caps(self.yielding.poll(app, &jobs, &paths));
        let start = Instant::now();
        let shares = self.planner.share(&jobs, &links);
        if !shares.is_empty() {
            app.allocator.allocation_times.observe(start.elapsed());
        }
        app.change(|state, now| {
            outlooks.into_iter().for_each(|(id, outlook)| state.jobs.set_outlook(id, outlook));
            shares.iter().for_each(|(job, share)| state.jobs.lease(job.id, *share, now));
        });
        let transfers = shares.iter().map(|(job, share)| TransferAllocation {
            id: TransferId(job.id),
            peer: job.request.peer.clone(),
            weight: share.weight,
            cap_bytes_per_s: share.cap.map(|cap| cap as u64),
        });
        app.allocator.publish(transfers.collect(), self.planner.sharing_peers());
        if let Some(history) = self.planner.poll_history(now) {
            score(app, &history);
        }
    }
}

fn score(app: &App, history: &History) {
    let choice = app.models.allocator();
    let Some(loaded) = choice.loaded else { return };
    let Some(score) = replay(history, &loaded.model) else { return };
    let losses = Losses { heuristic: 1.0 - score.heuristic, model: 1.0 - score.model };
    app.models.record(Component::Allocator, &loaded.file.id(), losses);
    app.allocator
        .record_replay(&score, if choice.source == Source::Model { score.model } else { score.heuristic });
}

/// Writes the capacities of the node's links and the arrivals of its sends. It blocks, and needs no runtime.
pub(super) fn write_training_data(app: &App, directory: &Path) -> io::Result<()> {
    app.predictions.write_traces(directory)?;
    let page = app.store.page(PageQuery { state: None, peer: None, below: None, limit: ARRIVALS_MAX });
    let records =
        tokio::runtime::Builder::new_current_thread().build()?.block_on(page).map_err(io::Error::other)?;
    std::fs::write(directory.join("arrivals.csv"), arrivals_csv(&records))
}

const TICK: Duration = Duration::from_secs(1);
/// The least time between two rounds, which bounds their cost while many short jobs come and go.
const ROUND_GAP: Duration = Duration::from_millis(100);
