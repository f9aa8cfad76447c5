//! Values that take the place of a content ID if a baseline has not been hashed. They tell the sender how to find the
//! common data. A sender that does not know them takes them for content that it has not stored, and requests a signature.
use super::{BaselineRef, CONTENT_ID_BYTES, ContentId};

/// What is known about a baseline without a content ID. It is encoded as three zeros, a tag and twelve bytes. A real ID
/// that looks like a hint costs only traffic, because every file is verified.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BaselineHint {
    /// The object probably has the same data at the same offsets.
    Aligned,
    /// Only data at the same offsets can be used, because the object overwrites the baseline.
    InPlace,
    /// The baseline may be unrelated. The values identify one chunk in each of its sampled windows; 0 means no data.
    Guess([u16; SAMPLED_WINDOWS]),
    /// The baseline is the committed object of this job with this number. The sender proposes it.
    Original(u64),
}

/// The number of windows in the sample of a file.
pub const SAMPLED_WINDOWS: usize = 6;

impl BaselineHint {
    /// The reference to such a baseline of `length` bytes.
    #[must_use]
    pub fn with_length(self, length: u64) -> BaselineRef {
        let mut id = [0; CONTENT_ID_BYTES];
        let (head, value) = id.split_at_mut(4);
        head[3] = match self {
            Self::Aligned => 1,
            Self::InPlace => 2,
            Self::Guess(tags) => {
                value.copy_from_slice(tags.map(u16::to_le_bytes).as_flattened());
                3
            }
            Self::Original(object) => {
                value[..8].copy_from_slice(&object.to_le_bytes());
                4
            }
        };
        BaselineRef { content: ContentId(id), length }
    }
}

impl BaselineRef {
    /// The hint that this reference has instead of a content ID, if any.
    #[must_use]
    pub fn hint(self) -> Option<BaselineHint> {
        let [0, 0, 0, tag, value @ ..] = self.content.0 else { return None };
        Some(match tag {
            1 => BaselineHint::Aligned,
            2 => BaselineHint::InPlace,
            3 => BaselineHint::Guess(value.as_chunks().0.first_chunk()?.map(u16::from_le_bytes)),
            4 => BaselineHint::Original(u64::from_le_bytes(*value.first_chunk()?)),
            _ => return None,
        })
    }

    /// The object number of a [`BaselineHint::Original`].
    #[must_use]
    pub fn original(self) -> Option<u64> {
        if let BaselineHint::Original(object) = self.hint()? { Some(object) } else { None }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hints_keep_their_encoding() {
        for (hint, id) in [
            (BaselineHint::Aligned, 1 << 96),
            (BaselineHint::InPlace, 2 << 96),
            (BaselineHint::Guess([1, 2, 3, 4, 5, 0x607]), 0x3_0100_0200_0300_0400_0500_0706),
            (BaselineHint::Original(0x102), 0x4_0201_u128 << 80),
        ] {
            let baseline = BaselineRef { content: ContentId(u128::to_be_bytes(id)), length: 9 };
            assert_eq!(hint.with_length(9), baseline);
            assert_eq!(baseline.hint(), Some(hint));
        }
        assert_eq!(BaselineRef::NOTHING.hint(), None);
        assert_eq!(BaselineRef { content: ContentId([1; 16]), length: 9 }.hint(), None);
    }
}
