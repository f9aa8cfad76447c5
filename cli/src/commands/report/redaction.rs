//! Redaction for `dwcp report --redact`: removes site-specific names, collected from the report's own JSON, and
//! addresses of other hosts. Only values are changed; field and metric names are the same at every site.
use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};

use dwcp_config::Privacy;
use dwcp_sys::identity::STATE_DIRECTORY;
use serde_json::Value;

use super::to_text;
use crate::exit::CliError;

/// Replaces each name with the same placeholder everywhere, so that the parts stay consistent.
pub(super) struct Redaction {
    /// Names and placeholders, longest name first, because a path contains its ancestors.
    words: Vec<(String, String)>,
}

impl Redaction {
    /// Collects the names from the parts of a report.
    pub(super) fn new(parts: &BTreeMap<&'static str, String>) -> Self {
        let mut names = Names::default();
        let document = |name: &str| -> Value {
            parts.get(name).and_then(|text| serde_json::from_str(text).ok()).unwrap_or_default()
        };
        let status = document("status.json");
        names.add("node", status["node_id"].as_str());
        names.add("node", status["member_name"].as_str());
        names.add("identity", status["fingerprint"].as_str());
        for peer in items(&document("peers.json")["peers"]) {
            names.add("peer", peer["name"].as_str());
            names.add("address", peer["address"].as_str());
            names.add("host", peer["address"].as_str().and_then(host));
            names.add("identity", peer["fingerprint"].as_str());
        }
        // These messages can name files, releases and data sets that no other part lists. The checks repeat them.
        for work in items(&status["blocked"]).chain(items(&status["failed"])) {
            let message = work["message"].as_str();
            names.add("message", message);
            names.add("message", message.map(crate::output::plain).as_deref());
        }
        names.configuration(&document("config.json"));
        items(&document("transfers.json")["transfers"]).for_each(|job| names.transfer(job));
        names.add("path", status["state_directory"].as_str().filter(|place| *place != STATE_DIRECTORY));
        items(&document("events.json")["events"]).for_each(|record| names.log_record(record));
        items(&document("logs.json")["lines"]).for_each(|record| names.log_record(record));
        let mut words = names.0;
        words.sort_by_key(|(name, _)| std::cmp::Reverse(name.len()));
        Self { words }
    }

    /// Redacts one part: JSON, metrics, or an error message.
    pub(super) fn apply(&self, part: &str) -> Result<String, CliError> {
        if let Ok(mut document) = serde_json::from_str(part) {
            self.values(&mut document);
            return to_text(&document);
        }
        if part.starts_with("no answer: ") {
            return Ok(self.text(part));
        }
        Ok(part.split_inclusive('\n').map(|line| self.labels(line)).collect())
    }

    fn values(&self, value: &mut Value) {
        match value {
            Value::String(text) => *text = self.text(text),
            Value::Array(items) => items.iter_mut().for_each(|item| self.values(item)),
            Value::Object(members) => {
                // An audit record names its caller, and quotes requests that were refused or cut short.
                if members.get("component").is_some_and(|component| component == "audit") {
                    let fields =
                        members.get_mut("fields").and_then(Value::as_object_mut).into_iter().flatten();
                    for (name, field) in
                        fields.filter(|(name, _)| !PUBLIC_AUDIT_FIELDS.contains(&name.as_str()))
                    {
                        *field = Value::from(format!("<{name}>"));
                    }
                }
                for (name, mut member) in std::mem::take(members) {
                    match name.as_str() {
                        // A path that is not UTF-8.
                        "base64" => member = Value::from("<path>"),
                        // A hook may print anything.
                        "output" if member.is_string() => member = Value::from("<output>"),
                        _ => self.values(&mut member),
                    }
                    // The origins of the configuration have a key for each peer and export.
                    let name = match name.split_once('.') {
                        Some((list @ ("peers" | "exports"), entry)) => format!("{list}.{}", self.text(entry)),
                        _ => name,
                    };
                    members.insert(name, member);
                }
            }
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }

    /// Redacts the quoted label values in a line of metrics.
    fn labels(&self, line: &str) -> String {
        let mut clean = String::with_capacity(line.len());
        let mut rest = line;
        while let Some(quote) = rest.find('"') {
            let (before, value) = rest.split_at(quote + 1);
            let mut is_escaped = false;
            let end = value.find(|c: char| {
                let is_end = c == '"' && !is_escaped;
                is_escaped = c == '\\' && !is_escaped;
                is_end
            });
            let Some(end) = end else { break };
            clean.push_str(before);
            clean.push_str(&self.text(&value[..end]));
            clean.push('"');
            rest = &value[end + 1..];
        }
        clean.push_str(rest);
        clean
    }

    fn text(&self, text: &str) -> String {
        let mut clean = String::with_capacity(text.len());
        let (mut rest, mut is_in_word) = (text, false);
        while let Some(next) = rest.chars().next() {
            let found =
                url(rest).or_else(|| self.name(rest, is_in_word)).or_else(|| address(rest, is_in_word));
            let (length, word) = found.unwrap_or((next.len_utf8(), &rest[..next.len_utf8()]));
            clean.push_str(word);
            is_in_word = rest[..length].ends_with(is_of_word);
            rest = &rest[length..];
        }
        clean
    }

    /// If `rest` starts with a name as a whole word, returns its length and placeholder.
    fn name(&self, rest: &str, is_in_word: bool) -> Option<(usize, &str)> {
        let is_whole = |name: &str| {
            let goes_on = name.ends_with(is_of_word) && rest[name.len()..].starts_with(is_of_word);
            !(goes_on || is_in_word && name.starts_with(is_of_word))
        };
        let found = self.words.iter().find(|(name, _)| rest.starts_with(name.as_str()) && is_whole(name));
        found.map(|(name, word)| (name.len(), word.as_str()))
    }
}

fn is_of_word(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// If `rest` starts with an HTTP URL, returns its length and placeholder. Any part of a URL may be a credential.
fn url(rest: &str) -> Option<(usize, &'static str)> {
    let is_url = rest.starts_with("http://") || rest.starts_with("https://");
    is_url.then(|| (rest.find(char::is_whitespace).unwrap_or(rest.len()), "<url>"))
}

/// If `rest` starts with the address of another host, returns its length and placeholder.
fn address(rest: &str, is_in_word: bool) -> Option<(usize, &'static str)> {
    if is_in_word {
        return None;
    }
    let end = rest.find(|c: char| !(c.is_ascii_hexdigit() || ":.".contains(c))).unwrap_or(rest.len());
    let run = &rest[..end];
    // A port or a full stop may follow the address.
    let readings = [run, run.trim_end_matches([':', '.']), run.split(':').next()?.trim_end_matches('.')];
    let (ip, length) = readings.iter().find_map(|text| Some((text.parse::<IpAddr>().ok()?, text.len())))?;
    let is_other = !ip.is_loopback() && !ip.is_unspecified();
    // Rust paths such as `add::begin` look like IPv6 addresses.
    let is_whole = ip.is_ipv4() || !rest[length..].starts_with(is_of_word);
    (is_other && is_whole).then_some((length, "<address>"))
}

/// Names and their placeholders.
#[derive(Default)]
struct Names(Vec<(String, String)>);

impl Names {
    fn add(&mut self, kind: &str, name: Option<&str>) {
        let Some(name) = name.filter(|name| name.len() > 1) else { return };
        if !self.0.iter().any(|(known, _)| known == name) {
            self.0.push((name.to_owned(), format!("<{kind} {}>", self.0.len() + 1)));
        }
    }

    /// Adds a transfer's peer and paths, including paths that occur only in error messages.
    fn transfer(&mut self, job: &Value) {
        self.add("peer", job["peer"].as_str());
        self.add("path", job["destination"].as_str());
        items(&job["sources"]).for_each(|source| self.add("path", source.as_str()));
        items(&job["changes"]["names"]).for_each(|name| self.add("path", name["path"].as_str()));
        let causes = items(&job["failure_causes"]).chain(items(&job["note_causes"])).chain([&job["cause"]]);
        causes.for_each(|cause| self.add("path", cause["path"].as_str()));
        // A message can name further paths.
        job["error"].as_str().into_iter().flat_map(subjects).for_each(|path| self.add("path", Some(path)));
        for failure in items(&job["failures"]) {
            self.add("path", failure["path"].as_str());
            let error = failure["error"].as_str().unwrap_or_default();
            if failure["path"].is_null() {
                self.add("path", error.split_once(": ").map(|(path, _)| path));
            }
            subjects(error).for_each(|path| self.add("path", Some(path)));
        }
    }

    /// Adds every setting that differs from its default and is not public.
    fn configuration(&mut self, document: &Value) {
        self.add("path", document["source"].as_str());
        let config = &document["config"];
        items(&config["exports"]).for_each(|export| self.add("export", export["name"].as_str()));
        let defaults = dwcp_config::effective(&dwcp_config::Config::default());
        for (key, value) in config.as_object().into_iter().flatten() {
            if defaults[key] != *value {
                self.setting(key, value);
            }
        }
    }

    /// Adds the settings and the peer of a log record, which the configuration may no longer have.
    fn log_record(&mut self, record: &Value) {
        let fields = &record["fields"];
        self.add("peer", fields["peer"].as_str());
        if let Some(key) = fields["key"].as_str() {
            self.setting(key, &fields["from"]);
            self.setting(key, &fields["to"]);
        }
    }

    fn setting(&mut self, key: &str, value: &Value) {
        match value {
            Value::Array(items) => items.iter().for_each(|item| self.setting(key, item)),
            Value::Object(entry) => {
                entry.iter().for_each(|(name, value)| self.setting(&format!("{key}.{name}"), value))
            }
            Value::String(text) => match Privacy::of(key) {
                Privacy::Public => {}
                Privacy::Identifying if text.starts_with('/') => self.add("path", Some(text)),
                Privacy::Identifying => text.split(',').for_each(|item| self.with_hosts("name", item.trim())),
                Privacy::Secret => self.with_hosts("credential", text),
            },
            Value::Null | Value::Bool(_) | Value::Number(_) => {}
        }
    }

    /// Adds a value and the hosts in it, because a message may name only the host.
    fn with_hosts(&mut self, kind: &str, text: &str) {
        // IP addresses are matched separately, which keeps their ports and the local ones.
        if ["all", "none"].contains(&text) || text.parse::<SocketAddr>().is_ok() {
            return;
        }
        self.add(kind, Some(text));
        text.split([' ', ',', '=', '@', '/']).for_each(|field| self.add("host", host(field)));
        plain_hosts(text).into_iter().for_each(|name| self.add("host", Some(name)));
    }
}

/// The elements of an array, or nothing for any other value.
fn items(value: &Value) -> impl Iterator<Item = &Value> {
    value.as_array().into_iter().flatten()
}

/// The host name in `HOST`, `HOST:PORT` or `PEER:HOST:PORT`. IP addresses are matched separately.
fn host(text: &str) -> Option<&str> {
    let is_port = |port: &str| port.starts_with(|c: char| c.is_ascii_digit() || c == '*');
    let host = match text.rsplit_once(':') {
        Some((before, port)) if is_port(port) => before.rsplit(':').next()?,
        Some(_) => return None,
        None => Some(text).filter(|text| text.contains('.'))?,
    };
    is_name(host).then_some(host)
}

/// Hosts that are recognized by position, even without a dot or port: in a URL, or after `host=`, `CN=` or `DNS=`.
fn plain_hosts(text: &str) -> Vec<&str> {
    let lists: Vec<&str> = match text.split_once("://") {
        Some((_, rest)) => {
            let authority = rest.split(['/', '?']).next().unwrap_or_default();
            authority.rsplit('@').take(1).collect()
        }
        None => {
            let pairs = text.split(' ').filter_map(|pair| pair.split_once('='));
            pairs
                .filter(|(key, _)| PLAIN.iter().any(|it| key.ends_with(*it)))
                .map(|(_, value)| value)
                .collect()
        }
    };
    let hosts = lists.into_iter().flat_map(|list| list.split(','));
    hosts.filter_map(|host| host.split(':').next()).filter(|host| is_name(host)).collect()
}

fn is_name(host: &str) -> bool {
    host.contains(|c: char| c.is_ascii_alphabetic()) && !host.contains(['[', ']']) && host != "localhost"
}

/// The paths in an error message, such as `a` in `given up: a: cannot read it`. The other segments describe the error.
fn subjects(text: &str) -> impl Iterator<Item = &str> {
    let parts = text.split(": ").zip(text.split(": ").skip(1));
    parts.filter(|(part, next)| part.contains('/') || next.starts_with("cannot ")).map(|(part, _)| part)
}

const PUBLIC_AUDIT_FIELDS: [&str; 3] = ["role", "method", "status"];

/// Keys that are followed by `=` and a host.
const PLAIN: [&str; 3] = ["host", "CN", "DNS"];

#[cfg(test)]
mod tests {
    use super::*;

    fn redacted<const N: usize>(parts: [(&'static str, &str); N]) -> BTreeMap<&'static str, String> {
        let parts = BTreeMap::from(parts.map(|(name, text)| (name, text.to_owned())));
        let redaction = Redaction::new(&parts);
        parts.iter().map(|(name, text)| (*name, redaction.apply(text).unwrap())).collect()
    }

    #[test]
    fn only_site_specific_values_are_redacted() {
        let parts = redacted([
            (
                "status.json",
                r#"{"node_id": "berlin-7", "fingerprint": "sha256:aabb", "state_directory": "/mnt/alice/dwcp",
                "blocked": [{"message": "order 3: secret.txt is busy"}], "failed": [{"message": "the copy of secret-2"}]}"#,
            ),
            (
                "peers.json",
                r#"{"peers": [{"name": "paris", "address": "gate.example.net:9000", "fingerprint": "sha256:ccdd"}]}"#,
            ),
            (
                "config.json",
                r#"{"source": "/home/alice/node.yaml", "config": {"consensus.address": "[2001:db8:77::5]:6000",
                "tunnels.allow": ["paris:intranet.corp.example:22", "*:vault:*"], "api.socket": "/opt/secret/c.sock",
                "state.postgres_url": "postgres://dwcp@store.corp.example:5432/state",
                "exports": [{"name": "data", "path": "/srv/hidden", "hook": "/opt/secret/hook"}]},
                "origins": {"peers.paris": "file"}, "output": "secret"}"#,
            ),
            (
                "events.json",
                r#"{"data": ["paris at 10.1.2.3:9000 and fe80::1 left berlin-7", "127.0.0.1 and ::1 stay, 14:25:52, dataplane 0.1.0",
                "gate.example.net: /srv/hidden/x, vault, data"]}"#,
            ),
            ("metrics.txt", "# HELP data Of data.\ndata_bytes{data=\"data\",peer=\"paris\"} 1\n"),
        ]);
        let all: String = parts.values().cloned().collect();
        let secrets = [
            "berlin", "paris", "example", "aabb", "ccdd", "10.1.2.3", "2001", "fe80", "alice", "secret",
            "hidden", "vault", "corp",
        ];
        for secret in secrets {
            assert!(!all.contains(secret), "{secret} is in {all}");
        }
        let events: Value = serde_json::from_str(&parts["events.json"]).unwrap();
        assert_eq!(events["data"][1], "127.0.0.1 and ::1 stay, 14:25:52, dataplane 0.1.0");
        assert_eq!(events["data"][0], "<peer 3> at <address>:9000 and <address> left <node 1>");
        let metrics = "# HELP data Of data.\ndata_bytes{data=\"<export 10>\",peer=\"<peer 3>\"} 1\n";
        assert_eq!(parts["metrics.txt"], metrics);
        assert!(!all.contains("dwcp@"), "{all}");
    }

    #[test]
    fn only_public_settings_stay_in_the_configuration_and_the_log() {
        let private = dwcp_config::KEYS.iter().filter(|key| key.privacy != Privacy::Public);
        let mut config: Value =
            private.enumerate().map(|(index, key)| (key.name, format!("acme{index}"))).collect();
        config["mode"] = "datacenter".into();
        config["key.of_a_later_version"] = "acme_later".into();
        config["rollout.webhook"] = "https://chat.acme.example/acme_token".into();
        config["peers"] = serde_json::json!([{"addresses": ["acme_lte:9000"], "bandwidth_limit": "7Mbps"}]);
        config["exports"] = serde_json::json!([{"members": "acme_shop,site=acme_east", "access": "write"}]);
        config["transport.uplinks"] = serde_json::json!([{"name": "acme_dsl", "bandwidth_limit": "9Mbps"}]);
        let log = r#"{"lines": [
            {"component": "audit", "fields": {"key": "fleet.data_address", "from": "old.acme.example:1", "to": ""}},
            {"component": "audit", "fields": {"who": "key acme_ci", "detail": "node.name: acme_cu", "method": "PATCH"}},
            {"message": "old.acme.example, acme_lte and chat.acme.example redirect to https://x.example/acme_other"}]}"#;
        let parts = redacted([
            ("config.json", &serde_json::json!({"config": config}).to_string()),
            ("logs.json", log),
        ]);
        let all: String = parts.values().cloned().collect();
        assert!(!all.contains("acme"), "{all}");
        for public in ["datacenter", "7Mbps", "9Mbps", "write", "PATCH", "redirect to"] {
            assert!(all.contains(public), "{public} is not in {all}");
        }
    }

    #[test]
    fn transfer_paths_and_bare_host_names_are_redacted() {
        let parts = redacted([
            (
                "transfers.json",
                r#"{"transfers": [{"peer": "oslo", "state": "failed", "sources": [{"base64": "L3Nydi//"}],
                "destination": "in", "error": "given up after 3 attempts; the last one: plans/x: cannot read it",
                "changes": {"names": [{"change": "deleted", "path": "salaries.ods"}]},
                "failures": [{"path": null, "error": "merger.txt: cannot write it"}, {"path": "tender", "error": "why: it"}]},
                {"peer": "oslo", "error": "sending failed: it is gone"}]}"#,
            ),
            (
                "config.json",
                r#"{"config": {"state.postgres_url": "postgres://dwcp@store,spare:5432/state",
                "security.authentication.allowed_subjects": ["DNS=vault", "operate:CN=desk"]}}"#,
            ),
            (
                "logs.json",
                r#"["oslo: merger.txt", "plans/x from vault", "store and spare", "desk: failed, dwcp"]"#,
            ),
        ]);
        let all: String = parts.values().cloned().collect();
        let secrets =
            ["oslo", "L3Nydi", "plans", "salaries", "merger", "tender", "store", "spare", "vault", "desk"];
        for secret in secrets {
            assert!(!all.contains(secret), "{secret} is in {all}");
        }
        for rest in ["given up after 3 attempts", "why: it", "sending failed: it is gone", ": failed, dwcp"] {
            assert!(all.contains(rest), "{rest} is not in {all}");
        }
    }
}
