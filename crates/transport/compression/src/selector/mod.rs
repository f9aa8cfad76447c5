//! Per-block codec selection; `docs/design/selector.md` describes the design.
//!
//! A worker calls [`CodecSelector::choose`] before it encodes a block, and [`CodecSelector::record`] afterwards. The
//! [`Features`] of the block give a [`Prediction`], either by the heuristic or by a trained [`Forest`], and the
//! [`CostModel`] takes the cheapest codec. This module reads no clock, never blocks and does not allocate per block.
mod backoff;
mod cost_model;
mod features;
mod forest;
mod prediction;
#[cfg(test)]
mod tests;

use std::sync::Arc;

pub use backoff::SKIP_BLOCKS_MAX;
use backoff::{ProbeBackoff, skip_limit};
pub use cost_model::{CostModel, Feedback, Outcome, Resources, Selection};
use dwcp_abi::wire::BlockCodec;
pub use features::{FEATURE_NAMES, FEATURES, FeatureProbe, Features};
pub use forest::{
    Abstention, DEPTH_MAX, ENSEMBLES, FOREST_BYTES_MAX, Forest, ForestError, ForestParts, TREES_MAX, Trees,
};
pub use prediction::{
    CANDIDATES, PerCandidate, Prediction, RATIO_MIN, candidate_index, reference_ns_per_byte,
};

use crate::{Choice, CompressibilityProbe};

/// One in this many blocks is a [`Trial`].
pub const TRIAL_ONE_IN: u32 = 100;
/// The heuristic decides for shorter blocks, because walking the trees would take longer than a better codec saves.
pub const MODEL_BYTES_MIN: usize = 16 << 10;
/// In shadow mode, the model runs only on a trial and on the blocks just before it, which give it feedback.
const SHADOWED_BLOCKS: u32 = 4;

/// The configured compression (`compression.algorithm` and `compression.level`).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Configured {
    /// Use this codec for all compressible data.
    Fixed(Choice),
    /// Minimise the transfer time.
    Auto,
}

/// Session-wide inputs to codec selection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Conditions {
    /// The link rate available to this session, if known.
    pub link_bytes_per_s: Option<u64>,
    /// Cores available for encoding this session's blocks, in thousandths.
    pub cores_thousandths: u32,
    /// The configured compression.
    pub configured: Configured,
}

/// The part that the model plays.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum ModelRole {
    /// The model does not run.
    #[default]
    Unused,
    /// The heuristic decides, and the model is scored in trials.
    Shadow,
    /// The model decides, and the heuristic is scored in trials.
    Acting,
}

/// The rule that chose a codec.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Rule {
    /// Nothing was predicted, because the codec is fixed, the link rate is unknown or the block was not probed.
    Preset,
    /// The heuristic.
    Heuristic,
    /// The model.
    Model,
}

/// The codec for one block.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Decision {
    /// The codec and level.
    pub choice: Choice,
    /// The rule that chose it.
    pub rule: Rule,
    /// The reason why the model made no prediction, if it was asked for one.
    pub abstention: Option<Abstention>,
    /// The heuristic's proposal, unless the rule is [`Rule::Preset`].
    pub heuristic: Option<Proposal>,
    /// The model's proposal.
    pub model: Option<Proposal>,
    /// Present if the caller should measure both proposals.
    pub trial: Option<Trial>,
}

/// The codec that one rule would use.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Proposal {
    /// The codec and its expected ratio.
    pub selection: Selection,
    prediction: Prediction,
}

/// A block that is encoded with the choices of both rules, to compare them.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Trial {
    /// The block's features.
    pub features: Features,
    /// The link and cores that both rules assumed.
    pub resources: Resources,
    /// The heuristic's choice.
    pub heuristic: Choice,
    /// The model's choice.
    pub model: Choice,
}

/// The state that the selector keeps for each object.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct ObjectState {
    backoff: ProbeBackoff,
    heuristic: Feedback,
    model: Feedback,
    is_pack: bool,
}

impl ObjectState {
    /// The initial state for blocks that consist of many small files.
    #[must_use]
    pub fn for_packs() -> Self {
        Self { is_pack: true, ..Self::default() }
    }
}

/// Selects a codec for each block.
#[derive(Default)]
pub struct CodecSelector {
    probe: CompressibilityProbe,
    feature_probe: FeatureProbe,
    cost_model: CostModel,
    forest: Option<Arc<Forest>>,
    role: ModelRole,
    /// The position of the next block in the cycle of [`TRIAL_ONE_IN`] blocks.
    cycle: u32,
}

impl CodecSelector {
    /// A selector without a model, which assumes the reference host's speed until it has measurements.
    #[must_use]
    pub fn new() -> Self {
        Self::default()
    }

    /// Replaces the model and its role. The measured speed of the host is kept.
    pub fn set_model(&mut self, forest: Option<Arc<Forest>>, role: ModelRole) {
        (self.forest, self.role) = (forest, role);
    }

    /// Changes the role of the current model.
    pub const fn set_role(&mut self, role: ModelRole) {
        self.role = role;
    }

    /// The cost model.
    #[must_use]
    pub const fn cost_model(&self) -> &CostModel {
        &self.cost_model
    }

    /// Replaces the cost model, for a caller that does not encode and so cannot measure the host.
    pub const fn set_cost_model(&mut self, cost_model: CostModel) {
        self.cost_model = cost_model;
    }

    /// Probes a block and returns its features.
    pub fn features(&mut self, plain: &[u8]) -> Features {
        self.feature_probe.features(plain)
    }

    /// Selects the codec for a block of `object`. Returns raw without probing while the object is backing off. If the
    /// choice is not raw, report the result to [`Self::record`].
    pub fn choose(&mut self, plain: &[u8], conditions: &Conditions, object: &mut ObjectState) -> Decision {
        if conditions.configured == Configured::Fixed(Choice::RAW) || object.backoff.skips() {
            return Decision::preset(Choice::RAW);
        }
        let decision = match (conditions.configured, conditions.link_bytes_per_s) {
            (Configured::Fixed(choice), _) => self.confirm(choice, plain),
            (Configured::Auto, None) => self.confirm(Choice::ZSTD_3, plain),
            (Configured::Auto, Some(link_bytes_per_s)) => {
                let resources =
                    Resources { link_bytes_per_s, cores_thousandths: conditions.cores_thousandths };
                self.adapt(plain, resources, object)
            }
        };
        if decision.choice == Choice::RAW {
            if let Some(heuristic) = &decision.heuristic {
                self.cost_model.record_raw(&heuristic.prediction);
            }
            object.backoff.miss(skip_limit(plain.len(), conditions.link_bytes_per_s));
        }
        decision
    }

    /// Selects the codec for a block with known features. Unlike [`Self::choose`], it always asks the model if the model
    /// has a role, and it neither backs off nor starts trials.
    #[must_use]
    pub fn decide(&self, features: &Features, resources: &Resources, object: &ObjectState) -> Decision {
        self.decide_as(self.role, features, resources, object)
    }

    /// Learns from the result of encoding a block with the choice of `decision`.
    pub fn record(&mut self, decision: &Decision, object: &mut ObjectState, outcome: &Outcome) {
        if outcome.choice == Choice::RAW {
            return;
        }
        if outcome.coded_length < outcome.plain_length {
            object.backoff = ProbeBackoff::default();
        } else {
            // A wasted encoding costs far more than a probe.
            object.backoff.miss(SKIP_BLOCKS_MAX);
        }
        for (proposal, feedback) in
            [(&decision.heuristic, &mut object.heuristic), (&decision.model, &mut object.model)]
        {
            if let Some(proposal) = proposal {
                feedback.record(&proposal.prediction, outcome, &self.cost_model);
            }
        }
        self.cost_model.record(outcome);
    }

    /// Returns `choice` unless the probe shows that it would save nothing.
    fn confirm(&mut self, choice: Choice, plain: &[u8]) -> Decision {
        let estimate = self.probe.estimate(plain);
        let is_worthwhile = match choice.codec() {
            BlockCodec::Raw
            | BlockCodec::Same
            | BlockCodec::Delta
            | BlockCodec::Reference
            | BlockCodec::Archive => false,
            BlockCodec::Lz4 | BlockCodec::Snappy => estimate.has_matches(),
            BlockCodec::Zstd => estimate.is_compressible(),
        };
        Decision::preset(if is_worthwhile { choice } else { Choice::RAW })
    }

    fn adapt(&mut self, plain: &[u8], resources: Resources, object: &ObjectState) -> Decision {
        let features = self.features(plain);
        if plain.len() < MODEL_BYTES_MIN {
            return self.decide_as(ModelRole::Unused, &features, &resources, object);
        }
        self.cycle = (self.cycle + 1) % TRIAL_ONE_IN;
        let is_idle = self.role == ModelRole::Shadow && !(1..=SHADOWED_BLOCKS).contains(&self.cycle);
        let role = if is_idle { ModelRole::Unused } else { self.role };
        let mut decision = self.decide_as(role, &features, &resources, object);
        if let (SHADOWED_BLOCKS, Some(heuristic), Some(model)) =
            (self.cycle, decision.heuristic, decision.model)
        {
            let (heuristic, model) = (heuristic.selection.choice, model.selection.choice);
            decision.trial = Some(Trial { features, resources, heuristic, model });
        }
        decision
    }

    fn decide_as(
        &self,
        role: ModelRole,
        features: &Features,
        resources: &Resources,
        object: &ObjectState,
    ) -> Decision {
        let propose = |prediction, feedback| Proposal {
            selection: self.cost_model.select(&prediction, feedback, resources),
            prediction,
        };
        let prediction = Prediction::heuristic(features);
        let prediction = if object.is_pack { prediction.for_pack() } else { prediction };
        let heuristic = propose(prediction, &object.heuristic);
        let mut decision = Decision {
            rule: Rule::Heuristic,
            heuristic: Some(heuristic),
            ..Decision::preset(heuristic.selection.choice)
        };
        let is_skipped = self.forest.as_ref().is_some_and(|forest| forest.skips(features));
        if role == ModelRole::Unused || is_skipped || features.length() < MODEL_BYTES_MIN as f32 {
            return decision;
        }
        match self.forest.as_ref().map_or(Err(Abstention::Missing), |forest| forest.predict(features)) {
            Ok(prediction) => decision.model = Some(propose(prediction, &object.model)),
            Err(abstention) => decision.abstention = Some(abstention),
        }
        // A shadow model decides nothing. Its proposal is only recorded, so that trials can score it.
        if let (ModelRole::Acting, Some(model)) = (role, decision.model) {
            (decision.choice, decision.rule) = (model.selection.choice, Rule::Model);
        }
        decision
    }
}

impl Decision {
    /// The ratio of compressed to uncompressed size that the deciding rule expects.
    #[must_use]
    pub fn expected_ratio(&self) -> Option<f32> {
        let proposal = if self.rule == Rule::Model { self.model } else { self.heuristic };
        proposal.map(|proposal| proposal.selection.ratio)
    }

    const fn preset(choice: Choice) -> Self {
        Self { choice, rule: Rule::Preset, abstention: None, heuristic: None, model: None, trial: None }
    }
}
