//! The wave in an order's terms. The author copies it from the record of the release, and another member changes it
//! to resume a halted release. An author of version 0.4.0 has stored the wave only here.
use serde::{Deserialize, Serialize};

use super::ledger::Ledger;
use crate::rollout::steps::Step;

/// How far the waves have come.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Wave {
    /// The index of the current step. It is the number of steps once the last one has passed.
    pub step: u8,
    /// The rank up to which an author of version 0.4.0 or 0.5.0 has admitted the sites.
    pub rank_max: u64,
    /// The number of failed hooks that do not halt the release.
    pub accepted_failures: u16,
    /// The same for sites that became unreachable while they switched.
    pub accepted_losses: u16,
}

impl Wave {
    pub(super) fn is_initial(&self) -> bool {
        *self == Self::default()
    }
}

impl Ledger {
    /// The current step, unless the release has no waves or has passed them all.
    pub fn current_step(&self) -> Option<Step> {
        self.order.waves().steps.get(usize::from(self.terms.wave.step)).copied()
    }
}
