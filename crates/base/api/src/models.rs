//! The models of the learned components, and their training jobs.
use std::collections::BTreeMap;

use ::base64::Engine;
use ::base64::prelude::BASE64_STANDARD;
use serde::{Deserialize, Serialize};

use crate::schema::documents;
use crate::{SchemaName, Timestamp};

documents!(ModelList = "dwcp.ml-models/1", ModelExport = "dwcp.ml-model/1", TrainingJob = "dwcp.ml-job/1");

/// Response of `GET /api/v1/dwcp/ml/models`. A request that changes a model gets the same response, limited to the
/// affected component.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ModelList {
    /// `dwcp.ml-models/1`.
    pub schema: SchemaName,
    /// The components that can use a learned model.
    pub components: Vec<LearnedComponent>,
}

/// One learned component: its models, and the state of its gate. The gate chooses whether the model or the heuristic
/// decides.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct LearnedComponent {
    /// `compression`, `predictor` or `allocator`.
    pub component: String,
    /// `heuristic`, `shadow`, `learned` or `auto`.
    pub mode: String,
    /// The rule that decides now: `heuristic` or `model`.
    pub source: String,
    /// Why that rule decides.
    pub reason: String,
    /// The number of decisions for which both the active model and the heuristic were scored.
    pub scored: u64,
    /// The fraction by which the model's recent loss is lower than the heuristic's; null before 100 scored decisions.
    pub gain: Option<f64>,
    /// Decisions that the heuristic made in the model's place, by reason.
    pub fallbacks: BTreeMap<String, u64>,
    /// The active model first, then any others.
    pub models: Vec<ModelInfo>,
    /// The most recent training job.
    pub training: Option<TrainingJob>,
}

/// One model.
#[derive(Debug, Clone, PartialEq, Default, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ModelInfo {
    /// `active`, `candidate` or `previous`. `promote` activates the candidate, and `rollback` the previous model.
    pub role: String,
    /// The start of the model's hash; null if the file is invalid.
    pub id: Option<String>,
    /// The file; null for the model that is built into the program.
    pub path: Option<String>,
    /// Why the file cannot be used.
    pub error: Option<String>,
    /// The size of the file.
    pub bytes: Option<u64>,
    /// The seed of the training run.
    pub seed: Option<u64>,
    /// The ID of the model that was active when this one was trained.
    pub parent: Option<String>,
    /// The training data, each as `NAME (LICENCE)`.
    pub data: Vec<String>,
    /// Scores on the validation data.
    pub scores: BTreeMap<String, f64>,
}

/// The bytes of a model file, in Base64.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(try_from = "String", into = "String")]
#[cfg_attr(feature = "openapi", schema(value_type = String, format = Byte))]
pub struct ModelBytes(pub Vec<u8>);

impl TryFrom<String> for ModelBytes {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        BASE64_STANDARD.decode(text).map(Self).map_err(|_| "the model is not in padded Base64")
    }
}

impl From<ModelBytes> for String {
    fn from(bytes: ModelBytes) -> Self {
        BASE64_STANDARD.encode(bytes.0)
    }
}

/// Response of `GET /api/v1/dwcp/ml/models/{component}`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ModelExport {
    /// `dwcp.ml-model/1`.
    pub schema: SchemaName,
    /// The model's ID.
    pub id: String,
    /// The active model's file.
    pub file: ModelBytes,
}

/// Request of `POST /api/v1/dwcp/ml/models`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ModelImport {
    /// A model file of at most 1 MiB. It names its own component.
    pub file: ModelBytes,
    /// Activate the model at once, instead of storing it as the candidate.
    #[serde(default)]
    pub promote: bool,
}

/// Request of `POST /api/v1/dwcp/ml/retrain`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RetrainRequest {
    /// `compression`, `predictor` or `allocator`.
    pub component: String,
    /// The seed of the training run; the default is 1.
    pub seed: Option<u64>,
    /// The time limit for training, from 1 to 86400; the default is 600.
    pub budget_seconds: Option<u64>,
}

/// Response of `POST /api/v1/dwcp/ml/retrain` and `GET /api/v1/dwcp/jobs/{id}`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TrainingJob {
    /// `dwcp.ml-job/1`.
    pub schema: SchemaName,
    /// The job's number.
    pub id: u64,
    /// The component that is trained.
    pub component: String,
    /// The job's state.
    pub state: TrainingState,
    /// When the job started.
    pub started_at: Timestamp,
    /// When the job ended.
    pub finished_at: Option<Timestamp>,
    /// The result, if the training run finished.
    pub result: Option<TrainingResult>,
    /// Why the job failed.
    pub error: Option<String>,
}

/// The state of a training job.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum TrainingState {
    /// `dwcp-train` is running.
    Running,
    /// The new model was better, and is now active.
    Promoted,
    /// The new model was not better, and is stored as the candidate.
    NotPromoted,
    /// There is no new model.
    Failed,
}

/// The output of `dwcp-train`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TrainingResult {
    /// The new model's ID.
    pub model: String,
    /// Whether it beat both the heuristic and the active model.
    pub improved: bool,
    /// The comparison.
    pub validation: ValidationLosses,
}

/// Losses on data that was held out from training. Lower is better.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ValidationLosses {
    /// The name of the loss.
    pub loss: String,
    /// The new model's loss.
    pub candidate: f64,
    /// The heuristic's loss.
    pub heuristic: f64,
    /// The loss of the model that was active.
    pub present: Option<f64>,
}
