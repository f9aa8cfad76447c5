//! The invitations that this node has issued, and the rules of their use. They are a file of the state directory and no
//! table of the database, so that restoring a backup cannot make a used invitation valid again.
use std::io;
use std::path::Path;

use dwcp_api::{PeerInvitationState, Timestamp};
use dwcp_sys::fs::{Durability, PRIVATE, replace};
use serde::{Deserialize, Serialize};

/// The stored invitations, the oldest first.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Ledger {
    pub(crate) invitations: Vec<Record>,
}

/// One invitation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Record {
    /// The digest of its secret, in hexadecimal.
    pub(crate) digest: String,
    pub(crate) terms: Terms,
    pub(crate) addresses: Vec<String>,
    pub(crate) expires_at: Timestamp,
    pub(crate) holder: Option<Holder>,
    pub(crate) is_revoked: bool,
    /// The nodes that lost their access while it was open, and so may not accept it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) barred: Vec<[u8; 32]>,
}

/// What an invitation grants.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Terms {
    pub(crate) export: String,
    pub(crate) path: String,
    pub(crate) access: String,
    /// The name that the operator has chosen for the invited node.
    pub(crate) peer: Option<String>,
    /// The export is append-only, with this hold.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) append_only_s: Option<u64>,
}

/// The node that has accepted an invitation.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Holder {
    pub(crate) fingerprint: [u8; 32],
    /// Its name on this node.
    pub(crate) peer: String,
    pub(crate) address: String,
    pub(crate) accepted_at: Timestamp,
}

/// How a request may proceed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Use {
    /// The node may get the grant.
    First,
    /// The node has had the grant, but may have missed the response. It must not get the grant again, because the
    /// operator may have removed it.
    Repeat,
}

impl Ledger {
    pub(crate) fn load(state_dir: &Path) -> io::Result<Self> {
        let file = state_dir.join(FILE_NAME);
        let loaded = match std::fs::read(&file) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Self::default()),
            read => read.and_then(|bytes| Ok(serde_json::from_slice(&bytes)?)),
        };
        loaded.map_err(|error| {
            let advice =
                "if it is damaged, delete it; that cancels the open invitations, and keeps all peers";
            io::Error::other(format!("cannot read {}: {error}; {advice}", file.display()))
        })
    }

    pub(crate) fn store(&self, state_dir: &Path) -> io::Result<()> {
        replace(&state_dir.join(FILE_NAME), &serde_json::to_vec(self)?, PRIVATE, Durability::Synced)
    }

    /// Adds an invitation. If the ledger is full, the oldest one for which `has_ended` holds is dropped.
    pub(crate) fn add(
        &mut self,
        record: Record,
        has_ended: impl Fn(&Self, &Record) -> bool,
    ) -> Result<(), String> {
        if self.invitations.len() >= INVITATIONS_MAX {
            let oldest = self.invitations.iter().position(|it| has_ended(self, it)).ok_or_else(|| {
                format!("the limit of {INVITATIONS_MAX} open or accepted invitations is reached; revoke some")
            })?;
            self.invitations.remove(oldest);
        }
        self.invitations.push(record);
        Ok(())
    }

    /// Decides whether the node `fingerprint` may use an invitation. Returns its index, or the reason for that node.
    pub(crate) fn admit(
        &self,
        digest: &[u8; 32],
        fingerprint: &[u8; 32],
        now: Timestamp,
    ) -> Result<(usize, Use), String> {
        let digest = hex::encode(digest);
        let refuse =
            |reason: &str| Err(format!("{reason}; create another with `dwcp peers invite` on the inviter"));
        let Some(index) = self.invitations.iter().position(|record| record.digest == digest) else {
            return refuse("the inviter does not know this invitation");
        };
        let record = &self.invitations[index];
        match &record.holder {
            _ if record.is_revoked => refuse("the invitation was revoked"),
            Some(holder) if holder.fingerprint != *fingerprint => {
                refuse("another node has already accepted this invitation")
            }
            Some(_) => Ok((index, Use::Repeat)),
            None if record.barred.contains(fingerprint) => {
                refuse("this node's access was revoked after the invitation was created")
            }
            None if now >= record.expires_at => {
                refuse(&format!("the invitation expired at {}", record.expires_at))
            }
            None => Ok((index, Use::First)),
        }
    }

    /// Cancels the open invitations for whose terms `is_affected` holds, and returns their indices.
    pub(crate) fn cancel(&mut self, now: Timestamp, is_affected: impl Fn(&Terms) -> bool) -> Vec<usize> {
        let mut cancelled = Vec::new();
        for (index, record) in self.invitations.iter_mut().enumerate() {
            if record.is_open(now) && is_affected(&record.terms) {
                record.is_revoked = true;
                cancelled.push(index);
            }
        }
        cancelled
    }

    /// Keeps a node from returning with an open invitation, and returns the indices of those that were for its name. The
    /// others stay open to other nodes, because they may be meant for those.
    pub(crate) fn shut_out(
        &mut self,
        name: &str,
        fingerprint: Option<[u8; 32]>,
        now: Timestamp,
    ) -> Vec<usize> {
        let cancelled = self.cancel(now, |terms| terms.peer.as_deref() == Some(name));
        for record in self.invitations.iter_mut().filter(|record| record.is_open(now)) {
            let is_new = |fingerprint: &[u8; 32]| !record.barred.contains(fingerprint);
            let barred = fingerprint.filter(is_new);
            record.barred.extend(barred);
        }
        cancelled
    }

    /// The state of an invitation. `has_grant` tells whether its holder can use its export now. That decides, because the
    /// operator can also remove the access by hand, or bring it back with an old copy of the configuration.
    pub(crate) fn state(&self, record: &Record, has_grant: bool, now: Timestamp) -> PeerInvitationState {
        let Some(holder) = &record.holder else {
            return match (record.is_revoked, now >= record.expires_at) {
                (true, _) => PeerInvitationState::Revoked,
                (false, true) => PeerInvitationState::Expired,
                (false, false) => PeerInvitationState::Open,
            };
        };
        let grants_the_same = |other: &Record| {
            other.terms.export == record.terms.export
                && other.holder.as_ref().is_some_and(|other| other.fingerprint == holder.fingerprint)
        };
        let is_replaced = || self.invitations.iter().any(|other| !other.is_revoked && grants_the_same(other));
        if has_grant && !(record.is_revoked && is_replaced()) {
            PeerInvitationState::Accepted
        } else {
            PeerInvitationState::Revoked
        }
    }
}

impl Record {
    /// The name by which the operator refers to it.
    pub(crate) fn id(&self) -> &str {
        self.digest.get(..ID_DIGITS).unwrap_or_default()
    }

    fn is_open(&self, now: Timestamp) -> bool {
        self.holder.is_none() && !self.is_revoked && now < self.expires_at
    }
}

const FILE_NAME: &str = "invitations.json";
const ID_DIGITS: usize = 4;
const INVITATIONS_MAX: usize = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    const DIGEST: [u8; 32] = [1; 32];
    const PARIS: [u8; 32] = [2; 32];

    fn at(unix_ms: u64) -> Timestamp {
        Timestamp::from_unix_ms(unix_ms)
    }

    fn record(is_accepted: bool, is_revoked: bool) -> Record {
        let holder = is_accepted.then(|| Holder {
            fingerprint: PARIS,
            peer: "paris".into(),
            address: "192.0.2.1".into(),
            accepted_at: at(1),
        });
        let (digest, terms, addresses) = (hex::encode(DIGEST), Terms::default(), Vec::new());
        Record { digest, terms, addresses, expires_at: at(1000), holder, is_revoked, barred: Vec::new() }
    }

    #[test]
    fn one_node_may_use_an_invitation_until_it_expires() {
        for (record, node, now, expected) in [
            (record(false, false), PARIS, 999, Ok(Use::First)),
            (record(false, false), PARIS, 1000, Err("expired")),
            (record(false, true), PARIS, 0, Err("revoked")),
            (record(true, false), PARIS, 2000, Ok(Use::Repeat)),
            (record(true, false), [3; 32], 0, Err("another node")),
            (record(true, true), PARIS, 0, Err("revoked")),
        ] {
            let ledger = Ledger { invitations: vec![record] };
            match (ledger.admit(&DIGEST, &node, at(now)), expected) {
                (Ok((_, found)), Ok(expected)) => assert_eq!(found, expected, "{ledger:?}"),
                (Err(found), Err(expected)) => assert!(found.contains(expected), "{found}"),
                (found, _) => panic!("{found:?} instead of {expected:?} for {ledger:?}"),
            }
            assert!(ledger.admit(&[9; 32], &PARIS, at(0)).unwrap_err().contains("does not know"));
        }
    }

    #[test]
    fn access_that_has_come_back_is_shown_unless_a_later_invitation_explains_it() {
        let mut ledger = Ledger { invitations: vec![record(true, true)] };
        let state =
            |ledger: &Ledger, has_grant| ledger.state(&ledger.invitations[0], has_grant, at(0)).name();
        assert_eq!([state(&ledger, false), state(&ledger, true)], ["revoked", "accepted"]);
        ledger.invitations.push(record(true, false));
        assert_eq!(state(&ledger, true), "revoked");
    }

    #[test]
    fn a_full_ledger_drops_only_an_invitation_that_has_ended() {
        let mut ledger = Ledger { invitations: vec![record(false, false); INVITATIONS_MAX] };
        assert!(ledger.add(record(false, false), |_, it| it.is_revoked).unwrap_err().contains("1024"));
        ledger.invitations[5].is_revoked = true;
        ledger.add(record(false, false), |_, it| it.is_revoked).unwrap();
        assert_eq!(ledger.invitations.iter().filter(|it| !it.is_revoked).count(), INVITATIONS_MAX);
    }
}
