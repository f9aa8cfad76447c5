//! The verdicts that the scheduler's rounds do not give: on the deadline of a fetch, and on that of a dry run.
use std::time::Duration;

use dwcp_api::{DeadlineState, Direction};
use dwcp_config::Config;
use dwcp_scheduler::steering::Steering;

use super::links::{Estimate, Links, OrderLoad, SiteLoad};
use super::outlook::{Question, judge};
use crate::jobs::{Outgoing, Outlook};
use crate::prediction::{ForecastLink, Predictions};
use crate::util::Now;

/// What a verdict rests on, besides the jobs.
pub(crate) struct Circumstances<'a> {
    pub(crate) config: &'a Config,
    pub(crate) now: Now,
    pub(crate) orders: OrderLoad,
    pub(crate) site: SiteLoad,
    pub(crate) predictions: &'a Predictions,
}

impl Circumstances<'_> {
    /// Calls `decide` with the links that jobs of `direction` use.
    pub(crate) fn with_links<T>(&self, direction: Direction, decide: impl FnOnce(&Links) -> T) -> T {
        let forecast = |peer: Option<&str>, horizon: Duration| {
            let path = ForecastLink::of_job(direction, peer.unwrap_or_default());
            let link = if peer.is_some() { path } else { path.site() };
            self.predictions.forecast(&link, horizon, self.now).map(|forecast| Estimate {
                low: forecast.low_bytes_per_s as f64,
                median: forecast.bytes_per_s as f64,
                is_lower_bound: forecast.lower_bound,
            })
        };
        let now = self.now;
        let usage = self.predictions.path_usage();
        match direction {
            Direction::Send => decide(&Links {
                config: self.config,
                now,
                orders: self.orders,
                site: &self.site,
                usage,
                forecast: &forecast,
            }),
            // The node's limits, the orders' reservations and the neighbours' deadlines apply only to what it sends.
            Direction::Fetch => decide(&Links {
                config: &Config::default(),
                now,
                orders: OrderLoad::default(),
                site: &SiteLoad::default(),
                usage,
                forecast: &forecast,
            }),
        }
    }

    /// The outlook that `job` would have if it started now beside `others`. Nothing is promised.
    pub(crate) fn quote(&self, job: &Outgoing, others: &[Outgoing]) -> Outlook {
        self.with_links(job.request.direction, |links| {
            match links.due_in_s(job).filter(|due_in_s| *due_in_s > 0.0) {
                Some(due_in_s) => {
                    judge(&Question { job, jobs: others, due_in_s }, links, &Steering::default())
                }
                None => Outlook {
                    state: DeadlineState::Infeasible,
                    is_size_known: true,
                    earliest_ms: None,
                    reason: Some("the deadline has passed".to_owned()),
                },
            }
        })
    }
}
