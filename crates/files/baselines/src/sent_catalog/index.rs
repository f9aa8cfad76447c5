//! An inverted index from sketch features to sent files.
use std::collections::{BTreeMap, BTreeSet, HashMap};

use dwcp_abi::wire::{BaselineRef, ContentId};
use dwcp_compression::PARTS_MAX;

use super::entry::SentFile;
use super::{FILES_MAX, Features, LIKE_MAX, Tag, spacing};

/// The files of all peers.
#[derive(Debug, Default)]
pub(super) struct State {
    /// Keyed by sequence number, so the newest is last.
    pub(super) files: BTreeMap<u32, SentFile>,
    /// Pairs of a feature and the number of a file that has it.
    features: BTreeSet<(u32, u32)>,
    pub(super) is_changed: bool,
}

/// Fewer shared features than this are a coincidence.
const COMMON_MIN: u64 = 3;
/// A file must share at least 1/N of the sketched bytes to count as similar.
const COMMON_SHARE: u64 = 8;
/// The same threshold for a file that is one of several parts.
const PART_SHARE: u64 = 16;
/// Each part after the first may be at most N times as long as the data that it shares with the new file. Reading a
/// longer part would cost more time than it saves.
const PART_TIMES: u64 = 8;

impl State {
    /// Adds a file. It replaces the entry for the same peer and source path, as it does at the peer.
    pub(super) fn add(&mut self, mut sent: SentFile) {
        let is_previous = |file: &SentFile| (file.peer, file.source) == (sent.peer, sent.source);
        let previous = self.files.iter().find(|(_, file)| is_previous(file)).map(|(&number, _)| number);
        let oldest = self.files.first_key_value().map(|(&number, _)| number);
        let evicted = previous.or(oldest.filter(|_| self.files.len() >= FILES_MAX));
        if let Some((number, file)) = evicted.and_then(|number| self.files.remove_entry(&number)) {
            if previous.is_some() {
                sent.follow(&file);
            }
            for feature in file.features {
                self.features.remove(&(feature, number));
            }
        }
        let number = self.files.last_key_value().map_or(0, |(last, _)| last + 1);
        self.features.extend(sent.features.iter().map(|&feature| (feature, number)));
        self.files.insert(number, sent);
        self.is_changed = true;
    }

    /// The peer's files that a search by content can find.
    pub(super) fn sketched(&self, peer: Tag) -> impl Iterator<Item = &SentFile> {
        self.files.values().filter(move |sent| sent.peer == peer && !sent.features.is_empty())
    }

    /// Whether this content is sketched for the peer. If its file has moved, as in log rotation, the content is also
    /// recorded under the new path. Otherwise it would be forgotten when the next file from the old path replaces the
    /// old entry.
    pub(super) fn knows_at(&mut self, peer: Tag, content: ContentId, source: Tag, node: Tag) -> bool {
        let (mut is_known, mut moved) = (false, None);
        for sent in self.sketched(peer).filter(|sent| sent.content == content) {
            match (sent.source == source, sent.node == node) {
                (true, true) => return true,
                (true, false) | (false, true) => moved = Some(sent.clone()),
                (false, false) => {}
            }
            is_known = true;
        }
        if let Some(sent) = moved {
            self.add(SentFile { source, node, history: Vec::new(), ..sent });
        }
        is_known
    }

    /// Returns the contents of the peer's files that share enough features, best first.
    pub(super) fn like(&self, peer: Tag, features: &Features) -> Vec<ContentId> {
        let like = self.common(peer, &features.found, features.bytes / COMMON_SHARE);
        let best = like.into_iter().rev();
        let found = best.filter_map(|(_, number)| Some(self.files.get(&number)?.content));
        // A moved file has two entries.
        let mut known = BTreeSet::new();
        found.filter(|content| known.insert(*content)).take(LIKE_MAX).collect()
    }

    /// Greedily picks files that cover different parts of a file of `length` bytes. Each pick is the file that covers
    /// the most data not yet covered.
    pub(super) fn parts(&self, peer: Tag, features: &Features, length: u64) -> Vec<BaselineRef> {
        let (mut left, mut known_to, mut parts) = (features.found.clone(), u32::MAX, Vec::new());
        for _ in 0..PARTS_MAX {
            let best = self.common(peer, &left, features.bytes / PART_SHARE).pop();
            let Some((common_bytes, number)) = best else { break };
            let Some(sent) = self.files.get(&number) else { break };
            // The sketch of a longer file has only the lowest features, so compare only those. Otherwise another
            // version of that file would appear to add new data.
            let common = sent.features.iter().filter(|feature| features.found.contains(*feature));
            let known: Vec<&u32> = common.filter(|feature| **feature <= known_to).collect();
            let new = known.iter().filter(|feature| left.contains(**feature)).count();
            let bytes = common_bytes.saturating_mul(length) / features.bytes.max(1);
            let is_worth_it = parts.is_empty() || sent.length <= bytes.saturating_mul(PART_TIMES);
            left.retain(|feature| !self.features.contains(&(*feature, number)));
            if new * 2 >= known.len() && is_worth_it {
                known_to = sent.features.last().map_or(known_to, |last| known_to.min(*last));
                parts.push(sent.held());
            }
        }
        parts
    }

    /// Returns the estimated bytes in common and the number of each file that shares enough features, best last.
    fn common(&self, peer: Tag, found: &BTreeSet<u32>, bytes_min: u64) -> Vec<(u64, u32)> {
        let mut common: HashMap<u32, u64> = HashMap::new();
        for &feature in found {
            for (_, number) in self.features.range((feature, 0)..=(feature, u32::MAX)) {
                *common.entry(*number).or_default() += 1;
            }
        }
        let mut like: Vec<(u64, u32)> = Vec::new();
        for (number, count) in common {
            let Some(sent) = self.files.get(&number).filter(|sent| sent.peer == peer) else { continue };
            // Each feature represents the bytes up to the next one.
            let common_bytes = count.saturating_mul(spacing(sent.length));
            if count >= COMMON_MIN && common_bytes >= bytes_min {
                like.push((common_bytes, number));
            }
        }
        like.sort_unstable();
        like
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sent_catalog::HISTORY_MAX;

    #[test]
    fn oldest_entries_are_evicted() {
        let mut state = State::default();
        for number in 0..FILES_MAX as u64 + 5 {
            let (peer, source, content) = (Tag(1), Tag(number), ContentId([1; 16]));
            let (features, previous) = (vec![u32::MAX, number as u32], Vec::new());
            state.add(SentFile {
                peer,
                source,
                node: Tag(1),
                length: 1,
                content,
                features,
                history: previous,
            });
        }
        assert_eq!((state.files.len(), state.features.len()), (FILES_MAX, 2 * FILES_MAX));
        assert_eq!(state.files.first_key_value().map(|(_, file)| file.source), Some(Tag(5)));
        for number in 0..=u8::MAX {
            let (peer, source, content) = (Tag(1), Tag(9), ContentId([number; 16]));
            let (features, previous) = (Vec::new(), Vec::new());
            state.add(SentFile {
                peer,
                source,
                node: Tag(1),
                length: 1,
                content,
                features,
                history: previous,
            });
        }
        let previous = &state.files.last_key_value().unwrap().1.history;
        assert_eq!(previous.len(), HISTORY_MAX);
        assert_eq!(previous[0].content, ContentId([u8::MAX - HISTORY_MAX as u8; 16]));
    }
}
