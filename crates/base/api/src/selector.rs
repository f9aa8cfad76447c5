//! The compression selector as a service: the codec that this node would choose for given data and a given link.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::SchemaName;
use crate::schema::documents;

documents!(CodecSelection = "dwcp.codec-selection/1", SelectorHealth = "dwcp.selector-health/1");

/// Body of `POST /api/v1/compression/select`. It needs either `sample` or `features`.
#[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct CodecRequest {
    /// The rate of the link in bytes per second; at least 1.
    pub link_bytes_per_s: u64,
    /// The data or a part of it, in base64: 1 byte to 512 KiB before encoding.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sample: Option<String>,
    /// The `features` of an earlier response.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub features: Option<BTreeMap<String, f32>>,
    /// The length of the chunks that are to be compressed, 1 to 524288. The default is 524288.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub chunk_bytes: Option<u32>,
    /// The number of cores that compress, 1 to 1024. The default is 1.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cores: Option<u32>,
}

/// Response of `POST /api/v1/compression/select`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct CodecSelection {
    /// `dwcp.codec-selection/1`.
    pub schema: SchemaName,
    /// `none`, `lz4`, `snappy` or `zstd`.
    pub codec: String,
    /// The Zstandard level; 0 for the other codecs.
    pub level: u8,
    /// The expected original size divided by the compressed size.
    pub expected_ratio: f32,
    /// The rule that decided: `model` or `heuristic`.
    pub source: String,
    /// Why the heuristic decided: `disabled`, `shadow`, `short_chunk`, `repetitive_text`, `missing`, `out_of_range` or
    /// `not_finite`. Null if the model decided.
    pub reason: Option<String>,
    /// The ID of the loaded model; null if there is none.
    pub model: Option<String>,
    /// The features of the data, as fractions between 0 and 1.
    pub features: BTreeMap<String, f32>,
}

/// Response of `GET /health` on `selector.listen`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct SelectorHealth {
    /// `dwcp.selector-health/1`.
    pub schema: SchemaName,
    /// `degraded` if the model file is invalid, and otherwise `healthy`.
    pub status: crate::HealthStatus,
    /// False if the model file is invalid or the mode is `heuristic`.
    pub model_loaded: bool,
    /// The ID of the loaded model.
    pub model_version: Option<String>,
    /// The value of `dwcp_hde_selector_accuracy`; null until the model has had 100 trials.
    pub accuracy: Option<f64>,
}
