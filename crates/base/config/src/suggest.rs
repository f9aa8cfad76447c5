//! "Did you mean" suggestions for unknown keys and names. The search is linear, so it suits only short lists.

/// The candidate closest to `word`, or `None` if no candidate is close enough to suggest a typo.
pub fn nearest<'a>(word: &str, candidates: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let limit = (word.chars().count() / 3).clamp(1, DISTANCE_MAX);
    candidates
        .into_iter()
        .map(|candidate| (distance(word, candidate), candidate))
        .filter(|&(distance, _)| distance <= limit)
        .min_by_key(|&(distance, _)| distance)
        .map(|(_, candidate)| candidate)
}

/// The optimal string alignment distance, ignoring case. Words are truncated to [`WORD_MAX`] characters to bound the
/// cost.
fn distance(a: &str, b: &str) -> usize {
    let normalize = |word: &str| word.chars().take(WORD_MAX).flat_map(char::to_lowercase).collect::<String>();
    strsim::osa_distance(&normalize(a), &normalize(b))
}

const WORD_MAX: usize = 96;
/// Two names that differ in more letters are usually two different words.
const DISTANCE_MAX: usize = 2;

/// Lower case, without separators.
pub(crate) fn fold(text: &str) -> String {
    let is_separator = |c: &char| c.is_whitespace() || matches!(c, '-' | '_' | '/');
    text.chars().filter(|c| !is_separator(c)).flat_map(char::to_lowercase).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn counts_edits_and_swaps() {
        assert_eq!(distance("streams", "streams"), 0);
        assert_eq!(distance("streams", "stream"), 1);
        assert_eq!(distance("mni_streams", "min_streams"), 1);
        assert_eq!(distance("", "abc"), 3);
        assert_eq!(distance("kitten", "sitting"), 3);
    }

    #[test]
    fn suggests_only_what_is_close() {
        let peers = ["paris", "berlin", "tokyo"];
        assert_eq!(nearest("pariss", peers), Some("paris"));
        assert_eq!(nearest("berln", peers), Some("berlin"));
        assert_eq!(nearest("newyork", peers), None);
    }
}
