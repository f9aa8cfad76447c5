//! The messages between `dwcp sync` and `dwcp temporary-node`. They travel as JSON. Unknown fields are ignored, so a
//! later version can add optional ones; any other change needs a new [`super::link::VERSION`].
use std::net::{IpAddr, SocketAddr};

use dwcp_abi::wire::hello::speaks_protocol;
use dwcp_api::PathText;
use dwcp_dataplane::connector::LaneParameters;
use dwcp_vm::libvirt::{Request, Response};
use serde::{Deserialize, Serialize};

/// One message.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Message {
    /// The first request. The answer is `Prepared`.
    Prepare(Prepare),
    /// The node is running, but has no peer yet.
    Prepared(Prepared),
    /// Names the node's peer. The answer is `Ready`.
    Start(Peer),
    /// The only request of a further ssh connection, whose lanes lead to a running node. The command sends it only if
    /// that node has agreed to attached lanes. The answer is `Ready`.
    Join {
        /// [`Prepared::socket`].
        socket: PathText,
    },
    /// The node accepts lanes.
    Ready,
    /// The node sends it back, so that the command can measure the RTT.
    Echo,
    /// A request of `dwcp vm`, which the command sends only if [`Prepared::guest_protocol`] is its own. The answer is
    /// `GuestResponse`.
    GuestRequest(Request),
    /// The result of that request.
    GuestResponse(Box<Response>),
    /// The node cannot start or has ended.
    Failed {
        /// The cause.
        message: String,
        /// A suggested fix.
        hint: Option<String>,
    },
}

/// The paths and the port that the far node is asked to serve.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prepare {
    /// The link runs over a remote shell, so the node expands `~` and wildcards, and sends heartbeats.
    pub is_remote: bool,
    /// Where the node accepts lanes.
    pub listen: Listen,
    /// The paths in `read` are writable too.
    pub removes_sources: bool,
    /// The sources, as typed.
    pub read: Vec<PathText>,
    /// The destination and the other directories that the transfer uses there, as typed.
    pub write: Vec<PathText>,
    /// The near node's offer of attached lanes. It makes none if it has `sockets`, whose tunnels need dialled lanes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attached: Option<LaneOffer>,
    /// The near node's limit on open files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub open_files: Option<u64>,
    /// The interval of heartbeats that `--timeout` needs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heartbeat_ms: Option<u64>,
    /// The limit on the operations in flight per file system, if the user has set one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub storage_concurrency: Option<u16>,
    /// The user has asked for compression, whatever the speed of the path.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub always_compresses: bool,
    /// The node may print notes for the user on its standard error.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub prints_notes: bool,
    /// The Unix sockets that the near node's tunnels may reach.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub sockets: Vec<String>,
    /// Identifies the destination of a pull, so that the node can tell the jobs that read one source apart.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub counterpart: String,
    /// The destination of a pull is missing or empty.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_destination_empty: bool,
    /// Tokens of refusals that the user has accepted with `dwcp confirm`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub confirmed: Vec<String>,
}

/// A node's parameters for attached lanes, which replace the handshake of each lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct LaneOffer {
    versions: [u16; 2],
    features: u64,
    instance: u64,
    chunk_length_max: u32,
}

impl LaneOffer {
    /// The node's feature bits.
    #[must_use]
    pub const fn features(self) -> u64 {
        self.features
    }

    /// Whether the node speaks the protocol.
    #[must_use]
    pub const fn is_current(self) -> bool {
        speaks_protocol(self.features)
    }
}

impl From<LaneParameters> for LaneOffer {
    fn from(parameters: LaneParameters) -> Self {
        let LaneParameters { version_min, version_max, features, instance, chunk_length_max } = parameters;
        Self { versions: [version_min, version_max], features, instance, chunk_length_max }
    }
}

impl From<LaneOffer> for LaneParameters {
    fn from(offer: LaneOffer) -> Self {
        let LaneOffer { versions: [version_min, version_max], features, instance, chunk_length_max } = offer;
        Self { version_min, version_max, features, instance, chunk_length_max }
    }
}

/// Where a node accepts lanes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Listen {
    /// At no port.
    #[default]
    Nowhere,
    /// Only inside ssh. Without attached lanes, that needs a loopback port.
    Loopback,
    /// On all addresses, at the first free port of this range. Port 0 means any port.
    Ports(u16, u16),
}

/// The far node's answer to [`Prepare`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Prepared {
    /// The node's identity.
    pub fingerprint: String,
    /// The socket for [`Message::Join`]. It is meaningless without `attached`.
    pub socket: PathText,
    /// The port at which the node listens, or 0.
    pub port: u16,
    /// The address at which the node's host accepted the ssh connection.
    pub ssh_address: Option<IpAddr>,
    /// [`Prepare::read`], absolute and with wildcards expanded.
    pub read: Vec<PathText>,
    /// [`Prepare::write`], absolute and in the same order.
    pub write: Vec<PathText>,
    /// The node's own offer, if it accepts the near node's. Each relayed connection is then an attached lane. Otherwise
    /// it leads to `port`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub attached: Option<LaneOffer>,
    /// The node's limit on open files.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub open_files: Option<u64>,
    /// Repeats [`Prepare::heartbeat_ms`] if the node honours it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub heartbeat_ms: Option<u64>,
    /// The version of the requests of `dwcp vm`. A confined node reports none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub guest_protocol: Option<u32>,
    /// The destination of a push is missing or empty.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_destination_empty: bool,
}

/// A temporary node's only peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Peer {
    /// Its name in messages.
    pub name: String,
    /// Its identity.
    pub fingerprint: String,
    /// The address to dial; only the near node has one.
    pub address: Option<SocketAddr>,
    /// How lanes reach it.
    pub route: Route,
}

/// How lanes reach the peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Route {
    /// Both nodes belong to one local copy.
    SameHost,
    /// Over the network, or as attached lanes inside ssh.
    Direct,
    /// Over a network with a short RTT. Only the near node, which dials, is given this route.
    Nearby,
    /// As one TLS connection inside ssh, for tunnels.
    InsideSsh,
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Other versions of the program read and write these forms.
    #[test]
    fn messages_keep_their_form() {
        for text in [
            r#"{"prepare":{"is_remote":true,"listen":{"ports":[0,0]},"removes_sources":true,"read":[{"base64":"/w=="}],"write":["d/"]}}"#,
            r#"{"prepare":{"is_remote":true,"listen":"loopback","removes_sources":false,"read":[],"write":[]}}"#,
            r#"{"prepared":{"fingerprint":"f","socket":"/s","port":1,"ssh_address":"::1","read":[],"write":["/d"]}}"#,
            r#"{"start":{"name":"client","fingerprint":"f","address":null,"route":"direct"}}"#,
            r#"{"prepare":{"is_remote":true,"listen":"loopback","removes_sources":false,"read":[],"write":[],"attached":{"versions":[1,2],"features":3,"instance":4,"chunk_length_max":5}}}"#,
            r#"{"prepared":{"fingerprint":"f","socket":"/s","port":1,"ssh_address":null,"read":[],"write":[],"open_files":100,"heartbeat_ms":250}}"#,
            r#"{"join":{"socket":"/s"}}"#,
            r#""ready""#,
            r#""echo""#,
            r#"{"failed":{"message":"m","hint":null}}"#,
        ] {
            let message: Message = serde_json::from_str(text).unwrap();
            assert_eq!(serde_json::to_string(&message).unwrap(), text);
        }
    }
}
