//! Entries added to a list by command (`dwcp peers add`). Each is one override with a key such as
//! `peers.paris`. Its value is the entry's YAML mapping without `name`.
use super::{Loader, has_value, items_max};
use crate::keys::{EXPORT_KEYS, PEER_KEYS, SCHEDULE_KEYS};
use crate::loaded::Origin;
use crate::model::{Config, Export, Peer};
use crate::scheduled_job::ScheduledJob;
use crate::secrets::shorten;
use crate::yaml::{self, Content, Node};

/// Converts `peers[3].identity` to `peers.paris.identity`, because an entry added by command has no visible index.
pub(super) fn by_name(config: &Config, key: &str) -> Option<String> {
    let (list, rest) = key.split_once('[')?;
    let (number, field) = rest.split_once(']')?;
    let number: usize = number.parse().ok()?;
    let name = match list {
        "peers" => &config.peers.get(number)?.name,
        "schedules" => &config.schedules.get(number)?.name,
        _ => &config.exports.get(number)?.name,
    };
    Some(format!("{list}.{name}{field}"))
}

impl Loader {
    /// Appends an entry to its list, unless a file already defines one with that name.
    pub(super) fn entry(&mut self, list: &str, name: &str, text: &str) {
        let key = format!("{list}.{}", shorten(name));
        let names: Vec<&str> = match list {
            "peers" => self.config.peers.iter().map(|peer| peer.name.as_str()).collect(),
            "schedules" => self.config.schedules.iter().map(|job| job.name.as_str()).collect(),
            _ => self.config.exports.iter().map(|export| export.name.as_str()).collect(),
        };
        let (count, known) = (names.len(), names.iter().position(|known| *known == name));
        if let Some((file, at)) = known.and_then(|number| self.locations.get(&format!("{list}[{number}]"))) {
            let place = Origin { file: file.clone(), at: *at };
            return self.warn(None, &key, format!("is ignored: {place} has an entry with the same name"));
        }
        if count >= items_max(list) {
            return self.report_error(
                None,
                &key,
                format!("the list already has the maximum of {count} entries"),
            );
        }
        let Ok(Node { value: Content::Map(entries), .. }) = yaml::parse(text) else {
            return self.report_error(None, &key, "expected the keys of an entry, such as {path: /srv/in}");
        };
        let found = self.findings.len();
        // The first key is the name.
        let required = if list == "peers" {
            let peer = self.item(&key, &entries, &PEER_KEYS[1..]);
            self.config.peers.push(Peer { name: name.to_owned(), ..peer });
            "identity"
        } else if list == "schedules" {
            let job = self.item(&key, &entries, &SCHEDULE_KEYS[1..]);
            self.config.schedules.push(ScheduledJob { name: name.to_owned(), ..job });
            "destination"
        } else {
            let mut export: Export = self.item(&key, &entries, &EXPORT_KEYS[1..]);
            if !entries.iter().any(|entry| entry.key == "peers") {
                export.apply_default_peers();
            }
            self.config.exports.push(Export { name: name.to_owned(), ..export });
            "path"
        };
        if !has_value(&entries, required) {
            self.report_error(None, &format!("{key}.{required}"), "is missing");
        }
        // Positions within the value are not positions in the overrides file.
        self.findings[found..].iter_mut().for_each(|finding| finding.at = None);
        self.locations.insert(format!("{list}[{count}]"), (self.file.clone(), None));
    }
}
