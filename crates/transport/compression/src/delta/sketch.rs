//! Similarity sketches: the hashes of a content-defined sample of anchors. Two files that share a region share its
//! features, whatever its position. The dataplane stores the features of the files that it has sent.
use super::each_anchor;
use super::gear::SPACING;

/// Calls `found` with one feature per `spacing` bytes on average. The features for a wider spacing are a subset of
/// those for a narrower one.
pub fn features(bytes: &[u8], spacing: u64, mut found: impl FnMut(u32)) {
    let anchors = u32::try_from(spacing / SPACING as u64).unwrap_or(u32::MAX).max(1);
    each_anchor(bytes, |_, hash| {
        if hash <= u32::MAX / anchors {
            found(hash);
        }
    });
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::noise;

    fn of(bytes: &[u8], spacing: u64) -> BTreeSet<u32> {
        let mut all = BTreeSet::new();
        features(bytes, spacing, |feature| {
            all.insert(feature);
        });
        all
    }

    #[test]
    fn features_are_independent_of_position() {
        let part = noise(1 << 20, 1);
        let own = of(&part, 4096);
        assert!((150..400).contains(&own.len()), "{}", own.len());
        let around = [&noise(77_777, 2)[..], &part, &noise(500_000, 3)].concat();
        assert!(own.is_subset(&of(&around, 4096)));
        assert!(of(&part, 65_536).is_subset(&own));
        assert!(of(&noise(1 << 20, 4), 4096).intersection(&own).count() < 3);
    }
}
