//! `statement.json`: what the receiver signs.
use dwcp_sys::identity::{Fingerprint, Identity};
use serde::{Deserialize, Serialize};

use crate::sums::{Sums, digest_of_bytes};

/// The transfer that a proof is about, as both of its ends know it.
#[derive(Debug, Clone)]
pub struct Terms {
    /// The sending node.
    pub sender: Fingerprint,
    /// The ID of the transfer at that node.
    pub transfer: u64,
    /// The path at the receiver, as the sender has written it.
    pub destination: String,
}

/// The receiver's statement. A later release may add fields.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct Statement {
    schema: Schema,
    /// Whether the list has all files of the transfer.
    pub result: Completeness,
    /// The receiver's clock once the files were durable, in RFC 3339.
    pub time: String,
    /// The fingerprint of the sender.
    pub sender: String,
    /// The fingerprint of the receiver.
    pub receiver: String,
    /// See [`Terms::transfer`].
    pub transfer: u64,
    /// See [`Terms::destination`].
    pub destination: String,
    /// The number of files in the list.
    pub files: u64,
    /// Their size.
    pub bytes: u64,
    /// The SHA-256 of the list, in hexadecimal.
    pub sha256sums: String,
    /// The certificate that the receiver's fingerprint stands for, in hexadecimal DER. It has the signing key.
    pub(crate) receiver_certificate: String,
}

#[derive(Debug, Clone, Copy, Serialize, Deserialize)]
enum Schema {
    #[serde(rename = "dwcp.proof/1")]
    First,
}

/// Whether a proof covers its whole transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum Completeness {
    /// No entry has failed.
    Complete,
    /// The files that have failed are not listed.
    Partial,
}

impl Statement {
    pub(crate) fn new(receiver: &Identity, terms: &Terms, sums: &Sums, result: Completeness) -> Self {
        Self {
            schema: Schema::First,
            result,
            time: format!("{:.0}", jiff::Timestamp::now()),
            sender: terms.sender.to_string(),
            receiver: receiver.fingerprint().to_string(),
            transfer: terms.transfer,
            destination: terms.destination.clone(),
            files: sums.files,
            bytes: sums.bytes,
            sha256sums: hex::encode(digest_of_bytes(&sums.text)),
            receiver_certificate: hex::encode(receiver.certificate_der()),
        }
    }

    /// Whether it names this transfer.
    #[must_use]
    pub fn is_about(&self, terms: &Terms) -> bool {
        self.sender == terms.sender.to_string()
            && self.transfer == terms.transfer
            && self.destination == terms.destination
    }
}
