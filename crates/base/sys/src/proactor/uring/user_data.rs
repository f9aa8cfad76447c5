//! The `user_data` of a submission entry, which identifies the operation or doorbell of its completion.

use crate::proactor::operations::{GENERATION_MASK, Key};

/// ```text
/// 63    60 59          32 31        0
/// +-------+--------------+----------+
/// | kind  | generation   | index    |
/// +-------+--------------+----------+
/// ```
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum UserData {
    /// An operation in the operation table.
    Operation(Key),
    /// The poll of the doorbell at this index.
    Doorbell(u32),
    /// A cancellation. Its effect shows in the completion of its target.
    Ignored,
}

impl UserData {
    pub(super) fn encode(self) -> u64 {
        match self {
            UserData::Operation(Key { index, generation }) => {
                u64::from(generation & GENERATION_MASK) << 32 | u64::from(index)
            }
            UserData::Doorbell(index) => KIND_DOORBELL << 60 | u64::from(index),
            UserData::Ignored => KIND_IGNORED << 60,
        }
    }

    pub(super) fn decode(bits: u64) -> UserData {
        let index = bits as u32;
        match bits >> 60 {
            KIND_OPERATION => {
                UserData::Operation(Key { index, generation: (bits >> 32) as u32 & GENERATION_MASK })
            }
            KIND_DOORBELL => UserData::Doorbell(index),
            _ => UserData::Ignored,
        }
    }
}

const KIND_OPERATION: u64 = 0;
const KIND_DOORBELL: u64 = 1;
const KIND_IGNORED: u64 = 2;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trip() {
        let key = Key { index: u32::MAX, generation: GENERATION_MASK };
        for data in [UserData::Operation(key), UserData::Doorbell(63), UserData::Ignored] {
            assert_eq!(UserData::decode(data.encode()), data);
        }
    }
}
