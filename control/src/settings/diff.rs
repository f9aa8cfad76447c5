//! Compares the lists entry by entry, for change reports and the audit log. Comparing counts would miss a
//! changed fingerprint.
use std::collections::BTreeMap;

use dwcp_api::KeyChange;
use dwcp_config::{Config, EXPORT_KEYS, Export, Key, PEER_KEYS, Peer, SCHEDULE_KEYS, ScheduledJob};

/// Lists added and removed entries, and the changed keys of the others, such as `peers.paris.identity`.
pub(super) fn changes(before: &Config, after: &Config) -> Vec<KeyChange> {
    let mut changes = compare("peers", PEER_KEYS, &peers(before), &peers(after));
    changes.extend(compare("exports", EXPORT_KEYS, &exports(before), &exports(after)));
    changes.extend(compare("schedules", SCHEDULE_KEYS, &schedules(before), &schedules(after)));
    changes
}

/// Entries by name.
type Entries<'a, T> = BTreeMap<&'a str, &'a T>;

fn peers(config: &Config) -> Entries<'_, Peer> {
    config.peers.iter().map(|peer| (peer.name.as_str(), peer)).collect()
}

fn exports(config: &Config) -> Entries<'_, Export> {
    config.exports.iter().map(|export| (export.name.as_str(), export)).collect()
}

fn schedules(config: &Config) -> Entries<'_, ScheduledJob> {
    config.schedules.iter().map(|job| (job.name.as_str(), job)).collect()
}

fn compare<T: 'static>(
    list: &str,
    keys: &[Key<T>],
    before: &Entries<'_, T>,
    after: &Entries<'_, T>,
) -> Vec<KeyChange> {
    let change = |key: String, from: &str, to: &str| KeyChange { key, from: from.into(), to: to.into() };
    let removed = before.keys().filter(|name| !after.contains_key(**name));
    let mut changes: Vec<KeyChange> =
        removed.map(|name| change(format!("{list}.{name}"), LISTED, ABSENT)).collect();
    for (name, new) in after {
        let Some(old) = before.get(*name) else {
            changes.push(change(format!("{list}.{name}"), ABSENT, LISTED));
            continue;
        };
        for key in keys {
            let (from, to) = (key.text(old), key.text(new));
            if from != to {
                changes.push(change(format!("{list}.{name}.{}", key.name), &from, &to));
            }
        }
    }
    changes
}

const LISTED: &str = "listed";
const ABSENT: &str = "absent";

#[cfg(test)]
mod tests {
    use dwcp_config::Identity;

    use super::*;

    #[test]
    fn reports_changes_per_entry() {
        let peer = |name: &str, identity: Identity| Peer { name: name.into(), identity, ..Peer::default() };
        let [first, second] = [Identity([1; 32]), Identity([2; 32])];
        let before = Config { peers: vec![peer("a", first), peer("b", first)], ..Config::default() };
        let after = Config { peers: vec![peer("c", first), peer("b", second)], ..Config::default() };
        let describe = |before, after| {
            let changes = changes(before, after).into_iter();
            changes.map(|KeyChange { key, from, to }| format!("{key}: {from} -> {to}")).collect::<Vec<_>>()
        };
        let identity = format!("peers.b.identity: {first} -> {second}");
        assert_eq!(
            describe(&before, &after),
            ["peers.a: listed -> absent", identity.as_str(), "peers.c: absent -> listed"]
        );
        assert!(describe(&after, &after).is_empty());
    }
}
