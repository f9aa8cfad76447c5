//! The settings of a node in a fleet: `fleet.*`. They are local, so cluster-wide settings cannot change them.
use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use crate::list::Addresses;
use crate::schedule::Schedule;
use crate::units::Rate;
use crate::value::{Value, parse_hex};

/// `fleet.*`
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "the key table documents every field where operators read it")]
pub struct Fleet {
    pub uplink: Schedule,
    pub downlink: Schedule,
    /// Empty = derived from the cluster address and the peer port.
    pub data_address: String,
    pub data_addresses: Addresses,
    pub dial_out: bool,
    /// Zero = this node is not a relay.
    pub relay: Rate,
    pub expect: Option<OwnerKey>,
    pub forward: bool,
    pub share_uplink: bool,
    pub previous_releases: u8,
    pub repair_after: Duration,
    /// Zero = never.
    pub scrub_interval: Duration,
    pub scrub_rate: Rate,
}

impl Default for Fleet {
    fn default() -> Self {
        Self {
            uplink: Schedule::default(),
            downlink: Schedule::default(),
            data_address: String::new(),
            data_addresses: Addresses::default(),
            dial_out: false,
            relay: Rate { bits_per_s: 0 },
            expect: None,
            forward: true,
            share_uplink: true,
            previous_releases: 1,
            repair_after: Duration::from_secs(30 * 60),
            scrub_interval: Duration::from_secs(30 * 86_400),
            scrub_rate: Rate { bits_per_s: 200_000_000 },
        }
    }
}

/// The public half of a cluster's owner key, written `ed25519:` and 64 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OwnerKey(pub [u8; 32]);

impl FromStr for OwnerKey {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        parse_hex(text, "ed25519").map(Self).ok_or_else(|| {
            "expected ed25519: and 64 hexadecimal digits (`dwcp cluster status` on a member shows them)"
                .into()
        })
    }
}

impl fmt::Display for OwnerKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("ed25519:")?;
        f.write_str(&hex::encode(self.0))
    }
}

impl Value for Option<OwnerKey> {
    const MAY_BE_EMPTY: bool = true;

    fn kind() -> String {
        "ed25519:HEX".into()
    }
    fn parse(text: &str) -> Result<Self, String> {
        if text.is_empty() { Ok(None) } else { text.parse().map(Some) }
    }
    fn show(&self) -> String {
        self.as_ref().map(ToString::to_string).unwrap_or_default()
    }
}
