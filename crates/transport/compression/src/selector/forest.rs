//! Gradient-boosted regression trees that refine the heuristic's prediction for a chunk.
//!
//! Every tree is complete and stored in level order, so the children of node `i` are `2i + 1` and `2i + 2`. The layout
//! has no links and therefore no cycles, and a walk always takes `depth` steps. A walk does not allocate.
use super::features::{FEATURES, Features};
use super::prediction::{CANDIDATES, PerCandidate, Prediction};

/// The number of ensembles in [`Trees`]. The first predicts the error that all candidates share, and one per candidate
/// predicts the remainder. The shared part keeps neighbouring levels consistent.
pub const ENSEMBLES: usize = 1 + CANDIDATES.len();
/// The greatest depth of a tree.
pub const DEPTH_MAX: usize = 6;
/// The most trees in one ensemble. With [`DEPTH_MAX`], it bounds the time of a prediction.
pub const TREES_MAX: usize = 64;
/// The greatest length of [`Forest::to_bytes`].
pub const FOREST_BYTES_MAX: usize = 1 << 20;

/// The ensembles for one quantity. The arrays are indexed by ensemble, then tree, then node.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Trees {
    /// The number of trees in each ensemble. It may be 0.
    pub count: usize,
    /// The depth of every tree.
    pub depth: usize,
    /// The index of the feature that each inner node tests.
    pub features: Vec<u8>,
    /// A walk goes to the left child if the feature is at most this value.
    pub thresholds: Vec<f32>,
    /// The value of each leaf.
    pub leaves: Vec<f32>,
}

/// The unchecked content of a forest.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct ForestParts {
    /// The lowest accepted value of each feature.
    pub lowest: [f32; FEATURES],
    /// The highest accepted value of each feature.
    pub highest: [f32; FEATURES],
    /// Corrects [`Prediction::log_ratio`].
    pub size: Trees,
    /// Corrects [`Prediction::log_time`].
    pub time: Trees,
    /// Whether the heuristic decides for [repetitive text](Features::is_repetitive_text).
    pub skips_repetitive_text: bool,
}

/// The reason why arrays are not a valid forest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum ForestError {
    /// There are too many trees or levels.
    #[error("an ensemble may have at most {TREES_MAX} trees, with a depth of at most {DEPTH_MAX}")]
    Size,
    /// An array does not have the length that the number and depth of the trees imply.
    #[error("the arrays of the forest do not match the number and depth of its trees")]
    Shape,
    /// A node tests an unknown feature.
    #[error("a tree tests a feature that is not a whole number below {FEATURES}")]
    Feature,
    /// A value is NaN or infinite.
    #[error("the forest contains NaN or infinity")]
    NotFinite,
}

/// The reason why the model makes no prediction for a chunk.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Abstention {
    /// No model is loaded.
    Missing,
    /// A feature is outside the training range, or NaN.
    OutOfRange,
    /// The predicted size or time is not finite.
    NotFinite,
}

/// A checked forest.
#[derive(Debug, Clone, PartialEq)]
pub struct Forest(ForestParts);

impl Forest {
    /// Checks `parts`.
    ///
    /// # Errors
    /// If they break a rule of [`ForestError`].
    pub fn new(parts: ForestParts) -> Result<Self, ForestError> {
        parts.size.check()?;
        parts.time.check()?;
        if !parts.lowest.iter().chain(&parts.highest).all(|value| value.is_finite()) {
            return Err(ForestError::NotFinite);
        }
        Ok(Self(parts))
    }

    /// The content.
    #[must_use]
    pub const fn parts(&self) -> &ForestParts {
        &self.0
    }

    /// The same trees, but they leave repetitive text to the heuristic.
    #[must_use]
    pub fn without_repetitive_text(&self) -> Self {
        Self(ForestParts { skips_repetitive_text: true, ..self.0.clone() })
    }

    /// Whether the forest leaves a chunk to the heuristic by design, which is no [`Abstention`].
    #[must_use]
    pub fn skips(&self, features: &Features) -> bool {
        self.0.skips_repetitive_text && features.is_repetitive_text()
    }

    /// Predicts the result of every candidate.
    ///
    /// # Errors
    /// If the features are outside the training range, or the result is not finite.
    pub fn predict(&self, features: &Features) -> Result<Prediction, Abstention> {
        let ForestParts { lowest, highest, size, time, .. } = &self.0;
        if !(0..FEATURES).all(|index| (lowest[index]..=highest[index]).contains(&features.0[index])) {
            return Err(Abstention::OutOfRange);
        }
        let mut prediction = Prediction::heuristic(features);
        size.add_to(&mut prediction.log_ratio, features);
        time.add_to(&mut prediction.log_time, features);
        // The cost model takes the exponential of sums of these values, which must not overflow.
        let is_usable = |value: &f32| value.abs() < 20.0;
        if !prediction.log_ratio.iter().chain(&prediction.log_time).all(is_usable) {
            return Err(Abstention::NotFinite);
        }
        Ok(prediction)
    }

    /// Encodes the forest for the dataplane, in the order of the fields of [`ForestParts`] and [`Trees`]. Counts, depths,
    /// feature indices and the flag take one byte, and other values are little-endian `f32`.
    #[must_use]
    pub fn to_bytes(&self) -> Vec<u8> {
        let ForestParts { lowest, highest, size, time, skips_repetitive_text } = &self.0;
        let mut bytes: Vec<u8> = lowest.iter().chain(highest).flat_map(|value| value.to_le_bytes()).collect();
        for Trees { count, depth, features, thresholds, leaves } in [size, time] {
            bytes.extend([*count as u8, *depth as u8].iter().chain(features));
            bytes.extend(thresholds.iter().chain(leaves).flat_map(|value| value.to_le_bytes()));
        }
        bytes.push(u8::from(*skips_repetitive_text));
        bytes
    }

    /// Decodes and checks the output of [`Self::to_bytes`].
    ///
    /// # Errors
    /// If the bytes are not a valid forest.
    pub fn from_bytes(mut bytes: &[u8]) -> Result<Self, ForestError> {
        let mut parts = ForestParts::default();
        parts.lowest.copy_from_slice(&take_floats(&mut bytes, FEATURES)?);
        parts.highest.copy_from_slice(&take_floats(&mut bytes, FEATURES)?);
        for trees in [&mut parts.size, &mut parts.time] {
            let head = take(&mut bytes, 2)?;
            (trees.count, trees.depth) = (head[0].into(), head[1].into());
            let NodeCounts { inner, leaves } = trees.node_counts()?;
            trees.features = take(&mut bytes, inner)?.to_vec();
            trees.thresholds = take_floats(&mut bytes, inner)?;
            trees.leaves = take_floats(&mut bytes, leaves)?;
        }
        let [flag @ (0 | 1)] = bytes else { return Err(ForestError::Shape) };
        parts.skips_repetitive_text = *flag == 1;
        Self::new(parts)
    }
}

struct NodeCounts {
    inner: usize,
    leaves: usize,
}

impl Trees {
    fn node_counts(&self) -> Result<NodeCounts, ForestError> {
        if self.count > TREES_MAX || self.depth > DEPTH_MAX {
            return Err(ForestError::Size);
        }
        let leaves = (ENSEMBLES * self.count) << self.depth;
        Ok(NodeCounts { inner: leaves - ENSEMBLES * self.count, leaves })
    }

    fn check(&self) -> Result<(), ForestError> {
        let NodeCounts { inner, leaves } = self.node_counts()?;
        if [self.features.len(), self.thresholds.len(), self.leaves.len()] != [inner, inner, leaves] {
            return Err(ForestError::Shape);
        }
        if self.features.iter().any(|index| usize::from(*index) >= FEATURES) {
            return Err(ForestError::Feature);
        }
        if !self.thresholds.iter().chain(&self.leaves).all(|value| value.is_finite()) {
            return Err(ForestError::NotFinite);
        }
        Ok(())
    }

    fn add_to(&self, values: &mut PerCandidate<f32>, features: &Features) {
        let shared = self.output(0, features);
        for (candidate, value) in values.iter_mut().enumerate() {
            *value += shared + self.output(1 + candidate, features);
        }
    }

    /// The sum of the trees of one ensemble.
    fn output(&self, ensemble: usize, features: &Features) -> f32 {
        let inner = (1 << self.depth) - 1;
        let walk = |tree: usize| {
            let mut node = 0;
            for _ in 0..self.depth {
                let index = tree * inner + node;
                let goes_right = features.0[usize::from(self.features[index])] > self.thresholds[index];
                node = 2 * node + 1 + usize::from(goes_right);
            }
            self.leaves[tree * (inner + 1) + node - inner]
        };
        (ensemble * self.count..(ensemble + 1) * self.count).map(walk).sum()
    }
}

fn take<'a>(bytes: &mut &'a [u8], length: usize) -> Result<&'a [u8], ForestError> {
    bytes.split_off(..length).ok_or(ForestError::Shape)
}

fn take_floats(bytes: &mut &[u8], count: usize) -> Result<Vec<f32>, ForestError> {
    Ok(take(bytes, 4 * count)?.as_chunks().0.iter().copied().map(f32::from_le_bytes).collect())
}

const _: () =
    assert!(1 + 8 * FEATURES + 2 * (2 + 9 * ((ENSEMBLES * TREES_MAX) << DEPTH_MAX)) <= FOREST_BYTES_MAX);

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// One tree of depth 2 for each size ensemble. Only the shared one has leaves other than zero.
    pub(in crate::selector) fn parts(leaves: [f32; 4]) -> ForestParts {
        let mut size = Trees {
            count: 1,
            depth: 2,
            features: [1, 2, 2].repeat(ENSEMBLES),
            thresholds: vec![0.5; 3 * ENSEMBLES],
            leaves: vec![0.0; 4 * ENSEMBLES],
        };
        size.leaves[..4].copy_from_slice(&leaves);
        ForestParts { highest: [20.0; FEATURES], size, ..ForestParts::default() }
    }

    fn features(lz4_ratio: f32, entropy: f32) -> Features {
        let mut features = Features::default().with_length(1 << 19);
        features.0[1..3].copy_from_slice(&[lz4_ratio, entropy]);
        features
    }

    #[test]
    fn a_walk_reaches_the_leaf_that_the_thresholds_select() {
        let mut parts = parts([-1.0, -2.0, -3.0, -4.0]);
        parts.time = parts.size.clone();
        let forest = Forest::new(parts).unwrap();
        for (lz4_ratio, entropy, leaf) in
            [(0.5, 0.2, -1.0), (0.2, 0.7, -2.0), (0.7, 0.2, -3.0), (0.7, 0.7, -4.0)]
        {
            let features = features(lz4_ratio, entropy);
            let mut expected = Prediction::heuristic(&features);
            expected.log_ratio.iter_mut().chain(&mut expected.log_time).for_each(|value| *value += leaf);
            assert_eq!(forest.predict(&features), Ok(expected));
        }
    }

    #[test]
    fn a_forest_abstains_on_unknown_inputs_and_overflow() {
        let forest = Forest::new(parts([f32::MAX; 4])).unwrap();
        assert_eq!(forest.predict(&features(0.2, 0.2)), Err(Abstention::NotFinite));
        for value in [-0.1, 21.0, f32::NAN] {
            assert_eq!(forest.predict(&features(value, 0.2)), Err(Abstention::OutOfRange));
        }
    }

    #[test]
    fn invalid_arrays_are_rejected() {
        let error = |change: fn(&mut Trees)| {
            let mut parts = parts([0.0; 4]);
            change(&mut parts.size);
            Forest::new(parts).unwrap_err()
        };
        assert_eq!(error(|trees| trees.depth = 64), ForestError::Size);
        assert_eq!(error(|trees| trees.count = 2), ForestError::Shape);
        assert_eq!(error(|trees| trees.features[5] = FEATURES as u8), ForestError::Feature);
        assert_eq!(error(|trees| trees.leaves[5] = f32::NAN), ForestError::NotFinite);
    }

    #[test]
    fn bytes_round_trip_and_no_damage_causes_a_panic() {
        let forest = Forest::new(parts([1.0, 2.0, 3.0, 4.0])).unwrap();
        let bytes = forest.to_bytes();
        assert_eq!(Forest::from_bytes(&bytes), Ok(forest));
        for offset in 0..bytes.len() {
            assert!(Forest::from_bytes(&bytes[..offset]).is_err());
            for value in [0, 11, 0x7f, 0xff] {
                let mut damaged = bytes.clone();
                damaged[offset] = value;
                if let Ok(Ok(prediction)) =
                    Forest::from_bytes(&damaged).map(|forest| forest.predict(&features(0.7, 0.7)))
                {
                    assert!(prediction.log_ratio.iter().all(|value| value.is_finite()));
                }
            }
        }
    }
}
