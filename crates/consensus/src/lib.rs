//! Total ordering of transactions with PBFT, Bullshark, T-PBFT, ProBFT or Raft over a shared core.
//!
//! The crate is sans-io: it uses no clock, socket, file, thread or source of randomness. The driver (or the simulator
//! in `tests/`) supplies [`Input`]s and performs [`Output`]s, following the rule on [`Replica`]. All protocols order
//! the IDs of batches that a quorum stores, so payload is sent once and ordering never waits for it.
#![no_std]

extern crate alloc;

mod batch;
mod bullshark;
mod bytes;
mod checkpoint;
mod commands;
mod config;
mod core;
mod crypto;
mod ed25519;
mod epochs;
#[cfg(feature = "mutations")]
mod hostile;
mod io;
mod ledger;
mod mempool;
#[cfg(feature = "mutations")]
mod mutation;
mod node;
mod pbft;
mod plan;
mod probft;
mod raft;
mod start;
mod together;
mod trust;
mod types;
mod votes;
mod wire;

pub use batch::{Batch, BatchId, BatchRef};
pub use bytes::{Buffers, Bytes};
pub use commands::REPLICA_CLIENTS_FIRST;
pub use config::{Config, MILLISECOND};
pub use crypto::{Certificate, Check, Crypto, RandomProof, Signature, Signed};
pub use ed25519::{BadKey, Ed25519, PublicKeys};
#[cfg(feature = "mutations")]
pub use epochs::falsify_origin;
pub use epochs::{Anchor, EpochParts, Epochs, ReplicaFactory};
#[cfg(feature = "mutations")]
pub use hostile::{ByzantineBehaviour, reencoded, start_byzantine, term_voted_in};
pub use io::{
    Apply, Began, Corrupt, Ended, Evidence, Input, Key, Output, Probable, Reached, RejectReason, Replica,
    StableCheckpoint, Stage, Start, Stats,
};
pub use ledger::WINDOW as CLIENT_WINDOW;
#[cfg(feature = "mutations")]
pub use mutation::Mutation;
pub use plan::{ABOUT_BYTES_MAX, EpochConfig, Member, ProtocolKind, Rotation};
#[cfg(feature = "mutations")]
pub use probft::is_probable;
pub use probft::{Sampling, SamplingRule};
#[cfg(feature = "mutations")]
pub use start::start_mutant;
pub use start::{Parts, start};
pub use together::{SignedBytes, verify_batch};
pub use types::{Committee, Digest, REPLICAS_MAX, ReplicaId, Time, TransactionId};
pub use wire::{BLOB_BYTES_MAX, Reader, Wire, WireError};
