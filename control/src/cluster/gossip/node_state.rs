//! The state that each node publishes about itself, as keys and JSON values in the CRDT map. Readers ignore unknown
//! fields, so that members of different versions interoperate.
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant, SystemTime};

use dwcp_api::{NodePresence, NodeReport, Timestamp};
use dwcp_crdt::{NodeId, Store};
use serde::Serialize;

use super::replica::{GossipState, now};

/// The counter of uncompressed bytes that all nodes have sent since the gossip state was created.
pub(super) const BYTES_SENT: &[u8] = b"carried";
/// The key of a node's version and start time.
pub(super) const PRESENCE: &str = "presence";

/// The state that one node has published.
#[derive(Debug, Default)]
pub(super) struct PublishedState {
    pub(super) presence: Option<NodePresence>,
    pub(super) report: Option<NodeReport>,
    pub(super) baselines: Vec<String>,
}

/// A node's keys, without their `prefix`, and values. Entries that other nodes wrote under the prefix are ignored.
pub(super) fn entries<'a>(
    store: &'a Store,
    node: NodeId,
    prefix: &'a str,
) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
    let own = store.under(prefix.as_bytes()).filter(move |(_, dot, _)| dot.node == node);
    own.map(|(key, _, value)| (&key[prefix.len()..], value))
}

/// One of a node's [`entries`].
pub(super) fn value<'a>(store: &'a Store, node: NodeId, key: &str) -> Option<&'a [u8]> {
    let key = format!("{}{key}", prefix(node));
    store.get(key.as_bytes()).filter(|(dot, _)| dot.node == node).map(|(_, value)| value)
}

/// Whether members act on a key's value. The other values are only displayed.
pub(super) fn is_essential(key: &[u8]) -> bool {
    key == PRESENCE.as_bytes() || (key.starts_with(b"fact/") && key != b"fact/traffic")
}

/// Reads a node's published state from its entries.
pub(super) fn parse<'a>(entries: impl Iterator<Item = (&'a [u8], &'a [u8])>) -> PublishedState {
    let mut published = PublishedState::default();
    for (key, value) in entries {
        match key {
            b"presence" => {
                published.presence = serde_json::from_slice(value).ok().map(|presence: NodePresence| {
                    NodePresence { version: crate::util::clean(presence.version.as_bytes()), ..presence }
                });
            }
            b"report" => published.report = serde_json::from_slice(value).ok(),
            other => {
                let name = other.strip_prefix(b"baseline/").and_then(|name| std::str::from_utf8(name).ok());
                published.baselines.extend(name.filter(|name| is_content_id(name)).map(str::to_owned));
            }
        }
    }
    published
}

/// Publishes changes of this node's state.
#[derive(Debug)]
pub(crate) struct Publisher {
    directory: PathBuf,
    since: Timestamp,
    baselines: Vec<String>,
    listed_at: Option<Instant>,
    /// The dataplane's count of sent bytes at the last sample. Bytes sent before the first sample are skipped, because
    /// a previous control process has published them.
    bytes_sent: Option<u64>,
}

impl Publisher {
    /// `state` is the state directory, in which the dataplane stores its baselines.
    pub(crate) fn new(state: &Path) -> Self {
        Self {
            directory: state.join("baselines"),
            since: Timestamp::from(SystemTime::now()),
            baselines: Vec::new(),
            listed_at: None,
            bytes_sent: None,
        }
    }

    /// Lists the stored baselines on a blocking thread, unless the last list is recent.
    pub(crate) async fn list_baselines(&mut self) {
        if self.listed_at.is_none_or(|listed_at| listed_at.elapsed() > BASELINES_INTERVAL) {
            self.listed_at = Some(Instant::now());
            let directory = self.directory.clone();
            let stored_baselines = tokio::task::spawn_blocking(move || stored_baselines(&directory)).await;
            self.baselines = stored_baselines.unwrap_or_default();
        }
    }

    /// Writes this node's state to the map. The report is rewritten every time, so that it also serves as a heartbeat.
    pub(crate) fn publish(&mut self, gossip: &mut GossipState, report: &NodeReport, bytes_sent: u64) {
        let prefix = prefix(gossip.me);
        let version = env!("CARGO_PKG_VERSION").into();
        let presence = NodePresence { version, since: self.since };
        let presence = bytes(&presence);
        let key = format!("{prefix}{PRESENCE}");
        let is_published =
            gossip.replica.store().get(key.as_bytes()).is_some_and(|(_, value)| value == presence);
        let mut full = !is_published && gossip.replica.put(now(), key.as_bytes(), &presence).is_err();
        full |= gossip.replica.put(now(), format!("{prefix}report").as_bytes(), &bytes(report)).is_err();
        let inventory = format!("{prefix}baseline/");
        let published: Vec<Vec<u8>> =
            gossip.replica.store().under(inventory.as_bytes()).map(|(key, ..)| key.to_vec()).collect();
        let current: Vec<Vec<u8>> =
            self.baselines.iter().map(|name| format!("{inventory}{name}").into_bytes()).collect();
        for gone in published.iter().filter(|key| !current.contains(key)) {
            gossip.replica.remove(now(), gone);
        }
        for new in current.iter().filter(|key| !published.contains(key)) {
            full |= gossip.replica.put(now(), new, b"").is_err();
        }
        // The counter resets when the dataplane restarts.
        let more = self.bytes_sent.map_or(0, |before| bytes_sent.checked_sub(before).unwrap_or(bytes_sent));
        if more > 0 {
            full |= gossip.replica.add(now(), BYTES_SENT, i64::try_from(more).unwrap_or(i64::MAX)).is_err();
        }
        self.bytes_sent = Some(bytes_sent);
        if full {
            tracing::warn!(component = "ass", "this node's gossip state exceeds its size limit");
        }
    }
}

pub(super) fn prefix(node: NodeId) -> String {
    format!("node/{:016x}/", node.0)
}

/// These types always serialise, and are far smaller than the limit for a value.
fn bytes(document: &impl Serialize) -> Vec<u8> {
    serde_json::to_vec(document).unwrap_or_default()
}

/// The content IDs of the newest stored baselines, up to `BASELINES_MAX`.
fn stored_baselines(directory: &Path) -> Vec<String> {
    let entries = std::fs::read_dir(directory).into_iter().flatten().filter_map(Result::ok);
    let named = entries.filter_map(|entry| {
        let name = entry.file_name().into_string().ok().filter(|name| is_content_id(name))?;
        Some((entry.metadata().ok()?.modified().ok()?, name))
    });
    let mut named: Vec<(SystemTime, String)> = named.collect();
    named.sort_unstable_by(|a, b| b.cmp(a));
    named.into_iter().take(BASELINES_MAX).map(|(_, name)| name).collect()
}

fn is_content_id(name: &str) -> bool {
    name.len() == 32 && name.bytes().all(|byte| byte.is_ascii_hexdigit())
}

const BASELINES_INTERVAL: Duration = Duration::from_secs(30);
const BASELINES_MAX: usize = 64;
