//! Publishes the roster and the records from the driver thread, so that readers never block the driver.
use std::sync::{Arc, Mutex, PoisonError};

use tokio::sync::watch;

use crate::excerpt::Scope;
use crate::fleet_state::{Sequences, UsedInvitations};
use crate::records::Records;
use crate::roster::Roster;
use crate::state_machine::State;

/// The driver's side of the channels.
#[derive(Debug)]
pub(crate) struct Publisher {
    cluster: [u8; 32],
    fingerprint: [u8; 32],
    roster: watch::Sender<Arc<Roster>>,
    records: watch::Sender<Arc<Records>>,
    counters: watch::Sender<SigningCounters>,
    used_invitations: watch::Sender<UsedInvitations>,
    revision: watch::Sender<u64>,
    publishing: Arc<Mutex<()>>,
}

/// The readers' side of the channels.
#[derive(Debug)]
pub(crate) struct Views {
    pub(crate) roster: watch::Receiver<Arc<Roster>>,
    pub(crate) records: watch::Receiver<Arc<Records>>,
    pub(crate) counters: watch::Receiver<SigningCounters>,
    /// As of the latest roster.
    pub(crate) used_invitations: watch::Receiver<UsedInvitations>,
    /// The other views are at least as new as this revision.
    pub(crate) revision: watch::Receiver<u64>,
    /// Locked between the publication of the records and that of their roster.
    publishing: Arc<Mutex<()>>,
}

/// The replicated numbers on which this member's next signature depends.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct SigningCounters {
    pub(crate) admitted_at: u64,
    pub(crate) last_sequence: u64,
    pub(crate) last_owner_sequence: u64,
}

/// Creates the channels for the member with this fingerprint.
pub(crate) fn channels(state: &State, cluster: [u8; 32], fingerprint: [u8; 32]) -> (Publisher, Views) {
    let publisher = Publisher {
        cluster,
        fingerprint,
        roster: watch::Sender::new(Arc::new(Roster::of(state, cluster, false))),
        records: watch::Sender::default(),
        counters: watch::Sender::default(),
        used_invitations: watch::Sender::new(used_invitations(state)),
        revision: watch::Sender::default(),
        publishing: Arc::default(),
    };
    let views = Views {
        roster: publisher.roster.subscribe(),
        records: publisher.records.subscribe(),
        counters: publisher.counters.subscribe(),
        used_invitations: publisher.used_invitations.subscribe(),
        revision: publisher.revision.subscribe(),
        publishing: Arc::clone(&publisher.publishing),
    };
    (publisher, views)
}

impl Publisher {
    pub(crate) fn roster(&self) -> Arc<Roster> {
        Arc::clone(&self.roster.borrow())
    }

    /// Publishes `state`. A watcher is notified only if its view has changed. The roster comes after the
    /// records, so that a task that waits for it finds them up to date.
    pub(crate) fn publish(&self, state: &State, scope: Scope, is_caught_up: bool) {
        let fleet = state.fleet.as_ref();
        let own = fleet.and_then(|fleet| fleet.profiles.get(&self.fingerprint));
        let last = |sequences: &Sequences| sequences.iter().next_back().unwrap_or(0);
        self.counters.send_replace(SigningCounters {
            admitted_at: own.map_or(0, |own| own.admitted_at),
            last_sequence: own.map_or(0, |own| last(&own.sequences)),
            last_owner_sequence: fleet.map_or(0, |fleet| last(&fleet.owner_sequences)),
        });
        let _publishing = self.publishing.lock().unwrap_or_else(PoisonError::into_inner);
        let records = fleet.map(|fleet| fleet.store.records().clone()).unwrap_or_default();
        let roster =
            Roster { is_partial: scope == Scope::Partial, ..Roster::of(state, self.cluster, is_caught_up) };
        let is_new_roster = *self.roster() != roster;
        // With other members, a partial excerpt has other records, even if nothing was written.
        if is_new_roster || !self.records.borrow().has_versions_of(&records) {
            self.records.send_replace(Arc::new(Records { is_caught_up, ..records }));
        }
        if is_new_roster {
            self.used_invitations.send_replace(used_invitations(state));
            self.roster.send_replace(Arc::new(roster));
        }
        self.revision.send_replace(state.revision());
    }
}

fn used_invitations(state: &State) -> UsedInvitations {
    state.fleet.as_ref().map(|fleet| fleet.invitations.clone()).unwrap_or_default()
}

impl Views {
    pub(crate) fn state(&self) -> (Arc<Records>, Arc<Roster>) {
        let _publishing = self.publishing.lock().unwrap_or_else(PoisonError::into_inner);
        (Arc::clone(&self.records.borrow()), Arc::clone(&self.roster.borrow()))
    }
}
