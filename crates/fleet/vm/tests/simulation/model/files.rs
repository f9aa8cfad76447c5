//! The files of one host. An image holds a set of the guest's writes, and may have a backing file.
use std::collections::BTreeMap;
use std::fmt;

/// A set of the numbers of writes. Each write goes to all disks that the guest has at that time.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Writes([u128; 8]);

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct File {
    pub(crate) writes: Writes,
    pub(crate) backing: Option<String>,
    /// Counts its changes, as its mtime does.
    pub(crate) version: u64,
    /// It has arbitrary content.
    pub(crate) is_torn: bool,
    /// The writes since each checkpoint.
    pub(crate) bitmaps: BTreeMap<String, Writes>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Files {
    pub(crate) all: BTreeMap<String, File>,
    changes: u64,
}

impl Writes {
    pub(crate) const MAX: usize = 1024;

    pub(crate) fn of(number: usize) -> Self {
        let mut writes = Self::default();
        writes.0[number / 128] = 1 << (number % 128);
        writes
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.0.iter_mut().zip(other.0).for_each(|(own, other)| *own |= other);
    }

    pub(crate) fn last(self) -> usize {
        let word = self.0.iter().rposition(|word| *word != 0);
        word.map_or(0, |word| 128 * word + self.0[word].ilog2() as usize)
    }

    /// The writes up to and including this one.
    pub(crate) fn until(mut self, number: usize) -> Self {
        self.0[number / 128] &= u128::MAX >> (127 - number % 128);
        self.0[number / 128 + 1..].fill(0);
        self
    }
}

impl fmt::Debug for Writes {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let count: u32 = self.0.iter().map(|word| word.count_ones()).sum();
        write!(formatter, "{count} up to {}", self.last())
    }
}

impl Files {
    pub(crate) fn put(&mut self, path: &str, file: File) {
        self.changes += 1;
        self.all.insert(path.to_owned(), File { version: self.changes, ..file });
    }

    pub(crate) fn add_overlay(&mut self, path: &str, backing: &str) {
        self.put(path, File { backing: Some(backing.to_owned()), ..File::default() });
    }

    pub(crate) fn write(&mut self, path: &str, writes: Writes) {
        let Some(file) = self.all.get_mut(path) else { return };
        self.changes += 1;
        file.version = self.changes;
        file.writes.add(writes);
        file.bitmaps.values_mut().for_each(|bitmap| bitmap.add(writes));
    }

    /// The path and its backing files.
    pub(crate) fn chain(&self, top: &str) -> Vec<String> {
        std::iter::successors(Some(top.to_owned()), |path| self.all.get(path)?.backing.clone()).collect()
    }

    /// The writes that a guest on this file sees, unless a layer is missing or torn.
    pub(crate) fn content(&self, top: &str) -> Option<Writes> {
        let file = self.all.get(top).filter(|file| !file.is_torn)?;
        let mut writes =
            file.backing.as_ref().map_or(Some(Writes::default()), |backing| self.content(backing))?;
        writes.add(file.writes);
        Some(writes)
    }

    /// Writes the layers above `base` into it.
    pub(crate) fn commit(&mut self, top: &str, base: &str) {
        for layer in self.chain(top).iter().take_while(|layer| *layer != base) {
            let writes = self.all[layer].writes;
            self.write(base, writes);
        }
    }
}
