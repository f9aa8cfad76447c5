//! Compound baselines: several contents concatenated into one, because a new file (an archive, for example) may contain
//! parts of each. Both nodes derive the same content ID without reading the data. The dataplane does the file I/O.
use dwcp_abi::wire::BaselineRef;

use crate::id_of_digest;

/// Maximum number of parts in a compound baseline.
pub const PARTS_MAX: usize = 8;

/// Returns the ID and length of the concatenation of `parts`. A single part is returned unchanged.
#[must_use]
pub fn compound(parts: &[BaselineRef]) -> BaselineRef {
    match parts {
        [] => BaselineRef::NOTHING,
        [only] => *only,
        _ => {
            // Domain separation keeps the ID from colliding with that of a file.
            let mut names = blake3::Hasher::new_derive_key("dwcp 2026 compound baseline");
            let mut length = 0_u64;
            for part in parts {
                names.update(&part.content.0);
                length = length.saturating_add(part.length);
            }
            BaselineRef { content: id_of_digest(names.finalize().as_bytes()), length }
        }
    }
}

/// Finds the subset of `parts` that forms `whole`. The node that built it may not have had all of them.
#[must_use]
pub fn parts_of(whole: BaselineRef, parts: &[BaselineRef]) -> Option<Vec<BaselineRef>> {
    let parts = &parts[..parts.len().min(PARTS_MAX)];
    let chosen = |set: u32| -> Vec<BaselineRef> {
        let places = (0..parts.len()).filter(|place| set >> place & 1 == 1);
        places.map(|place| parts[place]).collect()
    };
    (1..1_u32 << parts.len()).rev().map(chosen).find(|chosen| compound(chosen) == whole)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ContentId;

    #[test]
    fn parts_are_recovered_from_compound_id() {
        let part = |number: u8| BaselineRef { content: ContentId([number; 16]), length: number.into() };
        let parts = [1, 2, 3].map(part);
        for chosen in [&[1, 2, 3][..], &[1, 3], &[2]] {
            let chosen: Vec<BaselineRef> = chosen.iter().map(|number| part(*number)).collect();
            assert_eq!(parts_of(compound(&chosen), &parts), Some(chosen));
        }
        assert_eq!(compound(&parts).length, 6);
        assert_eq!(parts_of(compound(&[part(2), part(1)]), &parts), None, "order matters");
        assert_eq!(parts_of(part(4), &parts), None);
        assert_eq!(parts_of(BaselineRef::NOTHING, &[]), None);
    }
}
