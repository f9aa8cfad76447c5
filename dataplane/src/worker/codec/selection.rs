//! Drives HDE's codec selector: encodes a block with its choice, times the encoder, runs trials, and reports to control.
use std::collections::HashMap;
use std::time::Instant;

use dwcp_abi::ipc::{CANDIDATE_RAW, CodecResult, CodecTrial, Event, SelectorCounts, is_in_rollout};
use dwcp_compression::selector::{
    Abstention, CodecSelector, Conditions, Decision, ModelRole, ObjectState, Outcome, Rule, Trial,
    candidate_index,
};
use dwcp_compression::{Choice, Encoded, Encoder};

use crate::runtime_config::SelectorModel;

/// A worker's selector and everything that it has measured. It outlives configuration changes.
pub(super) struct Selection {
    selector: CodecSelector,
    model_id: [u8; 12],
    /// The model's role for the jobs in the rollout, and their share.
    role: ModelRole,
    percent: u8,
    /// The state of objects in flight. It is cleared when it is full.
    objects: HashMap<ObjectKey, ObjectState>,
    /// Counts of the decisions that have not been reported to control yet.
    counts: SelectorCounts,
    /// The latest trial, until it is reported.
    trial: Option<CodecTrial>,
}

/// Identifies data whose blocks are likely to be equally compressible.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct ObjectKey {
    pub(super) job: u64,
    pub(super) object: u64,
}

impl ObjectKey {
    /// All packs of a job count as one object.
    pub(super) const fn packs_of(job: u64) -> Self {
        Self { job, object: u64::MAX }
    }
}

impl Selection {
    pub(super) fn new() -> Self {
        Self {
            selector: CodecSelector::new(),
            model_id: [0; 12],
            role: ModelRole::Unused,
            percent: 0,
            objects: HashMap::with_capacity(OBJECTS_MAX),
            counts: SelectorCounts::NOTHING,
            trial: None,
        }
    }

    pub(super) fn set_model(&mut self, model: &SelectorModel) {
        (self.model_id, self.role, self.percent) = (model.id, model.role, model.percent);
        self.selector.set_model(model.forest.clone(), model.role);
    }

    /// Selects a codec for a block, encodes it into `out`, and feeds the result back into the selection. Returns `None`
    /// if the block is to be sent raw without trying a codec.
    pub(super) fn encode(
        &mut self,
        encoder: &mut Encoder,
        conditions: &Conditions,
        object: ObjectKey,
        plain: &[u8],
        out: &mut [u8],
    ) -> Option<Encoded> {
        if self.objects.len() >= OBJECTS_MAX && !self.objects.contains_key(&object) {
            self.objects.clear();
        }
        let is_held_back = self.role == ModelRole::Acting && !is_in_rollout(object.job, self.percent);
        self.selector.set_role(if is_held_back { ModelRole::Shadow } else { self.role });
        let is_pack = object == ObjectKey::packs_of(object.job);
        let initial = if is_pack { ObjectState::for_packs() } else { ObjectState::default() };
        let state = self.objects.entry(object).or_insert(initial);
        let decision = self.selector.choose(plain, conditions, state);
        let mut run = |choice| encode_timed(encoder, choice, plain, out);
        // The other rule's codec runs first, so that the block that is sent remains in `out`.
        let choices = decision.trial.into_iter().flat_map(|trial| [trial.heuristic, trial.model]);
        let other = choices.filter(|choice| *choice != decision.choice).map(&mut run).next();
        let chosen = run(decision.choice);
        self.selector.record(&decision, state, &chosen.outcome);
        self.count(&decision);
        if let Some(trial) = decision.trial {
            self.trial = Some(self.describe(&trial, chosen.outcome, other.unwrap_or(chosen).outcome));
        }
        chosen.encoded
    }

    /// Passes the latest trial to `send`. A trial that does not fit the event ring is lost.
    pub(super) fn report_trial(&mut self, send: impl FnOnce(&Event<'_>) -> bool) {
        if let Some(trial) = self.trial.take() {
            send(&Event::CodecTrial(trial));
        }
    }

    /// Passes the new counts to `send`, and keeps them for the next report if it returns false.
    pub(super) fn report_counts(&mut self, send: impl FnOnce(&Event<'_>) -> bool) {
        let counts = SelectorCounts { slowdown_thousandths: self.slowdown_thousandths(), ..self.counts };
        if self.counts != SelectorCounts::NOTHING && send(&Event::SelectorCounts(counts)) {
            self.counts = SelectorCounts::NOTHING;
        }
    }

    fn count(&mut self, decision: &Decision) {
        let SelectorCounts { heuristic, model, missing, out_of_range, not_finite, .. } = &mut self.counts;
        let rule = match decision.rule {
            Rule::Preset => None,
            Rule::Heuristic => Some(heuristic),
            Rule::Model => Some(model),
        };
        let abstention = decision.abstention.map(|abstention| match abstention {
            Abstention::Missing => missing,
            Abstention::OutOfRange => out_of_range,
            Abstention::NotFinite => not_finite,
        });
        rule.into_iter().chain(abstention).for_each(|count| *count = count.saturating_add(1));
    }

    fn describe(&self, trial: &Trial, chosen: Outcome, other: Outcome) -> CodecTrial {
        let result = |choice| {
            let outcome = if choice == chosen.choice { chosen } else { other };
            CodecResult {
                candidate: candidate_index(choice).map_or(CANDIDATE_RAW, |index| index as u8),
                coded_length: outcome.coded_length as u32,
                encode_ns: outcome.encode_ns,
            }
        };
        CodecTrial {
            model_id: self.model_id,
            features: trial.features.to_bytes(),
            plain_length: chosen.plain_length as u32,
            link_bytes_per_s: trial.resources.link_bytes_per_s,
            cores_thousandths: trial.resources.cores_thousandths,
            slowdown_thousandths: self.slowdown_thousandths(),
            heuristic: result(trial.heuristic),
            model: result(trial.model),
        }
    }

    fn slowdown_thousandths(&self) -> u32 {
        (self.selector.cost_model().slowdown() * 1000.0) as u32
    }
}

#[derive(Clone, Copy)]
struct Timed {
    encoded: Option<Encoded>,
    outcome: Outcome,
}

fn encode_timed(encoder: &mut Encoder, choice: Choice, plain: &[u8], out: &mut [u8]) -> Timed {
    let skipped = Timed { encoded: None, outcome: Outcome::raw(plain.len()) };
    if choice == Choice::RAW {
        return skipped;
    }
    let since = Instant::now();
    let Ok(encoded) = encoder.encode(plain, choice, out) else { return skipped };
    Timed { encoded: Some(encoded), outcome: Outcome::new(choice, plain.len(), encoded, since.elapsed()) }
}

/// Limit on objects whose state is remembered.
const OBJECTS_MAX: usize = 256;

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dwcp_abi::wire::CHUNK_BYTES;
    use dwcp_compression::selector::{Configured, ENSEMBLES, FEATURES, Forest, ForestParts, Trees};
    use dwcp_compression::{BlockCodec, Decoder, Limits};

    use super::*;

    /// A model that considers only LZ4 worthwhile.
    fn lz4_only(role: ModelRole) -> SelectorModel {
        let mut size = Trees { count: 1, leaves: vec![9.0; ENSEMBLES], ..Trees::default() };
        size.leaves[..2].fill(0.0);
        let parts = ForestParts { highest: [20.0; FEATURES], size, ..ForestParts::default() };
        SelectorModel {
            id: *b"0123456789ab",
            role,
            percent: 100,
            forest: Some(Arc::new(Forest::new(parts).unwrap())),
        }
    }

    /// Encodes `count` blocks for a slow link, checks that each decodes, and returns their codecs.
    fn encode(selection: &mut Selection, count: usize) -> Vec<BlockCodec> {
        let limits = Limits::new(CHUNK_BYTES, 1000).unwrap();
        let (mut encoder, mut decoder) = (Encoder::new(limits), Decoder::new(limits));
        let plain: Vec<u8> =
            (0..9000_u32).flat_map(|line| format!("line {}\n", line * line % 9973).into_bytes()).collect();
        let conditions = Conditions {
            link_bytes_per_s: Some(1_000_000),
            cores_thousandths: 1000,
            configured: Configured::Auto,
        };
        let (mut out, mut decoded) = (vec![0; 2 * plain.len()], vec![0; plain.len()]);
        let mut next = || {
            let encoded = selection
                .encode(&mut encoder, &conditions, ObjectKey::packs_of(1), &plain, &mut out)
                .unwrap();
            decoder.decode(&out[..encoded.length], plain.len() as u32, &mut decoded).unwrap();
            assert!(decoded == plain);
            encoded.codec
        };
        (0..count).map(|_| next()).collect()
    }

    fn counts(selection: &mut Selection, fits: bool) -> Option<SelectorCounts> {
        let mut sent = None;
        selection.report_counts(|event| {
            let Event::SelectorCounts(counts) = event else { panic!("{event:?}") };
            sent = Some(*counts);
            fits
        });
        sent
    }

    #[test]
    fn a_trial_measures_both_codecs_and_sends_that_of_the_acting_rule() {
        for (role, codec) in [(ModelRole::Shadow, BlockCodec::Zstd), (ModelRole::Acting, BlockCodec::Lz4)] {
            let mut selection = Selection::new();
            selection.set_model(&lz4_only(role));
            assert_eq!(encode(&mut selection, 4), [codec; 4]);
            let CodecTrial { model_id, heuristic, model, .. } = selection.trial.unwrap();
            assert_eq!((&model_id, model.candidate), (b"0123456789ab", 0));
            assert!(
                heuristic.coded_length < model.coded_length && heuristic.encode_ns.min(model.encode_ns) > 0
            );
        }
    }

    #[test]
    fn the_model_acts_only_on_jobs_in_the_rollout() {
        assert_eq!(
            [0, 10, 50, 100]
                .map(|percent| (1..=1000).filter(|job| is_in_rollout(*job, percent)).count() / 10),
            [0, 10, 50, 100]
        );
        // The blocks belong to job 1.
        for (percent, codec) in [(61, BlockCodec::Zstd), (62, BlockCodec::Lz4)] {
            let mut selection = Selection::new();
            selection.set_model(&SelectorModel { percent, ..lz4_only(ModelRole::Acting) });
            assert_eq!(encode(&mut selection, 2), [codec; 2]);
        }
    }

    #[test]
    fn counts_are_kept_until_they_are_sent() {
        let mut selection = Selection::new();
        selection.set_model(&lz4_only(ModelRole::Acting));
        encode(&mut selection, 2);
        assert_eq!(counts(&mut selection, false).unwrap().model, 2);
        selection.set_model(&SelectorModel { forest: None, ..lz4_only(ModelRole::Acting) });
        encode(&mut selection, 1);
        let SelectorCounts { heuristic, model, missing, .. } = counts(&mut selection, true).unwrap();
        assert_eq!([heuristic, model, missing], [1, 2, 1]);
        assert_eq!(counts(&mut selection, true), None);
    }

    #[test]
    fn the_measured_speed_survives_a_new_model() {
        let mut selection = Selection::new();
        encode(&mut selection, 2);
        let measured = selection.selector.cost_model().clone();
        assert_ne!(&measured, CodecSelector::new().cost_model());
        selection.set_model(&lz4_only(ModelRole::Acting));
        assert_eq!(selection.selector.cost_model(), &measured);
    }
}
