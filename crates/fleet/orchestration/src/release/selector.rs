//! Compares selectors by their text. The caller has parsed them, and resolves them to members.
use std::collections::BTreeSet;

/// The selector with its names or terms sorted, because their sequence has no meaning.
pub fn canonical(selector: &str) -> String {
    Vec::from_iter(items(selector)).join(",")
}

/// Whether `wider` selects every member that `narrower` does, if their texts alone decide that.
pub(super) fn includes(wider: &str, narrower: &str) -> Option<bool> {
    let wider = items(wider);
    let narrower = items(narrower);
    let has_terms = wider.iter().all(|item| item.contains('='));
    if wider == narrower || wider.contains("all") || (has_terms && wider.is_subset(&narrower)) {
        return Some(true);
    }
    // Two values of one label are two groups, even if the sites have moved from one to the other.
    let mut keys = BTreeSet::new();
    let mut terms = wider.union(&narrower).filter_map(|item| item.split_once('='));
    terms.any(|(key, _)| !keys.insert(key)).then_some(false)
}

/// Whether a selector names its members.
pub fn lists_names(selector: &str) -> bool {
    selector != "all" && !selector.contains('=')
}

fn items(selector: &str) -> BTreeSet<&str> {
    selector.split(',').collect()
}
