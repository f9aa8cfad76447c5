//! The record store for simulators that replace consensus.
use crate::error::WriteError;
use crate::fleet_state::Signer;
use crate::fleet_state::record_store::RecordStore;
use crate::outcome::Outcome;
use crate::record_write::RecordWrite;
use crate::records::Records;
use crate::roster::Roster;

/// The records of a simulated cluster. It applies writes by the state machine's rules, without consensus or signatures.
#[derive(Debug, Clone, Default)]
pub struct SimulatedRecords(RecordStore);

impl SimulatedRecords {
    /// Applies the write of the member with the fingerprint `signer`.
    pub fn write(
        &mut self,
        signer: [u8; 32],
        write: &RecordWrite,
        roster: &Roster,
    ) -> Result<(), WriteError> {
        let operations = write.encode().map_err(|reason| WriteError::Rejected(reason.into()))?;
        let is_member = |fingerprint: &[u8; 32]| roster.by_fingerprint(fingerprint).is_some();
        self.0.write(Signer::Member(signer), &operations, is_member).map_err(|outcome| match outcome {
            Outcome::Rejected(reason) => WriteError::Rejected(reason.into()),
            _ => WriteError::Conflict,
        })
    }

    /// The records as a member sees them that has caught up.
    pub fn records(&self) -> Records {
        Records { is_caught_up: true, ..self.0.records().clone() }
    }
}
