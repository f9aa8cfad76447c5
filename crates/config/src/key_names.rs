//! Interprets names that are not in the table of configuration keys: list entries, and unknown keys.
use crate::keys::{KEYS, LISTS};
use crate::suggest::fold;
use crate::suggest::similar;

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

/// The message for the unknown key `word` in the section `prefix`, which is empty or ends with a dot.
pub(crate) fn unknown(prefix: &str, word: &str) -> String {
    if prefix.is_empty() && LISTS.contains(&word) {
        return format!("is a list: edit the configuration file or use `dwcp {word} add`");
    }
    match &similar_keys(prefix, word)[..] {
        [] => "unknown key (`dwcp config show` lists all)".into(),
        [same] if same.strip_prefix(prefix) == Some(word) => "is a section: name one of its keys".into(),
        near => format!("unknown key, did you mean `{}`?", near.join("` or `")),
    }
}

/// The keys or sections that `word` in the section `prefix` may be meant as. Each component of the name is corrected on
/// its own, so that a long section name cannot make unrelated keys look alike. If that fails, the key may be in the
/// wrong section.
#[must_use]
pub fn similar_keys(prefix: &str, word: &str) -> Vec<String> {
    let mut found = vec![prefix.to_owned()];
    for component in word.split_terminator('.') {
        let correct = |section: &String| {
            let names = KEYS.iter().map(|key| key.name).chain(LISTS);
            let below = names.filter_map(|name| name.strip_prefix(section.as_str())?.split('.').next());
            similar(component, below).into_iter().map(|near| format!("{section}{near}.")).collect::<Vec<_>>()
        };
        found = found.iter().flat_map(correct).collect();
    }
    if !found.is_empty() {
        return found.iter().map(|name| name.trim_end_matches('.').to_owned()).collect();
    }
    let (whole, leaf) = (fold(&format!("{prefix}{word}").replace('.', "")), fold(last_component(word)));
    let keys = KEYS.iter().map(|key| key.name);
    let moved: Vec<&str> = keys
        .filter(|name| fold(last_component(name)) == leaf || fold(&name.replace('.', "")) == whole)
        .collect();
    // A name such as `enabled` occurs in many sections and identifies none.
    if moved.len() > 2 { Vec::new() } else { moved.into_iter().map(str::to_owned).collect() }
}

fn last_component(name: &str) -> &str {
    name.rsplit('.').next().unwrap_or(name)
}
