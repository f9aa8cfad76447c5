//! Sparse eBPF array maps. Only changed entries are written. Used by [`super::tables`].
use std::collections::BTreeMap;

use aya::{Ebpf, Pod, maps::Array};

use super::{
    Unavailable,
    tables::{map_error, open},
};

/// One array map.
#[derive(Debug)]
pub(super) struct SparseArray<V> {
    map: &'static str,
    length: u32,
    /// The entries last written; `None` if the contents are unknown, after adopting the map or a failed write.
    written: Option<BTreeMap<u32, V>>,
}

/// The origin of the maps.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Maps {
    /// Newly created and empty.
    New,
    /// Adopted from a previous process.
    Adopted,
}

impl<V: Pod + Default + PartialEq> SparseArray<V> {
    pub(super) fn new(maps: Maps, map: &'static str, length: u32) -> Self {
        Self { map, length, written: (maps == Maps::New).then(BTreeMap::new) }
    }

    /// Writes `wanted` and zeroes all other entries.
    ///
    /// # Errors
    /// [`Unavailable::Map`].
    pub(super) fn set(&mut self, ebpf: &mut Ebpf, wanted: BTreeMap<u32, V>) -> Result<(), Unavailable> {
        if self.written.as_ref() == Some(&wanted) {
            return Ok(());
        }
        let indices: Vec<u32> = match self.written.take() {
            Some(before) => changes(&before, &wanted).collect(),
            None => (0..self.length).collect(),
        };
        let mut table: Array<_, V> = open(self.map, ebpf.map_mut(self.map))?;
        for index in indices {
            let value = wanted.get(&index).copied().unwrap_or_default();
            table.set(index, value, 0).map_err(|error| map_error(self.map, &error))?;
        }
        self.written = Some(wanted);
        Ok(())
    }
}

fn changes<'a, V: PartialEq>(
    before: &'a BTreeMap<u32, V>,
    after: &'a BTreeMap<u32, V>,
) -> impl Iterator<Item = u32> + 'a {
    let gone = before.keys().filter(|index| !after.contains_key(index));
    let changed = after.iter().filter(|&(index, value)| before.get(index) != Some(value));
    gone.chain(changed.map(|(index, _)| index)).copied()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_changed_entries_are_written() {
        let (before, after) =
            (BTreeMap::from([(1, 1), (2, 2), (3, 3)]), BTreeMap::from([(2, 2), (3, 4), (5, 5)]));
        assert_eq!(changes(&before, &after).collect::<Vec<_>>(), [1, 3, 5]);
    }
}
