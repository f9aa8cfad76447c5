//! The description that every model file carries: what the model is for, and how it was made.
use std::{collections::BTreeMap, fmt, str::FromStr};

use serde::{Deserialize, Serialize};

/// A part of DWCP that can use a model.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Component {
    /// Chooses the codec and level of each chunk.
    Compression,
    /// Forecasts the capacity of a path.
    Predictor,
    /// Decides how much a path yields to other senders.
    Allocator,
}

impl Component {
    /// All components, in the order of their discriminants.
    pub const ALL: [Self; 3] = [Self::Compression, Self::Predictor, Self::Allocator];

    /// The name in commands, settings and file names.
    pub fn name(self) -> &'static str {
        match self {
            Self::Compression => "compression",
            Self::Predictor => "predictor",
            Self::Allocator => "allocator",
        }
    }
}

impl fmt::Display for Component {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.pad(self.name())
    }
}

/// The error for a name that is not a [`Component`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("unknown component; use compression, predictor or allocator")]
pub struct UnknownComponent;

impl FromStr for Component {
    type Err = UnknownComponent;

    fn from_str(text: &str) -> Result<Self, UnknownComponent> {
        match text.trim().to_ascii_lowercase().as_str() {
            "compression" | "selector" | "hde" => Ok(Self::Compression),
            "predictor" | "prediction" | "pba" => Ok(Self::Predictor),
            "allocator" | "allocation" | "maddpg" => Ok(Self::Allocator),
            _ => Err(UnknownComponent),
        }
    }
}

/// The metadata of a model.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct Card {
    /// The component that runs the model.
    pub component: Component,
    /// The version of the component's features and tensor layout.
    pub schema: u32,
    /// The seed of the training run.
    pub seed: u64,
    /// The ID of the model that was in use when this one was trained.
    pub parent: Option<String>,
    /// The range of each input in the training data. An input outside its range makes the heuristic decide.
    pub feature_ranges: Vec<FeatureRange>,
    /// The training data.
    pub data: Vec<DataSource>,
    /// Scores on the validation data, by names such as `model.regret` and `heuristic.regret`.
    pub scores: BTreeMap<String, f64>,
}

/// The values that one input had in training.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub struct FeatureRange {
    /// The name of the input.
    pub name: String,
    /// The lowest accepted value.
    pub min: f32,
    /// The highest accepted value.
    pub max: f32,
}

impl FeatureRange {
    /// Whether `value` lies in the range. NaN does not.
    pub fn contains(&self, value: f32) -> bool {
        (self.min..=self.max).contains(&value)
    }
}

/// One source of training data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct DataSource {
    /// The name of the data set, with its credit.
    pub name: String,
    /// Its licence.
    pub licence: String,
}

impl Card {
    /// Checks the values that the JSON types do not restrict.
    pub(super) fn check(&self) -> Result<(), String> {
        let is_valid =
            |range: &&FeatureRange| range.min.is_finite() && range.max.is_finite() && range.min <= range.max;
        if let Some(range) = self.feature_ranges.iter().find(|range| !is_valid(range)) {
            return Err(format!("the range of the feature {:?} is empty or not finite", range.name));
        }
        if let Some((name, _)) = self.scores.iter().find(|(_, score)| !score.is_finite()) {
            return Err(format!("the score {name:?} is not finite"));
        }
        // `dwcp ml` prints these texts on a terminal.
        let mut texts = (self.parent.iter())
            .chain(self.scores.keys())
            .chain(self.feature_ranges.iter().map(|range| &range.name))
            .chain(self.data.iter().flat_map(|source| [&source.name, &source.licence]));
        if texts.any(|text| text.contains(char::is_control)) {
            return Err("a text contains a control character".to_owned());
        }
        Ok(())
    }
}
