//! Redaction for `dwcp report --redact`. A text stays only if its field is listed here as one that DWCP fills from a
//! fixed set of words, so the text of a new field is removed until someone lists it. Numbers and the names of fields
//! and metrics stay.
use std::collections::HashMap;

use dwcp_config::{KEYS, MASK, Privacy};
use serde_json::{Map, Value};

use super::{NO_ANSWER, to_text};
use crate::exit::CliError;

/// Replaces each text with a placeholder such as `<12>`. Equal texts get the same one in all parts, so a reader can
/// follow a peer through the report.
#[derive(Default)]
pub(super) struct Redaction {
    numbers: HashMap<String, usize>,
}

impl Redaction {
    /// Redacts one part: JSON, an error message, or metrics.
    pub(super) fn apply(&mut self, part: &str) -> Result<String, CliError> {
        if let Ok(mut document) = serde_json::from_str(part) {
            self.value("", "", &mut document);
            return to_text(&document);
        }
        if let Some(error) = part.strip_prefix(NO_ANSWER) {
            return Ok(format!("{NO_ANSWER}{}\n", self.placeholder(error)));
        }
        Ok(part.lines().map(|line| self.metric(line) + "\n").collect())
    }

    /// Redacts the value of `field` in the object `parent`. The items of a list count as values of the list's field.
    fn value(&mut self, parent: &str, field: &str, value: &mut Value) {
        match value {
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
            Value::String(_) if is_fixed(parent, field) => {}
            Value::String(id) if (parent, field) == ("checks", "id") => *id = self.check_id(id),
            Value::String(text) => *text = self.placeholder(text),
            Value::Array(items) => items.iter_mut().for_each(|item| self.value(parent, field, item)),
            Value::Object(members) => match (parent, field) {
                ("", "config") => members.iter_mut().for_each(|(key, value)| self.setting(key, value)),
                ("", "origins") => self.origins(members),
                _ => members.iter_mut().for_each(|(name, member)| self.value(field, name, member)),
            },
        }
    }

    fn setting(&mut self, key: &str, value: &mut Value) {
        match value {
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
            Value::String(text) if Privacy::of(key) == Privacy::Public || text == MASK => {}
            Value::String(text) => *text = self.placeholder(text),
            Value::Array(items) => items.iter_mut().for_each(|item| self.setting(key, item)),
            Value::Object(entry) => {
                entry.iter_mut().for_each(|(name, value)| self.setting(&format!("{key}.{name}"), value));
            }
        }
    }

    /// The origins have a key for each peer and export, and the paths of files as values.
    fn origins(&mut self, origins: &mut Map<String, Value>) {
        for (key, mut origin) in std::mem::take(origins) {
            self.value("origins", "", &mut origin);
            let key = match key.split_once('.') {
                Some((list @ ("peers" | "exports" | "schedules"), name)) => {
                    format!("{list}.{}", self.placeholder(name))
                }
                Some(_) | None => key,
            };
            origins.insert(key, origin);
        }
    }

    /// The ID of a check of `dwcp doctor` can end with a name, as in `peer.paris`.
    fn check_id(&mut self, id: &str) -> String {
        match id.split_once('.') {
            Some((subject, name)) if !FIXED_CHECKS.contains(&subject) => {
                format!("{subject}.{}", self.placeholder(name))
            }
            Some(_) | None => id.to_owned(),
        }
    }

    /// Redacts the labels of a line in Prometheus's text format.
    fn metric(&mut self, line: &str) -> String {
        if line.starts_with('#') {
            return line.to_owned();
        }
        let mut clean = String::with_capacity(line.len());
        let mut rest = line;
        while let Some((before, quoted)) = rest.split_once("=\"") {
            let label = before.rsplit(['{', ',']).next().unwrap_or_default();
            let (value, after) = split_at_closing_quote(quoted);
            let value =
                if FIXED_LABELS.contains(&label) { value.to_owned() } else { self.placeholder(value) };
            clean.extend([before, "=\"", &value, "\""]);
            rest = after;
        }
        clean + rest
    }

    /// The placeholder also has the keys of the configuration that the text mentions, so that it names a faulty one.
    fn placeholder(&mut self, text: &str) -> String {
        if text.is_empty() {
            return String::new();
        }
        let next = self.numbers.len() + 1;
        let number = *self.numbers.entry(text.to_owned()).or_insert(next);
        // A key without a section, such as `mode`, is an ordinary word.
        let names = KEYS.iter().map(|key| key.name).filter(|name| name.contains('.'));
        let mentioned: Vec<&str> = names.filter(|name| text.contains(name)).collect();
        if mentioned.is_empty() {
            return format!("<{number}>");
        }
        format!("<{number}, about {}>", mentioned.join(", "))
    }
}

/// Returns the value of a label, in which a backslash escapes a quote, and the text after it.
fn split_at_closing_quote(text: &str) -> (&str, &str) {
    let mut is_escaped = false;
    for (index, character) in text.char_indices() {
        if character == '"' && !is_escaped {
            return (&text[..index], &text[index + 1..]);
        }
        is_escaped = character == '\\' && !is_escaped;
    }
    (text, "")
}

/// Whether the field's text is a word of DWCP's own, a version or a time.
fn is_fixed(parent: &str, field: &str) -> bool {
    match parent {
        // Any code can log any field, so a field's name says nothing about its text.
        "fields" => false,
        _ => FIXED_FIELDS.contains(&field) || FIXED_MEMBERS.contains(&(parent, field)),
    }
}

const FIXED_FIELDS: &[&str] = &[
    "at",
    "basis",
    "build_version",
    "change",
    "changed_at",
    "circuit_breaker",
    "class",
    "component",
    "compression",
    "congestion",
    "created_at",
    "dialect",
    "direction",
    "earliest_at",
    "environment",
    "failed_at",
    "fault",
    "finished_at",
    "kind",
    "last_error_at",
    "level",
    "limit",
    "loaded_at",
    "location",
    "measured_at",
    "mode",
    "pacing",
    "phase",
    "priority",
    "restart_required",
    "route",
    "schema",
    "sender_limit",
    "side",
    "started_at",
    "state",
    "status",
    "timestamp",
    "transport",
    "unhealthy_components",
    "verdict",
];
/// Fields whose names also occur with free text elsewhere, and the objects in which they are fixed.
const FIXED_MEMBERS: &[(&str, &str)] = &[
    ("components", "function"),
    ("components", "id"),
    ("components", "name"),
    ("features", "name"),
    ("forecast", "source"),
    ("options", "bandwidth_limit"),
    ("parts", "name"),
    ("recent_errors", "type"),
    ("transfers", "id"),
];
const FIXED_CHECKS: &[&str] = &["blocked", "cluster", "feature", "https", "port", "role"];
const FIXED_LABELS: &[&str] = &[
    "algorithm",
    "backend",
    "bound",
    "cause",
    "cert",
    "class",
    "code",
    "component",
    "core",
    "dialect",
    "direction",
    "finality",
    "kind",
    "le",
    "method",
    "mode",
    "outcome",
    "port",
    "program",
    "quantile",
    "reason",
    "result",
    "revision",
    "route",
    "rustc",
    "source",
    "state",
    "type",
    "verdict",
    "version",
    "worker",
];

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn redacted(redaction: &mut Redaction, document: &Value) -> Value {
        serde_json::from_str(&redaction.apply(&document.to_string()).unwrap()).unwrap()
    }

    #[test]
    fn only_listed_fields_keep_their_text() {
        let document = json!({
            "checks": [{"id": "peer.acme", "verdict": "fail"}, {"id": "port.api"}],
            "lines": [{"fields": {"bytes": 5, "state": "acme"}, "level": "warn", "location": "control/src/a.rs:7"}],
            "message": "/etc/acme.yaml:3:9 rollout.webhook: expected a URL",
            "of_a_later_version": {"names": ["acme", ""]},
        });
        let expected = json!({
            "checks": [{"id": "peer.<1>", "verdict": "fail"}, {"id": "port.api"}],
            "lines": [{"fields": {"bytes": 5, "state": "<1>"}, "level": "warn", "location": "control/src/a.rs:7"}],
            "message": "<2, about rollout.webhook>",
            "of_a_later_version": {"names": ["<1>", ""]},
        });
        assert_eq!(redacted(&mut Redaction::default(), &document), expected);
    }

    #[test]
    fn a_name_has_the_same_placeholder_in_all_parts() {
        let mut redaction = Redaction::default();
        assert_eq!(redacted(&mut redaction, &json!({"peer": "paris"})), json!({"peer": "<1>"}));
        let metrics =
            "# HELP up Is \"up\".\nup{a=\"x\\\",state=\\\"y\\\\\",peer=\"paris\",state=\"idle\"} 1\nall 2\n";
        let expected = "# HELP up Is \"up\".\nup{a=\"<2>\",peer=\"<1>\",state=\"idle\"} 1\nall 2\n";
        assert_eq!(redaction.apply(metrics).unwrap(), expected);
        assert_eq!(redaction.apply("no answer: paris is gone\n").unwrap(), "no answer: <3>\n");
    }

    #[test]
    fn only_public_settings_stay() {
        let private = KEYS.iter().filter(|key| key.privacy != Privacy::Public);
        let mut config: Value = private.map(|key| (key.name, "acme")).collect();
        config["mode"] = "datacenter".into();
        config["key.of_a_later_version"] = "acme".into();
        config["peers"] = json!([{"addresses": ["acme:9000"], "bandwidth_limit": "7Mbps"}]);
        config["exports"] = json!([{"members": "site=acme", "access": "write"}]);
        config["transport.uplinks"] = json!([{"name": "acme", "bandwidth_limit": "9Mbps"}]);
        let document =
            json!({"config": config, "origins": {"peers.acme": "/etc/acme.yaml:3", "mode": "/acme"}});
        let text = redacted(&mut Redaction::default(), &document).to_string();
        assert!(!text.contains("acme"), "{text}");
        for public in ["datacenter", "7Mbps", "9Mbps", "write"] {
            assert!(text.contains(public), "{public} is not in {text}");
        }
    }
}
