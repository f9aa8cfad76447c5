//! Creates a [`Replica`] for a protocol. The driver does not depend on the protocol after this call.
use alloc::boxed::Box;
use alloc::sync::Arc;

use crate::bullshark::Bullshark;
use crate::config::Config;
use crate::core::Core;
use crate::crypto::Crypto;
use crate::epoch_config::ProtocolKind;
use crate::io::{Corrupt, Replica, Start};
use crate::pbft::Pbft;
use crate::probft::ProBft;
use crate::raft::Raft;
use crate::replica::Node;
use crate::types::Time;

/// Arguments of [`start`].
#[derive(Debug)]
pub struct Parts {
    /// Its settings.
    pub config: Config,
    /// Its keys.
    pub crypto: Box<dyn Crypto>,
    /// The records found on disk.
    pub start: Start,
    /// The initial state: the previous epoch's last snapshot. `None` in a cluster's first epoch.
    pub origin: Option<Arc<[u8]>>,
}

/// Starts a replica of the given protocol.
///
/// # Errors
/// [`Corrupt`] if a record is corrupt. Start the replica again with [`Start::Lost`].
pub fn start(kind: ProtocolKind, parts: Parts, now: Time) -> Result<Box<dyn Replica>, Corrupt> {
    start_core(kind, Core::new(parts.config, parts.crypto, parts.origin), parts.start, now)
}

/// A replica with a deliberate bug.
///
/// # Errors
/// As [`start`].
#[cfg(feature = "mutations")]
pub fn start_mutant(
    kind: ProtocolKind,
    parts: Parts,
    now: Time,
    mutation: Option<crate::mutation::Mutation>,
) -> Result<Box<dyn Replica>, Corrupt> {
    let mut core = Core::new(parts.config, parts.crypto, parts.origin);
    core.mutate(mutation);
    start_core(kind, core, parts.start, now)
}

fn start_core(kind: ProtocolKind, core: Core, start: Start, now: Time) -> Result<Box<dyn Replica>, Corrupt> {
    Ok(match kind {
        ProtocolKind::Pbft | ProtocolKind::TPbft => Box::new(Node::<Pbft>::start(core, now, start)?),
        ProtocolKind::Raft => Box::new(Node::<Raft>::start(core, now, start)?),
        ProtocolKind::ProBft => Box::new(Node::<ProBft>::start(core, now, start)?),
        ProtocolKind::Bullshark => Box::new(Node::<Bullshark>::start(core, now, start)?),
    })
}
