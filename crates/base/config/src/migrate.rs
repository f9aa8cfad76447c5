//! Renders a configuration as YAML, and converts a file of another dialect or an older version to canonical names.
//! Unknown keys are omitted and reported for the operator to review. This module writes no files.
use std::collections::BTreeMap;
use std::fmt::Write;
use std::path::Path;

use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::discover::load_lenient;
use crate::keys::{EXPORT_KEYS, KEYS, Key, PEER_KEYS, SCHEDULE_KEYS};
use crate::model::Config;

/// The file in the state directory in which control saves the last configuration that it used.
pub const LAST_GOOD_NAME: &str = "last-good.yaml";

/// A rewritten file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Migrated {
    /// The file's text: the keys that were given, under their canonical names.
    pub text: String,
    /// Keys that were renamed.
    pub renamed: Vec<Diagnostic>,
    /// Keys that were omitted, with the reason.
    pub dropped: Vec<Diagnostic>,
}

/// Converts `path` and its companion files into one file.
///
/// # Errors
/// A file cannot be parsed, or it violates a rule between keys.
pub fn migrate(path: &Path) -> Result<Migrated, Diagnostics> {
    let (loaded, dropped) = load_lenient(path)?;
    let given = KEYS.iter().filter(|key| loaded.origins.contains_key(key.name));
    let text = write(&loaded.config, given);
    Ok(Migrated { text, renamed: loaded.warnings, dropped })
}

/// The whole configuration as one file, including defaults. It round-trips through [`crate::parse`].
#[must_use]
pub fn text(config: &Config) -> String {
    write(config, KEYS.iter())
}

fn write(config: &Config, keys: impl Iterator<Item = &'static Key<Config>>) -> String {
    let mut sections = Section::default();
    for key in keys {
        sections.insert(&mut key.name.split('.'), scalar(&(key.stored)(config)));
    }
    let mut text = String::new();
    sections.render(0, &mut text);
    lists(config, &mut text);
    text
}

/// A tree of keys, grouped by section.
#[derive(Debug, Default)]
struct Section {
    values: BTreeMap<String, String>,
    sections: BTreeMap<String, Section>,
}

impl Section {
    fn insert<'a>(&mut self, words: &mut impl Iterator<Item = &'a str>, value: String) {
        let mut section = self;
        let mut last = words.next().unwrap_or_default();
        for word in words {
            section = section.sections.entry(last.to_owned()).or_default();
            last = word;
        }
        section.values.insert(last.to_owned(), value);
    }

    fn render(&self, depth: usize, text: &mut String) {
        let indent = "  ".repeat(depth);
        for (name, value) in &self.values {
            writeln!(text, "{indent}{name}: {value}").expect("writing to a String cannot fail");
        }
        for (name, section) in &self.sections {
            writeln!(text, "{indent}{name}:").expect("writing to a String cannot fail");
            section.render(depth + 1, text);
        }
    }
}

fn lists(config: &Config, text: &mut String) {
    items("peers", PEER_KEYS, &config.peers, text);
    items("exports", EXPORT_KEYS, &config.exports, text);
    items("schedules", SCHEDULE_KEYS, &config.schedules, text);
}

fn items<T: Default>(name: &str, keys: &[Key<T>], items: &[T], text: &mut String) {
    if items.is_empty() {
        return;
    }
    let default = T::default();
    // An empty value must be written if the default is not empty. For example, `peers: []` allows no peer, but the
    // default allows all.
    let has_value = |key: &Key<T>, value: &str| !value.is_empty() || !key.text(&default).is_empty();
    // `named_only` is written only if it is set, as `dwcp peers add` stores it.
    let is_needed =
        |key: &Key<T>, value: &str| has_value(key, value) && (key.name, value) != ("named_only", "false");
    writeln!(text, "{name}:").expect("writing to a String cannot fail");
    for item in items {
        let values =
            keys.iter().map(|key| (key, key.text(item))).filter(|(key, value)| is_needed(key, value));
        for (number, (key, value)) in values.enumerate() {
            let dash = if number == 0 { '-' } else { ' ' };
            let value = if value.is_empty() { "[]".into() } else { scalar(&value) };
            writeln!(text, "  {dash} {}: {value}", key.name).expect("writing to a String cannot fail");
        }
    }
}

/// Quotes a scalar unless every YAML parser reads its plain form the same way.
pub(crate) fn scalar(text: &str) -> String {
    let is_number = text.parse::<u64>().is_ok() && !text.starts_with('0');
    let is_word = text.starts_with(|c: char| c.is_ascii_alphabetic() || c == '/')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || "_-./".contains(c))
        && !["yes", "no", "on", "off", "null", "y", "n"].contains(&text.to_ascii_lowercase().as_str());
    if is_number || is_word || text == "0" { text.to_owned() } else { crate::yaml::quoted(text) }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn migrated(text: &str) -> Migrated {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("old.yaml");
        std::fs::write(&file, text).unwrap();
        migrate(&file).unwrap()
    }

    #[test]
    fn other_dialects_become_canonical_and_mean_the_same() {
        let old = "dwcp:\n  enabled: true\n  transport: {streams: 512, pacing_enabled: false, enable_rdma: true}\n  \
            hde: {algorithm: zstd, level: fast}\n  teleport: {enabled: true}\n  tls: {enabled: true, min_version: '1.3'}\n";
        let migrated = migrated(old);
        assert_eq!(
            migrated.text,
            "enabled: true\ncompression:\n  algorithm: zstd\n  level: 1\nsecurity:\n  enable_tls: true\n  tls:\n    \
             min_version: \"1.3\"\ntransport:\n  enable_pacing: false\n  enable_rdma: true\n  max_streams: 512\n"
        );
        let config = crate::parse(&migrated.text, "new").unwrap();
        assert_eq!((config.transport.max_streams, config.compression.level.0), (512, 1));
        let dropped: Vec<&str> = migrated.dropped.iter().map(|finding| finding.key.as_str()).collect();
        assert_eq!(dropped, ["teleport"]);
        assert!(!migrated.renamed.is_empty());
    }

    #[test]
    fn canonical_file_is_unchanged() {
        let identity = format!("sha256:{}", "ab".repeat(32));
        let text = format!(
            "mode: internet\nnode:\n  name: \"yes\"\npeers:\n  - name: paris\n    address: \"paris:9000\"\n    identity: \
             \"{identity}\"\n    stay_connected: false\nexports:\n  - name: in\n    path: /srv/in\n    access: write\n    \
             peers: paris\n    privileged: false\n"
        );
        let first = migrated(&text);
        assert_eq!(first.text, text);
        assert_eq!((first.dropped.len(), first.renamed.len()), (0, 0));
        assert_eq!(migrated(&first.text).text, first.text);
    }

    #[test]
    fn a_whole_configuration_is_read_back() {
        let identity = format!("sha256:{}", "ab".repeat(32));
        let more = format!(
            "environment: staging\nmode: internet\nnode: {{name: 'no'}}\napi: {{listen: ':1', socket: /run/a b.sock}}\n\
             transport: {{pacing_rate: 125MB/s, bandwidth_limit: 'mon-fri@08:00,10Mbps 18:00,off', connect_timeout: 1500ms}}\n\
             compression: {{level: high, min_compression_ratio: 1.25, baseline_store_size: 3GiB}}\n\
             recovery: {{backoff: [100ms, 1m]}}\nclasses: {{tunnel: {{match: [udp/4789, mark/7], flow_rate: 1Gbps}}}}\n\
             tunnels: {{listen: ['127.0.0.1:5 paris:db:5432'], allow: ['paris:*:22']}}\n\
             security: {{authentication: {{mechanism: [jwt], allowed_subjects: ['operate:CN=a-*']}}}}\n\
             dataplane: {{workers: 3, cores: [1, 2, 3]}}\n\
             peers: [{{name: paris, address: 'p:1', identity: '{identity}', bandwidth_limit: 8Mbps, \
             stay_connected: true}}]\n\
             exports: [{{name: in, path: /srv/in, access: read-write, peers: [paris]}}, {{name: out, path: /srv/out}}, \
             {{name: closed, path: /srv/closed, peers: []}}, {{name: pool, path: /p, pool: 1TiB, members: all}}, \
             {{name: eu, path: /eu, peers: all, members: [a, b], within: region=eu}}]\n\
             fleet: {{uplink: 1Gbps, expect: 'ed25519:{}'}}\n",
            "cd".repeat(32)
        );
        for text in ["", &more] {
            let config = crate::parse(text, "given").unwrap();
            let written = super::text(&config);
            assert_eq!(crate::parse(&written, "written").as_ref(), Ok(&config), "{written}");
        }
    }

    #[test]
    fn unknown_values_are_reported() {
        let migrated = migrated("consensus: {algorithm: paxos}\nmode: hybrid\n");
        assert_eq!(migrated.text, "mode: hybrid\n");
        assert_eq!(migrated.dropped[0].key, "consensus.algorithm");
    }

    #[test]
    fn missing_or_malformed_file_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        assert!(migrate(&directory.path().join("absent.yaml")).is_err());
        std::fs::write(directory.path().join("list.yaml"), "- a\n").unwrap();
        assert!(migrate(&directory.path().join("list.yaml")).is_err());
    }
}
