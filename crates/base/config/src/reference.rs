//! Renders the table of configuration keys as the reference page and as JSON for the API. Called by control and by the
//! test that checks docs/configuration.md.
use std::fmt::Write;

use crate::keys::{EXPORT_KEYS, KEYS, Key, PEER_KEYS, Range, SCHEDULE_KEYS, UPLINK_KEYS};
use crate::model::{Config, Export, Peer, Uplink};
use crate::yaml::{Content, Node, START};

/// The text of docs/configuration.md.
#[must_use]
pub fn reference() -> String {
    let mut page = String::from(HEAD);
    table(&mut page, KEYS, &Config::default());
    page.push_str(SHAREABLE);
    for keys in crate::key_names::SHAREABLE_KEYS.chunk_by(|a, b| a.split('.').next() == b.split('.').next()) {
        writeln!(page, "- `{}`", keys.join("`, `")).expect("writing to a String cannot fail");
    }
    page.push_str(UPLINKS);
    table(&mut page, UPLINK_KEYS, &Uplink::default());
    page.push_str(PEERS);
    table(&mut page, PEER_KEYS, &Peer::default());
    page.push_str(EXPORTS);
    table(&mut page, EXPORT_KEYS, &Export::default());
    page.push_str(SCHEDULES);
    table(&mut page, SCHEDULE_KEYS, &crate::ScheduledJob::default());
    page.push_str(WITHOUT_EFFECT);
    for (name, instead) in crate::ignored_keys::TABLE {
        writeln!(page, "| `{name}` | {instead} |").expect("writing to a String cannot fail");
    }
    page
}

/// The effective values as a JSON object with one member per key.
#[must_use]
pub fn effective(config: &Config) -> serde_json::Value {
    let mut members: serde_json::Map<String, serde_json::Value> =
        KEYS.iter().map(|key| (key.name.to_owned(), (key.json)(config))).collect();
    members.insert("peers".into(), config.peers.iter().map(|peer| record(PEER_KEYS, peer)).collect());
    members
        .insert("exports".into(), config.exports.iter().map(|export| record(EXPORT_KEYS, export)).collect());
    members
        .insert("schedules".into(), config.schedules.iter().map(|job| record(SCHEDULE_KEYS, job)).collect());
    serde_json::Value::Object(members)
}

/// The canonical text of a value from [`effective`], such as `64MiB` for a number of bytes.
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

/// The keys whose values differ between `a` and `b`.
pub fn changed<'a>(a: &'a Config, b: &'a Config) -> impl Iterator<Item = &'static Key<Config>> + 'a {
    KEYS.iter().filter(move |key| key.differs(a, b))
}

/// Describes one key for `dwcp config explain`. Returns `None` if the key does not exist.
#[must_use]
pub fn explain(name: &str) -> Option<Explained> {
    let name = crate::aliases::canonical(name).unwrap_or_else(|| name.to_owned());
    let key = KEYS.iter().find(|key| key.name == name)?;
    let defaults = Config::default();
    let (kind, default) = ((key.kind)(&defaults).replace("\\|", "|"), (key.show)(&defaults));
    let default = if default.is_empty() { "empty".to_owned() } else { default };
    let change = match key.applies.as_str() {
        "no" => "immediately".to_owned(),
        daemon => format!("after a restart of {daemon}"),
    };
    Some(Explained { key: name, meaning: key.meaning, kind, default, changes: change })
}

/// The documentation of one key.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Explained {
    /// Its name in the canonical schema.
    pub key: String,
    /// The description.
    pub meaning: &'static str,
    /// The type and range.
    pub kind: String,
    /// The default value, or `empty`.
    pub default: String,
    /// When a change takes effect.
    pub changes: String,
}

impl std::fmt::Display for Explained {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Self { key, meaning, kind, default, changes } = self;
        writeln!(f, "{key}\n  {meaning}\n  type:    {kind}\n  default: {default}\n  changes: {changes}")
    }
}

pub(crate) fn record<T>(keys: &[Key<T>], value: &T) -> serde_json::Value {
    keys.iter().map(|key| (key.name.to_owned(), (key.json)(value))).collect::<serde_json::Map<_, _>>().into()
}

fn table<T>(page: &mut String, keys: &[Key<T>], defaults: &T) {
    let mut rows: Vec<Row> = Vec::new();
    for key in keys {
        let default = match (key.show)(defaults) {
            text if text.is_empty() || text.ends_with(&"0".repeat(64)) => "–".to_owned(),
            text => format!("`{text}`"),
        };
        let restart = match key.applies.as_str() {
            "no" => String::new(),
            daemon => format!(" *Restart {daemon}.*"),
        };
        let cells =
            format!("{} | {default} | {}{restart}", (key.kind)(defaults), without_repetition(key, keys));
        match rows.iter_mut().find(|row| row.cells == cells) {
            Some(row) => row.names.push(key.name),
            None => rows.push(Row { names: vec![key.name], cells }),
        }
    }
    page.push_str("| key | type | default | meaning |\n|---|---|---|---|\n");
    for Row { names, cells } in rows {
        writeln!(page, "| `{}` | {cells} |", names.join("`, `")).expect("writing to a String cannot fail");
    }
}

/// Keys that differ only in their names, as those of the traffic classes do.
struct Row {
    names: Vec<&'static str>,
    cells: String,
}

/// A key's meaning. If a long explanation follows its first sentence and an earlier key has the same, it refers to that key.
fn without_repetition<T>(key: &Key<T>, keys: &[Key<T>]) -> String {
    let mut earlier = keys.iter().take_while(|other| other.name != key.name);
    if let Some((first, rest)) = key.meaning.split_once(". ")
        && rest.len() > REPEATED_BYTES_MAX
        && let Some(other) = earlier.find(|other| other.meaning.ends_with(rest))
    {
        return format!("{first}. See `{}`.", other.name);
    }
    key.meaning.to_owned()
}

const REPEATED_BYTES_MAX: usize = 200;

const HEAD: &str = "\
# Configuration

<!-- Generated from crates/base/config/src/keys.rs by `DWCP_BLESS=1 cargo test -p dwcp-config reference`. Do not edit. -->

## Files and precedence

A node reads one YAML file: `--config FILE`, otherwise `$DWCP_CONFIG`, otherwise the first that exists of
`/etc/dwcp/v3/config.yaml`, `/etc/dwcp/config.yaml` and `/etc/dwcp/dwcp.yaml`. Without a file, the defaults below apply.
The whole file may be nested under a `dwcp:` key.

Two kinds of file name cause more files to be read:

- `v3/config.yaml` is followed by `resources.yaml` and `security.yaml` from the same directory.
- An overlay named `dwcp.production.yaml`, `dwcp.staging.yaml` or `dwcp.development.yaml` is preceded by `dwcp.yaml` from
  the same directory. Select the overlay with `--config`; `DWCP_ENV` only sets `environment` and does not select a file.

Each of these layers overrides the ones before it. Lists are replaced, not merged.

1. The files, in the order in which they are read.
2. Values set on this node with `dwcp config set`.
3. Values set for the cluster with `dwcp config set --cluster`.
4. The settings of a running rollout.
5. The environment: `DWCP_MODE`, `DWCP_ENV`, `DWCP_LOG_LEVEL`, `FEATURE_FLAG_V3_ROLLOUT`, and any key as `DWCP__SECTION__KEY`.

`dwcp peers add` and `dwcp exports add` add entries to the files' `peers` and `exports`. If a file has an entry with the
same name, the file takes precedence.

## Validation

Check a file with `dwcp config validate FILE` or `dwcp-control --config FILE --validate`. Every error is reported as
`file:line:column key: message`. Unknown keys are errors, as are YAML tags outside the core schema (`!!str`, `!!int` and
so on). `${VARIABLE}` is not expanded.

Both commands, `dwcp doctor` and control's log also warn about settings without effect: a key that another key disables,
a configuration file at a usual location that is not read, a misspelled or unsupported environment variable. They also
warn if no client could authenticate over HTTPS. Warnings do not change the exit code; `--json` lists them as `warnings`.

## Values

These forms work in files, environment variables, `dwcp config set` and flags. A space may precede a unit.

| Type | Forms |
|---|---|
| Boolean | `true`, `yes`, `on`, `1`; `false`, `no`, `off`, `0`; in any case |
| Word | Any case, with or without `-` and `_`, and usual synonyms: `INFO`, `warning`, `postgresql`, `rw`, `read-only`, `TLSv1.3` |
| Number | `1000`, `1_000`, `1e3`, `0x3e8`. If the range is \"0 or …\", `off`, `none`, `unlimited` and `auto` mean 0. |
| Size | Bytes. `16MiB`, `16Mi` and `16M` are multiples of 2^20, and `16MB` of 10^6; in any case |
| Rate | **Bits** per second: `10Gbps`, `10Gbit`, `10Gb/s`, `10G`. Bytes need a capital B: `125MB/s`, `10MiB/s`. |
| Duration | `150ms`, `30s`, `5min`, `1h 30m`, `30d`, `2w`, `1y` (365 days). A bare number is seconds in a flag, except in `--since`, `--unused` and `--lifetime`. |
| Listen address | `0.0.0.0:8080`, `[::]:8080`, `localhost:8080`, an IP address (with the key's default port), or a port (on all IPv4 addresses; for `selector.listen`, on loopback) |
| Fingerprint | 64 hexadecimal digits, with or without `sha256:` and colons, or the output of `openssl x509 -fingerprint -sha256` |
| List | `[a, b]`, one `- item` per line, or `a,b` |

A form with two usual meanings is an error that names both: `10mb/s` (bits or bytes), `5M` as a duration (minutes or
months), `30` as a key's duration, and `1,5`. An environment variable that is empty is ignored, unless its key may be empty.

A file is UTF-8, or UTF-16 with a byte order mark; only its comments may be in another encoding. Anchors, aliases and merge
keys (`<<`) work within one file, up to the [limits](limits.md). Top-level keys that begin with `x-` are ignored, so they
can hold anchors.

## Keys

The *type* column includes the valid range. A reload applies a change, unless the row names a daemon to restart.

";
const SHAREABLE: &str = "
## Shareable keys

`dwcp config set --cluster` and rollouts can set only these keys. A node ignores the cluster's value of any other key.

";
const UPLINKS: &str = "
## Uplinks

An entry of `transport.uplinks` needs `interface`, `source` or both. `uplinks: [wan0, 192.0.2.1]` is short for entries
with only one of these keys. An uplink that does not exist is not an error here; `dwcp doctor` reports it.

```yaml
transport:
  uplinks:
    - {name: fibre, interface: wan0}
    - {name: lte, source: 192.0.2.1, bandwidth_limit: 20Mbps, standby: true}
```

";
const PEERS: &str = "
## peers

The nodes that this node accepts connections from and connects to, at most 256. `dwcp peers add` and invitations add entries.

```yaml
peers:
  - name: berlin
    address: berlin.example.net:9000
    identity: sha256:…
```

";
const EXPORTS: &str = "
## exports

The directories that peers may access, at most 256. Peers cannot reach any other path. If a change revokes access, the
affected transfers are stopped. `dwcp exports add` adds an entry; it must be run on the node itself.

```yaml
exports:
  - name: backups
    path: /srv/backups
    access: read-write
    peers: [berlin]
```

";
const SCHEDULES: &str = "
## schedules

The transfers that this node [starts by itself](guide/schedules.md), at most 2000. `dwcp schedules add` adds an entry; it
must be run on the node itself.

```yaml
schedules:
  - name: nightly
    at: '02:00'
    sources: [/srv/data]
    destination: berlin:paris/nightly
    retain: daily=14,weekly=8,monthly=12
```

";
const WITHOUT_EFFECT: &str = "
## Keys without effect

Files written for earlier versions or in other dialects may contain these keys. They are ignored, and
`dwcp config validate` warns about each.

| key | replacement or reason |
|---|---|
";
