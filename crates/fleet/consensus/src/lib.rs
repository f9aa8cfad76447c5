//! Total ordering of transactions with PBFT, Bullshark, T-PBFT, ProBFT or Raft over a shared core.
//!
//! The crate is sans-io: it uses no clock, socket, file, thread or source of randomness. The driver (or the simulator
//! in `tests/`) supplies [`Input`]s and performs [`Output`]s, following the rule on [`Replica`]. All protocols order
//! the IDs of batches that a quorum stores, so payload is sent once and ordering never waits for it.
#![no_std]

extern crate alloc;

mod batch;
mod batch_ref;
mod batch_verify;
mod bullshark;
#[cfg(feature = "mutations")]
mod byzantine;
mod config;
mod core;
mod crypto;
mod ed25519;
mod epoch_config;
mod epochs;
mod factory;
mod io;
#[cfg(feature = "mutations")]
mod mutation;
mod pbft;
mod probft;
mod raft;
mod replica;
mod sampling;
mod shared_bytes;
mod types;
mod votes;
mod wire;

pub use crate::core::commands::REPLICA_CLIENTS_FIRST;
pub use crate::core::executed_log::WINDOW as CLIENT_WINDOW;
pub use batch::{Batch, BatchId};
pub use batch_ref::BatchRef;
pub use batch_verify::{SignedBytes, verify_batch};
#[cfg(feature = "mutations")]
pub use byzantine::{ByzantineBehaviour, reencoded, start_byzantine, term_voted_in};
pub use config::{Config, MILLISECOND};
pub use crypto::{Certificate, Check, Crypto, RandomProof, Signature, Signed};
pub use ed25519::{BadKey, Ed25519};
pub use epoch_config::{ABOUT_BYTES_MAX, EpochConfig, Member, ProtocolKind, PublicKeys, Rotation};
#[cfg(feature = "mutations")]
pub use epochs::falsify_origin;
pub use epochs::{Anchor, EpochParts, Epochs, ReplicaFactory};
#[cfg(feature = "mutations")]
pub use factory::start_mutant;
pub use factory::{Parts, start};
pub use io::{
    Apply, Began, Corrupt, Ended, Evidence, Input, Key, Output, Probable, Reached, RejectReason, Replica,
    StableCheckpoint, Stage, Start, Stats,
};
#[cfg(feature = "mutations")]
pub use mutation::Mutation;
#[cfg(feature = "mutations")]
pub use probft::is_probable;
pub use sampling::{Sampling, SamplingRule};
pub use shared_bytes::{Buffers, Bytes};
pub use types::{Committee, Digest, REPLICAS_MAX, ReplicaId, Time, TransactionId};
pub use wire::{BLOB_BYTES_MAX, Reader, Wire, WireError};
