//! Bandwidth forecasts for each peer and for the site, and the ETAs of running jobs. The prediction task calls
//! [`Predictions::handle_tick`] once a second; all other methods only read, and none of them runs the model.
//! `docs/design/predictor.md` explains the method.
mod busy;
mod eta;
mod files;
mod link;
mod progress;
pub(crate) mod routes;
mod sampling;
mod table;
#[cfg(test)]
mod tests;

use std::io::{self, Write as _};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use dwcp_api::{PredictionStats, RateForecast, RateTrace};
use files::Files;
pub(crate) use link::ForecastLink;
pub(crate) use progress::IncomingFlow;
use table::Table;
pub(crate) use table::{ActiveModel, Observation, TickResult};

use crate::peers::usage::PathUsage;
use crate::util::{Histogram, Now, lock};

/// The predictor's state.
pub(crate) struct Predictions {
    /// The time to update one link after a bin.
    pub(crate) latency: Histogram,
    table: Mutex<Table>,
    /// Held while files are written, and taken before `table`.
    files: Mutex<Files>,
}

impl Predictions {
    /// Reads the stored state.
    pub(crate) fn open(state_dir: &Path, config: &dwcp_config::Prediction) -> Self {
        let (files, latency) = (Files::new(state_dir), Histogram::new(LATENCY_BOUNDS_US));
        let table = Table::new(config, files.read_links(), latency.clone());
        Self { latency, table: Mutex::new(table), files: Mutex::new(files) }
    }

    /// Adds the last second's measurements, updates the forecasts whose bin is complete, and makes new ETAs.
    pub(crate) fn handle_tick(
        &self,
        observation: Observation<'_>,
        model: Option<ActiveModel<'_>>,
    ) -> TickResult {
        lock(&self.table).handle_tick(observation, model)
    }

    /// The mean capacity of `link` over `horizon`, or `None` if it is unknown.
    pub(crate) fn forecast(&self, link: &ForecastLink, horizon: Duration, now: Now) -> Option<RateForecast> {
        lock(&self.table).forecast(link, horizon, now)
    }

    /// Like [`Self::forecast`], but only if it rests on several bins in which the link was full.
    pub(crate) fn measured_capacity(
        &self,
        link: &ForecastLink,
        horizon: Duration,
        now: Now,
    ) -> Option<RateForecast> {
        let table = lock(&self.table);
        table.history(link).filter(|history| history.trace_bins() >= MEASURED_BINS_MIN)?;
        table.forecast(link, horizon, now).filter(|forecast| !forecast.lower_bound)
    }

    /// The paths and uplinks to which the forecasts apply.
    pub(crate) fn path_usage(&self) -> Arc<PathUsage> {
        Arc::clone(&lock(&self.table).usage)
    }

    /// The forecasts of all links, and their scores.
    pub(crate) fn stats(&self, now: Now) -> PredictionStats {
        lock(&self.table).stats(now)
    }

    /// The stored capacities of all links.
    pub(crate) fn traces(&self) -> Vec<RateTrace> {
        let traces = lock(&self.table).traces();
        traces.into_iter().map(RateTrace::from).collect()
    }

    /// Replaces the traces in `directory` with one for each link, and returns their number. It blocks on storage.
    pub(crate) fn write_traces(&self, directory: &Path) -> io::Result<usize> {
        let traces = self.traces();
        std::fs::create_dir_all(directory)?;
        for entry in std::fs::read_dir(directory)? {
            let entry = entry?;
            let name = entry.file_name();
            if name.to_str().and_then(|name| ForecastLink::parse(name.strip_suffix(".txt")?)).is_some() {
                std::fs::remove_file(entry.path())?;
            }
        }
        for trace in &traces {
            dwcp_sys::fs::create_private(&directory.join(trace.file_name()))?
                .write_all(trace.text.as_bytes())?;
        }
        Ok(traces.len())
    }

    /// Stores what has changed. It blocks on storage. After an error, the next call writes the rest.
    pub(crate) fn save(&self) -> io::Result<()> {
        let files = lock(&self.files);
        let unsaved = std::mem::take(&mut lock(&self.table).unsaved);
        let result = unsaved.iter().try_for_each(|link| {
            let history = lock(&self.table).history(link).cloned();
            files.write_link(link, history.as_ref())
        });
        if result.is_err() {
            lock(&self.table).unsaved.extend(unsaved);
        }
        result
    }
}

const MEASURED_BINS_MIN: usize = 4;
const LATENCY_BOUNDS_US: &[u64] =
    &[25, 50, 100, 250, 500, 1_000, 2_500, 5_000, 10_000, 25_000, 100_000, 1_000_000];
