//! Requests about bandwidth forecasts.
use super::{Client, ClientError};
use crate::{PredictionStats, RateTrace, RateTraceList, paths};

impl Client {
    /// The forecasts of all links, and their scores.
    ///
    /// # Errors
    /// Any [`ClientError`]. A daemon that predates this route answers 404.
    pub async fn prediction_stats(&self) -> Result<PredictionStats, ClientError> {
        self.document(&paths::STATS_PATTERN.replace("{component}", "prediction")).await
    }

    /// The stored capacities of all links.
    ///
    /// # Errors
    /// Any [`ClientError`]. A daemon that predates this route answers 404.
    pub async fn rate_traces(&self) -> Result<Vec<RateTrace>, ClientError> {
        Ok(self.document::<RateTraceList>(paths::PREDICTION_TRACES).await?.traces)
    }
}
