//! Chooses the objects whose start the kernel reads before the workers need it. A lane has only a few reads in flight,
//! and readahead ends with each file, so files of a few chunks would otherwise wait for the storage in turn.
//!
//! The job's thread does not see the receiver's replies. It infers them from the objects that are read or that end.
use std::collections::BTreeMap;

#[derive(Debug, Default)]
pub(super) struct Prefetcher {
    /// The objects that have neither been read nor ended.
    unread: BTreeMap<u64, Unread>,
    /// The receiver has replied to the packs with the objects up to this one.
    answered: u64,
    /// The number of objects that were read since one was skipped.
    streak: u32,
}

#[derive(Debug)]
struct Unread {
    length: u64,
    last_of_pack: u64,
    is_started: bool,
}

impl Prefetcher {
    pub(super) fn on_announced(&mut self, object: u64, size: u64, last_of_pack: u64) {
        self.unread
            .insert(object, Unread { length: size.min(OBJECT_BYTES_MAX), last_of_pack, is_started: false });
    }

    pub(super) fn on_read(&mut self, object: u64) {
        if let Some(read) = self.unread.remove(&object) {
            // The receiver replies to a whole pack, and its unchanged objects have ended by now.
            self.answered = self.answered.max(read.last_of_pack);
            self.streak = self.streak.saturating_add(1);
        }
    }

    pub(super) fn on_ended(&mut self, object: u64) {
        if self.unread.remove(&object).is_some() {
            self.streak = 0;
        }
    }

    /// The objects to start now, each with its length.
    pub(super) fn poll(&mut self) -> Vec<(u64, u64)> {
        // A receiver that has requested many files in a row will probably request the next ones too.
        let last = if self.streak >= STREAK_MIN { u64::MAX } else { self.answered };
        let mut bytes = 0;
        let mut started = Vec::new();
        for (object, unread) in self.unread.range_mut(..=last) {
            bytes += unread.length;
            if bytes > BYTES_MAX {
                break;
            }
            if !std::mem::replace(&mut unread.is_started, true) {
                started.push((*object, unread.length));
            }
        }
        started
    }
}

const STREAK_MIN: u32 = 16;
const OBJECT_BYTES_MAX: u64 = 4 << 20;
const BYTES_MAX: u64 = 16 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_objects_that_will_probably_be_read_are_started() {
        const MIB: u64 = 1 << 20;
        let mut prefetcher = Prefetcher::default();
        (1..=100).for_each(|object| prefetcher.on_announced(object, MIB, object.next_multiple_of(4)));
        prefetcher.on_ended(2);
        assert_eq!(prefetcher.poll(), []);
        prefetcher.on_read(1);
        assert_eq!(prefetcher.poll(), [(3, MIB), (4, MIB)]);
        (3..=20).for_each(|object| prefetcher.on_read(object));
        assert_eq!(prefetcher.poll().len() as u64, BYTES_MAX / MIB);
        prefetcher.on_ended(21);
        assert_eq!(prefetcher.poll(), []);
    }
}
