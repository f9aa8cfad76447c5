//! What the core and the dataplane's swarm thread tell each other.
#![expect(missing_docs, reason = "the fields are those of `dwcp_abi::ipc`, which documents them")]
mod parts;
mod pool;
mod releases;

pub use parts::*;
pub use pool::{FoundDamage, VerifyResult, VerifyStep};
pub use releases::{NO_DIGEST, ReleaseReport, SwitchRequest, Trees};
