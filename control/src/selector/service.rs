//! Answers `POST /api/v1/compression/select` with the code that the workers run.
use std::collections::BTreeMap;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dwcp_abi::wire::{BlockCodec, CHUNK_BYTES};
use dwcp_api::{CodecRequest, CodecSelection};
use dwcp_compression::selector::{
    CostModel, FEATURE_NAMES, Features, MODEL_BYTES_MIN, ModelRole, ObjectState, Resources, Rule,
};
use dwcp_inference::gate::{Fallback, Mode, Source};
use dwcp_inference::selector::Model;

use super::Selector;
use crate::models::Choice;
use crate::util::lock;

/// The features that describe the data. The first feature is the length, which a request gives separately.
const DATA_FEATURES: &[&str] = FEATURE_NAMES.split_at(1).1;
const CORES_MAX: u32 = 1024;

impl Selector {
    /// Selects a codec. The error is a message for the client.
    pub(crate) fn select(
        &self,
        request: &CodecRequest,
        choice: &Choice<Model>,
    ) -> Result<CodecSelection, String> {
        let (chunk_bytes, cores) = (request.chunk_bytes.unwrap_or(CHUNK_BYTES), request.cores.unwrap_or(1));
        if request.link_bytes_per_s == 0 {
            return Err("link_bytes_per_s must be at least 1".to_owned());
        }
        if !(1..=CHUNK_BYTES).contains(&chunk_bytes) {
            return Err(format!("chunk_bytes must be between 1 and {CHUNK_BYTES}"));
        }
        if !(1..=CORES_MAX).contains(&cores) {
            return Err(format!("cores must be between 1 and {CORES_MAX}"));
        }
        let features = match (&request.sample, &request.features) {
            (Some(sample), None) => {
                let sample = decode_sample(sample)?;
                lock(&self.service).features(&sample)
            }
            (None, Some(named)) => parse_features(named)?,
            _ => return Err("send either sample or features, but not both".to_owned()),
        };
        let features = features.with_length(chunk_bytes as usize);
        let resources =
            Resources { link_bytes_per_s: request.link_bytes_per_s, cores_thousandths: cores * 1000 };
        let role = if choice.source == Source::Model { ModelRole::Acting } else { ModelRole::Unused };
        let decision = {
            let mut selector = lock(&self.service);
            selector.set_model(
                choice.loaded.as_ref().map(|loaded| loaded.model.forest_in(choice.mode).clone()),
                role,
            );
            selector.set_cost_model(CostModel::with_slowdown(self.slowdown().unwrap_or(1.0)));
            selector.decide(&features, &resources, &ObjectState::default())
        };
        let source = if decision.rule == Rule::Model { Source::Model } else { Source::Heuristic };
        let reason = match decision.abstention {
            _ if source == Source::Model => None,
            Some(abstention) => Some(Fallback::from(abstention).name()),
            None if choice.mode == Mode::Heuristic => Some("disabled"),
            None if choice.loaded.is_none() => Some(Fallback::Missing.name()),
            None if role == ModelRole::Unused => Some("shadow"),
            None if (chunk_bytes as usize) < MODEL_BYTES_MIN => Some("short_chunk"),
            None => Some("repetitive_text"),
        };
        Ok(CodecSelection {
            schema: CodecSelection::SCHEMA,
            codec: codec_name(decision.choice.codec()).to_owned(),
            level: decision.choice.level(),
            expected_ratio: decision.expected_ratio().map_or(1.0, f32::recip),
            source: source.name().to_owned(),
            reason: reason.map(str::to_owned),
            model: choice.loaded.as_ref().map(|loaded| loaded.file.id()),
            features: DATA_FEATURES
                .iter()
                .map(|name| (*name).to_owned())
                .zip(features.0[1..].iter().copied())
                .collect(),
        })
    }
}

fn decode_sample(text: &str) -> Result<Vec<u8>, String> {
    let sample =
        STANDARD.decode(text).map_err(|error| format!("sample is not padded base64 on one line: {error}"))?;
    if !(1..=CHUNK_BYTES as usize).contains(&sample.len()) {
        return Err(format!("the sample has {} bytes; send between 1 and {CHUNK_BYTES}", sample.len()));
    }
    Ok(sample)
}

fn parse_features(named: &BTreeMap<String, f32>) -> Result<Features, String> {
    let mut features = Features::default();
    for (value, name) in features.0[1..].iter_mut().zip(DATA_FEATURES) {
        *value = named.get(*name).copied().unwrap_or(f32::NAN);
    }
    if named.len() != DATA_FEATURES.len() || !features.is_valid() {
        return Err(format!(
            "features must be exactly these, each between 0 and 1: {}",
            DATA_FEATURES.join(", ")
        ));
    }
    Ok(features)
}

/// The name in `compression.algorithm`.
const fn codec_name(codec: BlockCodec) -> &'static str {
    match codec {
        BlockCodec::Lz4 => "lz4",
        BlockCodec::Snappy => "snappy",
        BlockCodec::Zstd => "zstd",
        // The selector never chooses a codec that needs a baseline.
        BlockCodec::Raw
        | BlockCodec::Same
        | BlockCodec::Delta
        | BlockCodec::Reference
        | BlockCodec::Archive => "none",
    }
}
