//! Interprets names that are not in the table of configuration keys: list entries, and unknown keys.
use crate::keys::{KEYS, LISTS};
use crate::suggest::nearest;

/// The list and entry name of an entry's key, or `None` for any other key.
#[must_use]
pub fn entry_of(key: &str) -> Option<(&str, &str)> {
    key.split_once('.').filter(|(list, name)| LISTS.contains(list) && !name.is_empty())
}

/// Whether only the node itself may set this key. Peers, exports and `fleet.*` decide who can reach the node's data, so
/// cluster-wide settings never apply to them.
#[must_use]
pub fn is_local_key(key: &str) -> bool {
    entry_of(key).is_some() || key.starts_with("fleet.") || key == "rollout.webhook"
}

/// The message for an unknown key. Suggests a similar key in the same section, otherwise a key with the same last
/// component, otherwise a similar full name.
pub(crate) fn unknown(prefix: &str, word: &str) -> String {
    if prefix.is_empty() && LISTS.contains(&word) {
        return format!("is a list: edit the configuration file or use `dwcp {word} add`");
    }
    let here = KEYS.iter().filter_map(|key| key.name.strip_prefix(prefix));
    let heads = here.map(|rest| rest.split('.').next().unwrap_or(rest));
    let lists = LISTS.into_iter().filter(|_| prefix.is_empty());
    if let Some(near) = nearest(word, heads.chain(lists)) {
        return format!("unknown key, did you mean `{prefix}{near}`?");
    }
    let same_leaf = KEYS.iter().find(|key| key.name.rsplit('.').next() == Some(word)).map(|key| key.name);
    let whole = format!("{prefix}{word}");
    match same_leaf.or_else(|| nearest(&whole, KEYS.iter().map(|key| key.name))) {
        Some(near) => format!("unknown key, did you mean `{near}`?"),
        None => "unknown key (`dwcp config show` lists all)".into(),
    }
}
