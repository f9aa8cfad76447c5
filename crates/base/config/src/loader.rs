//! Applies YAML text, overrides and environment variables to a configuration, layer by layer, and collects all errors.
//! Called by `load`, `load_with` and `parse`, which supply the layers.
mod entries;
mod host;
mod implied;
mod ineffective;

use std::collections::{HashMap, HashSet};
use std::path::PathBuf;

use crate::aliases::{self, canonical};
use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::ignored_keys;
use crate::key_names::{entry_of, similar_keys, unknown};
use crate::keys::{EXPORT_KEYS, KEYS, Key, LISTS, PEER_KEYS, SCHEDULE_KEYS};
use crate::loaded::{Loaded, Origin};
use crate::model::Config;
use crate::overrides::Overrides;
use crate::secrets::shorten;
use crate::suggest::nearest;
use crate::validate::check;
use crate::yaml::{self, Content, Entry, Node, ParseError, Position, START};

/// The file and position of each key that was set.
type Locations = HashMap<String, (String, Option<Position>)>;

/// A partly loaded configuration and its diagnostics so far.
pub(crate) struct Loader {
    pub(crate) config: Config,
    pub(crate) findings: Vec<Diagnostic>,
    warnings: Vec<Diagnostic>,
    /// The name of the current layer, for diagnostics and origins.
    pub(crate) file: String,
    locations: Locations,
    is_canonical: bool,
    /// Keys whose last value in a file was written in another dialect's section.
    in_other_dialect: HashSet<&'static str>,
    /// Whether such a section is being read.
    is_reading_other_dialect: bool,
    /// Whether the configuration is loaded from this host's files, so that warnings about the host apply.
    pub(crate) is_for_this_host: bool,
}

impl Loader {
    pub(crate) fn new() -> Self {
        Self {
            config: Config::default(),
            findings: Vec::new(),
            warnings: Vec::new(),
            file: String::new(),
            locations: Locations::new(),
            is_canonical: true,
            in_other_dialect: HashSet::new(),
            is_reading_other_dialect: false,
            is_for_this_host: false,
        }
    }

    pub(crate) fn report_error(&mut self, at: Option<Position>, key: &str, message: impl Into<String>) {
        if ignored_keys::was_ignored(key) {
            self.warn(at, key, format!("is ignored: {}", message.into()));
        } else if self.findings.len() < FINDINGS_MAX {
            let message = message.into();
            self.findings.push(Diagnostic { file: self.file.clone(), at, key: key.to_owned(), message });
        }
    }

    fn warn(&mut self, at: Option<Position>, key: &str, message: impl Into<String>) {
        if self.warnings.len() < FINDINGS_MAX {
            let (file, key, message) = (self.file.clone(), key.to_owned(), message.into());
            self.warnings.push(Diagnostic { file, at, key, message });
        }
    }

    /// Warns at the location of a key that has been read.
    fn warn_about(&mut self, key: &str, message: impl Into<String>) {
        let (file, at) = location(&self.locations, key);
        let key = entries::by_name(&self.config, key).unwrap_or_else(|| key.to_owned());
        if self.warnings.len() < FINDINGS_MAX {
            let file = file.unwrap_or_else(|| "defaults".into());
            self.warnings.push(Diagnostic { file, at, key, message: message.into() });
        }
    }

    fn is_given(&self, key: &str) -> bool {
        self.locations.contains_key(key)
    }

    /// Warns that `name` is an alias of `canonical`.
    fn warn_of_alias(&mut self, at: Position, name: &str, canonical: &str) {
        self.is_canonical = false;
        self.warn(Some(at), name, format!("is an alias of `{canonical}`"));
    }

    pub(crate) fn text(&mut self, text: &str) {
        let found = self.findings.len();
        match yaml::parse(text) {
            Ok(root) => self.root(root),
            Err(complaint) => self.report_error(Some(complaint.at), "", complaint.message),
        }
        if let Some(first) = self.findings.get_mut(found)
            && let Some(hint) = crate::pasted::hint(text)
        {
            first.message.push_str(&format!("; {hint}"));
        }
    }

    fn root(&mut self, root: Node) {
        let entries = match root.value {
            Content::Map(entries) => {
                let entries = unwrapped(self.without_templates(entries));
                self.without_templates(entries)
            }
            Content::Nothing => Vec::new(),
            Content::Scalar(_) | Content::List(_) => {
                return self.report_error(Some(root.at), "", "expected `key: value` lines");
            }
        };
        self.section("", &entries);
    }

    /// Removes top-level sections that exist only to define anchors. As in Compose, their names begin with `x-`. Any
    /// other unknown name gets a warning, or an error if it looks like a misspelled key.
    fn without_templates(&mut self, mut entries: Vec<Entry>) -> Vec<Entry> {
        entries.retain(|entry| {
            let name = entry.key.as_str();
            if name.starts_with("x-") {
                return false;
            }
            let is_template = entry.has_anchor && name != "dwcp" && !resembles_top_level_key(name);
            if is_template {
                let message =
                    "is not a key, so only its anchors are used; begin its name with `x-` to confirm that";
                self.warn(Some(entry.at), &shorten(name), message);
            }
            !is_template
        });
        entries
    }

    fn section(&mut self, prefix: &str, entries: &[Entry]) {
        for entry in entries {
            if self.findings.len() >= FINDINGS_MAX {
                return;
            }
            let name = format!("{prefix}{}", entry.key);
            let alias = canonical(&name).and_then(|name| KEYS.iter().find(|key| key.name == name));
            let section = aliases::SECTIONS.iter().find(|(alias, _)| prefix.is_empty() && *alias == name);
            if let Some(key) = KEYS.iter().find(|key| key.name == name) {
                self.set(key, &entry.value, entry.at);
            } else if let Some(key) = alias {
                self.warn_of_alias(entry.at, &name, key.name);
                self.set(key, &entry.value, entry.at);
                self.in_other_dialect.insert(key.name);
            } else if let Some((_, canonical)) = section {
                self.warn_of_alias(entry.at, &name, canonical);
                self.is_reading_other_dialect = true;
                self.subsection(canonical, entry);
                self.is_reading_other_dialect = false;
            } else if prefix.is_empty() && LISTS.contains(&name.as_str()) {
                self.list(&name, entry);
            } else if KEYS.iter().any(|key| is_below(key.name, &name)) {
                self.subsection(&name, entry);
            } else if let Some(instead) = ignored_keys::instead(&name) {
                self.warn(Some(entry.at), &name, format!("has no effect here: {instead}"));
                self.warn_of_replaced_keys(&name, &entry.value, instead);
            } else {
                self.report_error(Some(entry.at), &shorten(&name), unknown(prefix, &entry.key));
            }
        }
    }

    /// Warns about those keys of an ignored section whose replacement differs from that of the section.
    fn warn_of_replaced_keys(&mut self, section: &str, node: &Node, section_advice: &str) {
        let Content::Map(entries) = &node.value else { return };
        for entry in entries {
            let name = format!("{section}.{}", shorten(&entry.key));
            match ignored_keys::instead(&name).filter(|advice| *advice != section_advice) {
                Some(advice) => self.warn(Some(entry.at), &name, format!("has no effect here: {advice}")),
                None => self.warn_of_replaced_keys(&name, &entry.value, section_advice),
            }
        }
    }

    fn subsection(&mut self, name: &str, entry: &Entry) {
        match &entry.value.value {
            Content::Map(entries) => self.section(&format!("{name}."), entries),
            Content::Nothing => {}
            Content::Scalar(_) | Content::List(_) => {
                self.report_error(
                    Some(entry.value.at),
                    name,
                    "is a section: write its keys below it, indented",
                );
            }
        }
    }

    fn set(&mut self, key: &Key<Config>, node: &Node, at: Position) {
        let before = (key.stored)(&self.config);
        match (key.read)(&mut self.config, node, key.range) {
            Ok(()) => {
                let earlier = self.locations.insert(key.name.to_owned(), (self.file.clone(), Some(at)));
                // A file can set one key twice under different names.
                if let Some((file, Some(first))) = earlier
                    && file == self.file
                    && before != (key.stored)(&self.config)
                {
                    self.warn(
                        Some(first),
                        key.name,
                        format!("has no effect because line {} sets it again", at.line),
                    );
                }
                if self.is_reading_other_dialect {
                    self.in_other_dialect.insert(key.name);
                } else {
                    self.in_other_dialect.remove(key.name);
                }
            }
            Err(complaint) => self.report_error(Some(complaint.at), key.name, complaint.message),
        }
    }

    fn list(&mut self, name: &str, entry: &Entry) {
        let items: &[Node] = match &entry.value.value {
            Content::List(items) => items,
            Content::Nothing => &[],
            Content::Scalar(_) | Content::Map(_) => {
                return self.report_error(
                    Some(entry.value.at),
                    name,
                    "expected a list: one `- name: …` each",
                );
            }
        };
        let items_max = items_max(name);
        if items.len() > items_max {
            return self.report_error(Some(entry.at), name, format!("more than {items_max} entries"));
        }
        // This list replaces the entries of earlier files.
        let entries = format!("{name}[");
        self.locations.retain(|location, _| !location.starts_with(&entries));
        self.locations.insert(name.to_owned(), (self.file.clone(), Some(entry.at)));
        match name {
            "peers" => self.config.peers = self.items(name, items, PEER_KEYS, &["name", "identity"]),
            "schedules" => {
                self.config.schedules = self.items(name, items, SCHEDULE_KEYS, &["name", "destination"])
            }
            _ => {
                self.config.exports = self.items(name, items, EXPORT_KEYS, &["name", "path"]);
                for (number, export) in self.config.exports.iter_mut().enumerate() {
                    if !self.locations.contains_key(&format!("exports[{number}].peers")) {
                        export.apply_default_peers();
                    }
                }
            }
        }
    }

    fn items<T: Default>(
        &mut self,
        list: &str,
        items: &[Node],
        keys: &[Key<T>],
        required: &[&str],
    ) -> Vec<T> {
        let mut values = Vec::with_capacity(items.len());
        for (number, item) in items.iter().enumerate() {
            let path = format!("{list}[{number}]");
            let Content::Map(entries) = &item.value else {
                self.report_error(Some(item.at), &path, "expected `name: …` and more keys");
                continue;
            };
            values.push(self.item(&path, entries, keys));
            self.locations.insert(path.clone(), (self.file.clone(), Some(item.at)));
            for name in required {
                if !has_value(entries, name) {
                    self.report_error(Some(item.at), &format!("{path}.{name}"), "is missing");
                }
            }
        }
        values
    }

    fn item<T: Default>(&mut self, path: &str, entries: &[Entry], keys: &[Key<T>]) -> T {
        let mut value = T::default();
        for entry in entries {
            let full = format!("{path}.{}", shorten(&entry.key));
            let Some(key) = keys.iter().find(|key| key.name == entry.key) else {
                let message = unknown_among(&entry.key, keys.iter().map(|key| key.name));
                self.report_error(Some(entry.at), &full, message);
                continue;
            };
            match (key.read)(&mut value, &entry.value, key.range) {
                Ok(()) => {
                    self.locations.insert(full, (self.file.clone(), Some(entry.value.at)));
                }
                Err(complaint) => self.report_error(Some(complaint.at), &full, complaint.message),
            }
        }
        value
    }

    pub(crate) fn overrides(&mut self, overrides: &Overrides, name: &str) {
        self.file = name.to_owned();
        let is_enabled = self.config.enabled;
        for (name, value) in overrides.iter() {
            if let Some((list, entry)) = entry_of(name) {
                self.entry(list, entry, value);
                continue;
            }
            match KEYS.iter().find(|key| key.name == name) {
                Some(key) => match key.read_text(&mut self.config, value) {
                    Ok(()) => {
                        self.locations.insert(name.to_owned(), (self.file.clone(), None));
                    }
                    Err(complaint) => self.report_error(None, name, complaint.message),
                },
                None => match ignored_keys::instead(name) {
                    Some(instead) => self.warn(None, name, format!("has no effect here: {instead}")),
                    None => self.report_error(None, &shorten(name), unknown("", name)),
                },
            }
        }
        if self.config.enabled && !is_enabled {
            self.config.enabled = false;
            self.warn(
                None,
                "enabled",
                "stays false: the file disables the node, so it can be enabled only there",
            );
        }
    }

    pub(crate) fn environment(&mut self, variables: impl IntoIterator<Item = (String, String)>) {
        self.file = "environment".into();
        let mut named: Vec<(String, String)> = variables.into_iter().collect();
        named.sort();
        let mut others = Vec::new();
        for (variable, text) in named {
            let name = match variable.as_str() {
                "DWCP_MODE" => "mode".to_owned(),
                "DWCP_ENV" => "environment".to_owned(),
                "FEATURE_FLAG_V3_ROLLOUT" => crate::Rollout::PERCENTAGE_KEY.to_owned(),
                "DWCP_LOG_LEVEL" => "monitoring.log_level".to_owned(),
                other => match other.strip_prefix("DWCP__") {
                    Some(rest) => rest.to_lowercase().replace("__", "."),
                    None => {
                        others.push(variable);
                        continue;
                    }
                },
            };
            let name = canonical(&name).unwrap_or(name);
            let result = match KEYS.iter().find(|key| key.name == name) {
                Some(key) => match key.read_text(&mut self.config, &text) {
                    // Compose and Helm pass a variable that is not set as an empty one.
                    Err(_) if text.trim().is_empty() => continue,
                    result => result,
                },
                None => Err(ParseError::new(START, unknown("", &name))),
            };
            match result {
                Ok(()) => {
                    self.locations.insert(name, (self.file.clone(), None));
                }
                Err(complaint) => self.report_error(None, &variable, complaint.message),
            }
        }
        for variable in others {
            if let Some(instead) = crate::variables::instead(&variable, &self.config) {
                self.warn(None, &variable, format!("has no effect here: {instead}"));
            }
        }
        // Later errors without a recorded location are about default values.
        self.file = "defaults".into();
    }

    /// Removes and returns the errors about single keys, so that they do not fail the load.
    ///
    /// # Errors
    /// The errors that concern a whole file.
    pub(crate) fn take_unknown(&mut self) -> Result<Vec<Diagnostic>, Diagnostics> {
        let (unknown, wrong): (Vec<_>, Vec<_>) =
            self.findings.drain(..).partition(|finding| !finding.key.is_empty());
        if wrong.is_empty() { Ok(unknown) } else { Err(Diagnostics(wrong)) }
    }

    /// Completes and validates everything that was read from `files`.
    pub(crate) fn loaded(mut self, files: Vec<PathBuf>) -> Result<Loaded, Diagnostics> {
        self.apply_implied();
        for (key, message) in check(&self.config) {
            let (file, at) = location(&self.locations, &key);
            let added = if at.is_none() { entries::by_name(&self.config, &key) } else { None };
            let key = added.unwrap_or(key);
            if self.findings.len() < FINDINGS_MAX {
                self.findings.push(Diagnostic {
                    file: file.unwrap_or_else(|| self.file.clone()),
                    at,
                    key,
                    message,
                });
            }
        }
        if !self.findings.is_empty() {
            return Err(Diagnostics(self.findings));
        }
        self.warn_of_ineffective();
        if self.is_for_this_host {
            self.warn_of_host();
        }
        let is_key =
            |name: &String| LISTS.contains(&name.as_str()) || KEYS.iter().any(|key| key.name == *name);
        let known = |name: String| {
            let is_entry = name.ends_with(']');
            if is_entry { entries::by_name(&self.config, &name) } else { Some(name).filter(is_key) }
        };
        let locations =
            self.locations.into_iter().filter_map(|(name, location)| Some((known(name)?, location)));
        let origins = locations.map(|(name, (file, at))| (name, Origin { file, at })).collect();
        let (config, warnings, is_canonical) = (self.config, self.warnings, self.is_canonical);
        Ok(Loaded { config, files, warnings, origins, is_canonical })
    }
}

/// The location of a key, or otherwise of the list entry that contains it.
fn location(locations: &Locations, key: &str) -> (Option<String>, Option<Position>) {
    let entry = key.split_once(']').map(|(head, _)| format!("{head}]"));
    let found = locations.get(key).or_else(|| locations.get(&entry?));
    found.map_or((None, None), |(file, at)| (Some(file.clone()), *at))
}

/// Removes the optional top-level `dwcp:` key.
fn unwrapped(entries: Vec<Entry>) -> Vec<Entry> {
    match <[Entry; 1]>::try_from(entries) {
        Ok([Entry { key, value: Node { value: Content::Map(inner), .. }, .. }]) if key == "dwcp" => inner,
        Ok([Entry { key, value: Node { value: Content::Nothing, .. }, .. }]) if key == "dwcp" => Vec::new(),
        Ok(only) => only.into(),
        Err(entries) => entries,
    }
}

fn resembles_top_level_key(name: &str) -> bool {
    let is_alias = canonical(name).is_some() || aliases::SECTIONS.iter().any(|(alias, _)| *alias == name);
    is_alias || ignored_keys::instead(name).is_some() || !similar_keys("", name).is_empty()
}

fn has_value(entries: &[Entry], key: &str) -> bool {
    entries.iter().any(|entry| entry.key == key && entry.value.value != Content::Nothing)
}

fn is_below(key: &str, section: &str) -> bool {
    key.strip_prefix(section).is_some_and(|rest| rest.starts_with('.'))
}

pub(crate) fn unknown_among<'a>(word: &str, names: impl Iterator<Item = &'a str> + Clone) -> String {
    match nearest(word, names.clone()) {
        Some(near) => format!("unknown key, did you mean `{near}`?"),
        None => format!("unknown key, expected one of {}", names.collect::<Vec<_>>().join(", ")),
    }
}

fn items_max(list: &str) -> usize {
    if list == "schedules" { 2000 } else { 256 }
}

const FINDINGS_MAX: usize = 200;
