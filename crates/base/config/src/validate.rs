//! Validates rules that involve several keys. The loader calls it after reading all layers and adds the file positions.
use std::collections::{HashMap, HashSet};
use std::net::SocketAddr;
use std::path::Component;
use std::time::Duration;

use crate::address::{ADDRESSES_MAX, is_host_and_port};
use crate::list::Addresses;
use crate::model::{
    Access, Config, Cores, Export, ExportPeers, Identity, Peer, State, StateBackend, Workers,
};
use crate::postgres::PostgresUrl;
use crate::secrets::shorten;
use crate::suggest::nearest;
use crate::tunnels::TunnelAllow;
use crate::value::{Value, WORKERS_RUNNING_MAX};

/// Returns every violation as a key and a message.
pub(crate) fn check(config: &Config) -> Vec<(String, String)> {
    let mut violations = Vec::new();
    streams(config, &mut violations);
    let names: Vec<&str> = config.peers.iter().map(|peer| peer.name.as_str()).collect();
    duplicates("peers", names.iter().copied(), &mut violations);
    duplicates("exports", config.exports.iter().map(|export| export.name.as_str()), &mut violations);
    identities(&config.peers, &mut violations);
    for (number, peer) in config.peers.iter().enumerate() {
        one_peer(number, peer, &mut violations);
    }
    for (number, export) in config.exports.iter().enumerate() {
        one_export(number, export, &names, &mut violations);
    }
    pools(&config.exports, &mut violations);
    hooks(&config.exports, &mut violations);
    append_only(&config.exports, &mut violations);
    duplicates("schedules", config.schedules.iter().map(|job| job.name.as_str()), &mut violations);
    let mut destinations = std::collections::BTreeMap::new();
    for (number, job) in config.schedules.iter().enumerate() {
        let located =
            |(key, message): (&str, &str)| (format!("schedules[{number}].{key}"), message.to_owned());
        violations.extend(job.violations().into_iter().map(located));
        // A restore takes the newest snapshot, and a mirror would delete the other job's files.
        let sharing = destinations.insert(job.destination.trim_end_matches('/'), job);
        if let Some(other) = sharing.filter(|other| !other.retain.is_empty() || !job.retain.is_empty()) {
            let message = format!(
                "is also that of `{}`, but snapshots need a directory of their own",
                shorten(&other.name)
            );
            violations.push(located(("destination", &message)));
        }
    }
    if !config.fleet.data_address.is_empty() {
        address("fleet.data_address".into(), &config.fleet.data_address, &mut violations);
    }
    let fleet = &config.fleet;
    further_addresses(
        "fleet.data_addresses".into(),
        &fleet.data_address,
        &fleet.data_addresses,
        &mut violations,
    );
    if config.fleet.dial_out && config.fleet.relay.bits_per_s > 0 {
        let message =
            "a relay must accept connections: unset fleet.dial_out, or set fleet.relay on another member";
        violations.push(("fleet.relay".into(), message.into()));
    }
    tunnels(config, &names, &mut violations);
    selectors(config, &mut violations);
    for (key, is_empty) in [
        ("security.tls.cipher_suites", config.security.cipher_suites.0.is_empty()),
        ("security.authentication.mechanism", config.security.mechanisms.0.is_empty()),
    ] {
        if is_empty {
            violations.push((key.into(), "needs at least one value".into()));
        }
    }
    if config.sync.max_staleness < 3 * config.sync.sync_interval {
        violations
            .push(("sync.max_staleness".into(), "must be at least three times sync.sync_interval".into()));
    }
    if config.recovery.backoff.is_empty() || config.recovery.backoff.len() > 16 {
        violations.push(("recovery.backoff".into(), "needs 1 to 16 delays".into()));
    }
    postgres(&config.state, &mut violations);
    startup(config, &mut violations);
    let path = &config.monitoring.metrics_path;
    if !path.starts_with('/') || !path.chars().all(|c| c.is_ascii_alphanumeric() || "/._-".contains(c)) {
        let message = "must begin with `/` and have only letters, digits, `.`, `_`, `-` and `/`";
        violations.push(("monitoring.metrics_path".into(), message.into()));
    }
    violations
}

type Violations = Vec<(String, String)>;

fn postgres(state: &State, violations: &mut Violations) {
    if state.backend != StateBackend::Postgres {
        return;
    }
    if state.postgres_url.is_empty() {
        violations
            .push((PostgresUrl::KEY.into(), "must name the server: postgres://USER@HOST/DATABASE".into()));
    } else if let Err(message) = PostgresUrl::parse(&state.postgres_url).and_then(|url| url.tls(state)) {
        violations.push((PostgresUrl::KEY.into(), message));
    }
}

/// Values with which control or the dataplane could not start on any host.
fn startup(config: &Config, violations: &mut Violations) {
    let length = config.api.socket.as_os_str().len();
    if length > SOCKET_PATH_MAX {
        let message =
            format!("has {length} bytes, but the path of a unix socket has at most {SOCKET_PATH_MAX}");
        violations.push(("api.socket".into(), message));
    }
    if let (Workers::Auto, Cores::List(cores)) = (config.dataplane.workers, &config.dataplane.cores)
        && cores.len() > usize::from(WORKERS_RUNNING_MAX)
    {
        let message = format!("lists {} cores, but the limit is {WORKERS_RUNNING_MAX} workers", cores.len());
        violations.push(("dataplane.cores".into(), message));
    }
    if overlap(config.peer_listen, config.api.listen) {
        let is_default = config.peer_listen == Config::default().peer_listen;
        let (key, other) =
            if is_default { ("api.listen", "peer.listen") } else { ("peer.listen", "api.listen") };
        violations.push((key.into(), format!("has the same port as `{other}`; change one of them")));
    }
}

/// Whether two listeners would compete for the same address and port. `[::]` includes IPv4.
pub(crate) fn overlap(a: SocketAddr, b: SocketAddr) -> bool {
    let covers = |a: SocketAddr, b: SocketAddr| a.ip().is_unspecified() && (a.is_ipv6() || b.is_ipv4());
    a.port() != 0 && a.port() == b.port() && (a.ip() == b.ip() || covers(a, b) || covers(b, a))
}

fn streams(config: &Config, violations: &mut Violations) {
    let transport = &config.transport;
    let (low, first, high) = (transport.min_streams, transport.initial_streams, transport.max_streams);
    if low > high {
        violations.push((
            "transport.min_streams".into(),
            format!("is {low}, above transport.max_streams ({high})"),
        ));
    }
    if low <= high && !(low..=high).contains(&first) {
        let message = format!("is {first}, not between min_streams ({low}) and max_streams ({high})");
        violations.push(("transport.initial_streams".into(), message));
    }
}

fn duplicates<'a>(list: &str, names: impl Iterator<Item = &'a str>, violations: &mut Violations) {
    let mut seen = HashMap::new();
    for (number, name) in names.enumerate() {
        let key = format!("{list}[{number}].name");
        if let Some(first) = seen.insert(name, number) {
            violations.push((key, format!("`{name}` is also the name of {list}[{first}]")));
            continue;
        }
        // An absent name is reported by the loader.
        violations.extend(check_name(name).err().map(|message| (key, message)));
    }
}

/// Checks the name of a peer, an export or an uplink.
///
/// # Errors
/// The rule that the name breaks.
pub fn check_name(name: &str) -> Result<(), String> {
    let usable = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    if name.len() <= NAME_MAX && name.chars().all(usable) && !name.starts_with(['.', '-']) {
        return Ok(());
    }
    let what =
        format!("letters, digits, `.`, `_`, `-`, no leading dot or dash, at most {NAME_MAX} characters");
    Err(format!("`{}` is not a valid name: use {what}", shorten(name)))
}

fn identities(peers: &[Peer], violations: &mut Violations) {
    let mut seen = HashMap::new();
    for (number, peer) in peers.iter().enumerate() {
        if peer.identity == Identity::default() {
            continue;
        }
        if let Some(first) = seen.insert(peer.identity, number) {
            let message = format!("is also the identity of peers[{first}] `{}`", peers[first].name);
            violations.push((format!("peers[{number}].identity"), message));
        }
    }
}

/// A selector may belong to only one class; otherwise the class written last would silently win.
fn selectors(config: &Config, violations: &mut Violations) {
    let mut seen = HashMap::new();
    for (class, rules) in config.classes.named() {
        for selector in &rules.selectors.0 {
            if let Some(first) = seen.insert(selector, class) {
                violations.push((
                    format!("classes.{class}.match"),
                    format!("`{selector}` is also in classes.{first}.match"),
                ));
            }
        }
    }
}

fn one_peer(number: usize, peer: &Peer, violations: &mut Violations) {
    if peer.address.is_empty() {
        if peer.stay_connected {
            let message = "needs the peer's `address`: this node dials it";
            violations.push((format!("peers[{number}].stay_connected"), message.into()));
        }
        return;
    }
    address(format!("peers[{number}].address"), &peer.address, violations);
    further_addresses(format!("peers[{number}].addresses"), &peer.address, &peer.addresses, violations);
}

fn further_addresses(key: String, first: &str, further: &Addresses, violations: &mut Violations) {
    let mut seen = HashSet::from([first.to_ascii_lowercase()]);
    let count = 1 + further.0.len();
    if let Some(repeated) = further.0.iter().find(|address| !seen.insert(address.to_ascii_lowercase())) {
        violations.push((key, format!("`{}` is listed twice; remove one", shorten(repeated))));
    } else if count > ADDRESSES_MAX {
        let message = format!("gives the node {count} addresses in all, but the limit is {ADDRESSES_MAX}");
        violations.push((key, message));
    }
}

fn address(key: String, address: &str, violations: &mut Violations) {
    if !is_host_and_port(address) {
        let found = shorten(address);
        let message = format!(
            "expected host:port such as paris.example.net:9000 or [2001:db8::1]:9000, found `{found}`"
        );
        violations.push((key, message));
    }
}

fn one_export(number: usize, export: &Export, names: &[&str], violations: &mut Violations) {
    if !export.path.as_os_str().is_empty() && !export.path.is_absolute() {
        let message = format!("must be absolute, found `{}`", export.path.show());
        violations.push((format!("exports[{number}].path"), message));
    }
    let ExportPeers::Only(wanted) = &export.peers else { return };
    let bytes: usize = wanted.iter().map(|name| 2 + name.len()).sum();
    let limit = PEER_LIST_BYTES_MAX - if export.members.is_some() { MEMBER_LIST_BYTES_MAX } else { 0 };
    if bytes > limit {
        let message = format!("takes {bytes} bytes, but the limit is {limit}; use shorter names or `all`");
        violations.push((format!("exports[{number}].peers"), message));
    }
    for name in wanted.iter().filter(|name| !names.contains(&name.as_str())) {
        violations.push((format!("exports[{number}].peers"), no_peer(name, names)));
    }
}

/// Only the node's own configuration may decide what runs on it.
fn hooks(exports: &[Export], violations: &mut Violations) {
    for (number, export) in exports.iter().enumerate() {
        let mut report =
            |key: &str, message: String| violations.push((format!("exports[{number}].{key}"), message));
        if export.hook_timeout.is_some_and(|timeout| timeout.is_zero() || timeout > Duration::from_secs(3600))
        {
            report("hook_timeout", "must be above 0 and at most 1h".into());
        }
        let hook = &export.hook;
        if hook.as_os_str().is_empty() {
            continue;
        }
        if !hook.is_absolute() || hook.components().any(|component| component == Component::ParentDir) {
            report("hook", "must be the absolute path of a program, without `..` or arguments".into());
        }
        if export.pool.is_some() {
            report("hook", "cannot be set for a pool".into());
        }
        let is_writable = |other: &&Export| other.access != Access::Read || other.pool.is_some();
        if let Some(other) = exports.iter().filter(is_writable).find(|other| hook.starts_with(&other.path)) {
            let name = shorten(&other.name);
            report(
                "hook",
                format!("lies in the export `{name}`, so a peer could replace it; move it elsewhere"),
            );
        }
    }
}

/// No other export may offer a way around an append-only one.
fn append_only(exports: &[Export], violations: &mut Violations) {
    for (number, export) in exports.iter().enumerate() {
        let Some(hold) = export.append_only else { continue };
        let mut report =
            |message: String| violations.push((format!("exports[{number}].append_only"), message));
        if hold < Duration::from_secs(1) {
            report("must be at least 1s".into());
        }
        if export.access != Access::ReadWrite || export.pool.is_some() {
            report("needs `access: read-write`, and no pool".into());
        }
        let overlaps =
            |other: &Export| other.path.starts_with(&export.path) || export.path.starts_with(&other.path);
        if let Some(other) = exports.iter().find(|other| export.is_undermined_by(other) && overlaps(other)) {
            report(format!(
                "has no effect, because the export `{}` lets peers write to the same files; choose a separate directory, \
                 or make that export read-only",
                shorten(&other.name)
            ));
        }
    }
}

/// Only placement may change a pool, because stored copies are immutable and their rules name their readers.
fn pools(exports: &[Export], violations: &mut Violations) {
    let mut first: Option<&Export> = None;
    for (number, pool) in exports.iter().enumerate().filter(|(_, export)| export.pool.is_some()) {
        let mut report = |key: &str, message: String| {
            violations.push((format!("exports[{number}].{key}"), message));
        };
        if let Some(first) = first {
            report("pool", format!("a node has at most one pool, and `{}` is one", shorten(&first.name)));
        }
        first.get_or_insert(pool);
        if pool.peers != ExportPeers::Only(Vec::new()) {
            report("peers", "cannot be set for a pool; use `members` to allow storing data sets".into());
        }
        if pool.within.is_some() {
            report("within", "cannot be set for a pool; each data set's rule limits its copies".into());
        }
        if pool.privileged {
            report("privileged", "cannot be set for a pool".into());
        }
        if pool.path.components().any(|component| component == Component::ParentDir) {
            report("path", "must not contain `..` for a pool".into());
        }
        let others = exports.iter().enumerate().filter(|(other, export)| {
            *other != number && export.path.is_absolute() && pool.path.is_absolute()
        });
        for (_, other) in others {
            if pool.path.starts_with(&other.path) || other.path.starts_with(&pool.path) {
                let name = shorten(&other.name);
                report("path", format!("overlaps the export `{name}`; give the pool a separate directory"));
            }
        }
    }
}

/// The message mentions `dwcp peers add` because offline validation cannot see peers that were added with it.
fn no_peer(name: &str, names: &[&str]) -> String {
    let hint = match nearest(name, names.iter().copied()) {
        Some(near) => format!(", did you mean `{near}`?"),
        None => "; list it there, or add it with `dwcp peers add`".to_owned(),
    };
    format!("`{}` is not in `peers:`{hint}", shorten(name))
}

fn tunnels(config: &Config, names: &[&str], violations: &mut Violations) {
    let mut seen = HashMap::new();
    for tunnel in &config.tunnels.listen {
        let key = || "tunnels.listen".to_owned();
        if seen.insert(tunnel.listen, ()).is_some() {
            violations.push((key(), format!("two tunnels listen at {}", tunnel.listen)));
        }
        if !tunnel.listen.ip().is_loopback() && !config.tunnels.listen_beyond_loopback {
            let message = format!(
                "{} is reachable from other hosts, which requires tunnels.listen_beyond_loopback: true",
                tunnel.listen
            );
            violations.push((key(), message));
        }
    }
    // Any other name may be that of a member, which only the running node knows.
    let is_peer = |allow: &&TunnelAllow| allow.peer.as_deref().is_none_or(|peer| names.contains(&peer));
    for allow in config.tunnels.allow.iter().filter(|allow| !is_peer(allow)) {
        if let Err(message) = allow.members() {
            violations.push(("tunnels.allow".to_owned(), message));
        }
    }
}

const NAME_MAX: usize = 64;
/// The longest field in a message to the dataplane. Each name is sent with a length of two bytes.
const PEER_LIST_BYTES_MAX: usize = 16 * 1024;
/// The part of that field that is reserved for the largest cluster. A member's name may gain a suffix of 7 bytes.
const MEMBER_LIST_BYTES_MAX: usize = 128 * (2 + NAME_MAX + 7);
/// `sun_path` without its terminating null byte (unix(7)).
const SOCKET_PATH_MAX: usize = 107;
