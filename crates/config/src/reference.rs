//! The key table as a page for operators and as JSON for the API. Called by the test that keeps
//! docs/configuration.md true, and by control.
use std::fmt::Write;

use crate::keys::{EXPORT_KEYS, KEYS, Key, PEER_KEYS, Range};
use crate::model::{Config, Export, Peer};
use crate::yaml::{Content, Node, START};

/// docs/configuration.md, whole.
#[must_use]
pub fn reference() -> String {
    let mut page = String::from(HEAD);
    table(&mut page, KEYS, &Config::default());
    page.push_str(PEERS);
    table(&mut page, PEER_KEYS, &Peer::default());
    page.push_str(EXPORTS);
    table(&mut page, EXPORT_KEYS, &Export::default());
    page.push_str(WITHOUT_EFFECT);
    for (name, instead) in crate::without_effect::TABLE {
        writeln!(page, "| `{name}` | {instead} |").expect("writing to a String cannot fail");
    }
    page
}

/// The values in use, one member for each key of the file.
#[must_use]
pub fn effective(config: &Config) -> serde_json::Value {
    let mut members: serde_json::Map<String, serde_json::Value> =
        KEYS.iter().map(|key| (key.name.to_owned(), (key.json)(config))).collect();
    members.insert("peers".into(), config.peers.iter().map(|peer| record(PEER_KEYS, peer)).collect());
    members
        .insert("exports".into(), config.exports.iter().map(|export| record(EXPORT_KEYS, export)).collect());
    serde_json::Value::Object(members)
}

/// The canonical text of a value of [`effective`]: `64MiB`, where that has bytes for programs.
#[must_use]
pub fn text_of(name: &str, value: &serde_json::Value) -> String {
    let text = match value {
        serde_json::Value::String(text) => return text.clone(),
        other => other.to_string(),
    };
    let key = KEYS.iter().find(|key| key.name == name && value.is_number());
    let node = Node { at: START, value: Content::Scalar(text.clone()) };
    let mut config = Config::default();
    match key {
        Some(key) if (key.read)(&mut config, &node, Range::Any).is_ok() => key.text(&config),
        _ => text,
    }
}

/// Keys of the file that have different values in the two.
pub fn changed<'a>(a: &'a Config, b: &'a Config) -> impl Iterator<Item = &'static Key<Config>> + 'a {
    KEYS.iter().filter(move |key| (key.show)(a) != (key.show)(b))
}

/// One key for people: what it does, its type, its default, what a change needs. `None` where there is no such key.
#[must_use]
pub fn explain(name: &str) -> Option<Explained> {
    let name = crate::aliases::canonical(name).unwrap_or_else(|| name.to_owned());
    let key = KEYS.iter().find(|key| key.name == name)?;
    let defaults = Config::default();
    let (kind, default) = ((key.kind)(&defaults).replace("\\|", "|"), (key.show)(&defaults));
    let default = if default.is_empty() { "empty".to_owned() } else { default };
    let change = match key.applies.as_str() {
        "no" => "at once".to_owned(),
        half => format!("with the next start of {half}"),
    };
    Some(Explained { key: name, meaning: key.meaning, kind, default, changes: change })
}

/// What there is to say of a key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explained {
    /// Its name in the canonical schema.
    pub key: String,
    /// What it does.
    pub meaning: &'static str,
    /// What it takes.
    pub kind: String,
    /// What counts without it; `empty` where that is nothing.
    pub default: String,
    /// When a change of it counts.
    pub changes: String,
}

impl std::fmt::Display for Explained {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { key, meaning, kind, default, changes } = self;
        writeln!(f, "{key}\n  {meaning}\n  type:    {kind}\n  default: {default}\n  changes: {changes}")
    }
}

fn record<T>(keys: &[Key<T>], value: &T) -> serde_json::Value {
    keys.iter().map(|key| (key.name.to_owned(), (key.json)(value))).collect::<serde_json::Map<_, _>>().into()
}

fn table<T>(page: &mut String, keys: &[Key<T>], defaults: &T) {
    page.push_str("| key | type | default | meaning | restart |\n|---|---|---|---|---|\n");
    for key in keys {
        let default = match (key.show)(defaults) {
            text if text.is_empty() || text.ends_with(&"0".repeat(64)) => "–".to_owned(),
            text => format!("`{text}`"),
        };
        let (kind, restart) = ((key.kind)(defaults), key.applies.as_str());
        writeln!(page, "| `{}` | {kind} | {default} | {} | {restart} |", key.name, key.meaning)
            .expect("writing to a String cannot fail");
    }
}

const HEAD: &str = "\
# Configuration

<!-- Generated from crates/config/src/keys.rs: `DWCP_BLESS=1 cargo test -p dwcp-config reference` writes it anew. -->

One YAML file. Found by `--config FILE`, else `$DWCP_CONFIG`, else the first that exists of `/etc/dwcp/v3/config.yaml`,
`/etc/dwcp/config.yaml`, `/etc/dwcp/dwcp.yaml`; without any, the defaults below count. Everything may stand below one
`dwcp:` key. `resources.yaml` and `security.yaml` beside `v3/config.yaml` are laid over it.

An overlay counts only where it is named: `--config dwcp.production.yaml` (or `dwcp.staging.yaml`,
`dwcp.development.yaml`) reads the `dwcp.yaml` beside it first. `DWCP_ENV` sets `environment` and chooses no file.

Later layers win; lists are replaced whole. Above the files counts what `dwcp config set` set at the node, above that
what the members of its cluster agreed on (`dwcp config set --cluster`), and above all the environment: `DWCP_MODE`,
`DWCP_ENV`, `DWCP_LOG_LEVEL`, and any key as `DWCP__SECTION__KEY`. `dwcp peers add` and `dwcp exports add` add entries to
the files' `peers` and `exports`; where a file has one of the same name, the file counts.

Unknown keys are errors, and every mistake is named as `file:line:column key: message`. Check a file with
`dwcp config validate FILE` or `dwcp-control --config FILE --validate`. YAML tags other than those of the core schema
(`!!str`, `!!int` and so on) are errors, and `${VARIABLE}` is not expanded.

Both commands, `dwcp doctor` and control's log also warn about settings without effect: a key that another key disables,
a configuration file at a usual location that is not read, a misspelled or unsupported environment variable. They also
warn if no client could authenticate over HTTPS. Warnings do not change the exit code; `--json` lists them as `warnings`.

Sizes are bytes, `16MiB` (2^20) or `16MB` (10^6). Rates are **bits** per second, `10Gbps` or `125MB/s`. Durations are
`150ms`, `30s`, `5m`, `1h30m`, `30d`. A range stands behind the type. *restart* says which process must be started again;
`no` = `SIGHUP` is enough.

";
const PEERS: &str = "
## peers

A list: nodes that may connect and be connected to, at most 256. `dwcp peers add` adds to it.

```yaml
peers:
  - name: berlin
    address: berlin.example.net:9000
    identity: sha256:…
```

";
const EXPORTS: &str = "
## exports

A list: directories that peers may use, at most 256. Nothing else on the node can be reached. A transfer that a change
does not allow any more ends with it. `dwcp exports add` adds to it, at the node itself.

```yaml
exports:
  - name: backups
    path: /srv/backups
    access: read-write
    peers: [berlin]
```

";
const WITHOUT_EFFECT: &str = "
## Keys without effect

Files of former versions and other dialects may have these keys. Nothing reads them, and `dwcp config validate` says so.

| key | what happens instead |
|---|---|
";
