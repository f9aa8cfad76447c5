//! The messages between `dwcp sync` and `dwcp temporary-node`. They travel as JSON. Unknown fields are ignored, so a
//! later version can add optional ones; any other change needs a new [`super::link::VERSION`].
use std::net::{IpAddr, SocketAddr};

use dwcp_api::PathText;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Message {
    /// The first request. The answer is `Prepared`.
    Prepare(Prepare),
    Prepared(Prepared),
    /// Starts the node with this peer, or restarts it with the same identity. The answer is `Ready`.
    Start(Peer),
    Ready,
    /// The node sends it back, so that the command can measure the RTT.
    Echo,
    /// The node cannot start or has ended.
    Failed {
        message: String,
        hint: Option<String>,
    },
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Prepare {
    /// The link runs over a remote shell, so the node expands `~` and wildcards, and sends heartbeats.
    pub(super) is_remote: bool,
    pub(super) listen: Listen,
    /// The paths in `read` are writable too.
    pub(super) removes_sources: bool,
    pub(super) read: Vec<PathText>,
    pub(super) write: Vec<PathText>,
}

/// Where a node accepts lanes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Listen {
    #[default]
    Nowhere,
    Loopback,
    /// On all addresses, at the first free port of this range. Port 0 means any port.
    Ports(u16, u16),
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Prepared {
    pub(super) fingerprint: String,
    /// Control's socket.
    pub(super) socket: PathText,
    /// The port at which the node listens, or 0.
    pub(super) port: u16,
    /// The address at which the node's host accepted the ssh connection.
    pub(super) ssh_address: Option<IpAddr>,
    pub(super) read: Vec<PathText>,
    pub(super) write: Vec<PathText>,
}

/// A temporary node's only peer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Peer {
    pub(super) name: String,
    pub(super) fingerprint: String,
    /// The address to dial; only the near node has one.
    pub(super) address: Option<SocketAddr>,
    pub(super) route: Route,
}

/// How lanes reach the peer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Route {
    SameHost,
    Direct,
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
            r#""ready""#,
            r#""echo""#,
            r#"{"failed":{"message":"m","hint":null}}"#,
        ] {
            let message: Message = serde_json::from_str(text).unwrap();
            assert_eq!(serde_json::to_string(&message).unwrap(), text);
        }
    }
}
