//! The settings of the learned components: `ml.*`, `prediction.*` and `selector.*`.
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use crate::units::expected;
use crate::value::{Value, choices};

choices! {
    /// Whether a component's model or its heuristic decides.
    pub enum MlMode { Auto = "auto", Heuristic = "heuristic", Shadow = "shadow", Learned = "learned", }
    /// The kind of link that the predictor is tuned for.
    pub enum PredictionModel { Lstm = "lstm", Datacenter = "datacenter", Internet = "internet", Auto = "auto", }
}

/// `ml.*`. The switches `compression.ml_enabled` and `prediction.enabled` override these modes.
#[derive(Debug, Clone, PartialEq)]
#[expect(missing_docs, reason = "the key table documents every field where operators read it")]
pub struct Ml {
    pub compression: MlMode,
    pub predictor: MlMode,
    pub allocator: MlMode,
}

impl Default for Ml {
    fn default() -> Self {
        Self { compression: MlMode::Auto, predictor: MlMode::Auto, allocator: MlMode::Auto }
    }
}

/// `prediction.*`
#[derive(Debug, Clone, PartialEq)]
#[expect(missing_docs, reason = "the key table documents every field where operators read it")]
pub struct Prediction {
    pub enabled: bool,
    pub model_type: PredictionModel,
    pub prediction_horizon: Duration,
    pub update_interval: Duration,
    pub history_window: Duration,
    pub confidence_level: Confidence,
    /// 0 = by `model_type`; see [`Self::sequence_length`].
    pub sequence_length: u16,
}

impl Prediction {
    /// The number of bins that the LSTM reads. `is_datacenter` describes the path, and matters only if neither
    /// `sequence_length` nor `model_type` decides.
    #[must_use]
    pub fn sequence_length(&self, is_datacenter: bool) -> u16 {
        match (self.sequence_length, self.model_type) {
            (0, PredictionModel::Datacenter) => 10,
            (0, PredictionModel::Lstm | PredictionModel::Auto) if is_datacenter => 10,
            (0, _) => 60,
            (length, _) => length,
        }
    }
}

impl Default for Prediction {
    fn default() -> Self {
        Self {
            enabled: true,
            model_type: PredictionModel::Lstm,
            prediction_horizon: Duration::from_secs(300),
            update_interval: Duration::from_secs(30),
            history_window: Duration::from_secs(3600),
            confidence_level: Confidence(0.95),
            sequence_length: 0,
        }
    }
}

/// The probability that an interval contains the true value.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Confidence(pub f64);

impl Value for Confidence {
    fn kind() -> String {
        "number, 0.5 to 0.999".into()
    }
    fn parse(text: &str) -> Result<Self, String> {
        let level = match text.strip_suffix('%') {
            Some(percent) => percent.trim_end().parse().map(|percent: f64| (percent * 1e4).round() / 1e6),
            None => text.parse(),
        };
        let level = level.ok().filter(|level| (0.5..=0.999).contains(level));
        level.map(Self).ok_or_else(|| expected(text, "a number from 0.5 to 0.999"))
    }
    fn show(&self) -> String {
        self.0.to_string()
    }
    fn json(&self) -> serde_json::Value {
        self.0.into()
    }
}

/// `selector.*`
#[derive(Debug, Clone, PartialEq)]
#[expect(missing_docs, reason = "the key table documents every field where operators read it")]
pub struct SelectorService {
    pub enabled: bool,
    pub listen: SocketAddr,
}

impl Default for SelectorService {
    fn default() -> Self {
        Self { enabled: false, listen: (Ipv4Addr::LOCALHOST, 5000).into() }
    }
}
