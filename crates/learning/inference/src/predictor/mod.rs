//! The bandwidth predictor: forecasts of a path's mean rate with calibrated intervals, and ETAs.
//!
//! A [`Series`] holds the state of one path and makes a heuristic and a learned forecast. The caller owns the
//! [`Model`], the gate that chooses between the two, and the [`Scores`]. Times are Unix seconds,
//! and rates may have any unit. `docs/design/predictor.md` explains the method.
mod conformal;
mod cusum;
mod eta;
mod experts;
pub mod features;
mod forecast;
mod horizon;
pub mod model;
mod present;
mod profile;
mod recent;
mod scores;
mod series;
mod settings;
mod statistics;
#[cfg(test)]
mod tests;
mod tracker;
mod wander;
mod weights;

pub use cusum::{Cusum, Shift, Signal};
pub use eta::{Backlog, Eta};
pub use forecast::{Evidence, Forecast, Prediction};
pub use model::Model;
pub use recent::RecentRate;
pub use scores::{Outcome, Scores, Summary};
pub use series::{AGE_MAX_S, InvalidState, Sample, Series};
pub use settings::{InvalidSettings, Settings};
pub use tracker::{Bin, Event};

/// The model that ships with DWCP. `docs/models/predictor.md` is its card.
pub const SHIPPED: &[u8] = include_bytes!("../../models/predictor.safetensors");
