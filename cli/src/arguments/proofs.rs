//! Arguments of `proofs`.
use std::path::PathBuf;

use clap::{Subcommand, ValueHint};
use dwcp_sys::identity::Fingerprint;

/// Subcommands of `proofs`.
#[derive(Debug, Subcommand)]
pub(crate) enum Proofs {
    /// List the proofs that this node has got and given (the default)
    List,
    /// Copy a proof from this node into a new directory
    Export {
        /// The name of a proof, or the ID of a transfer that this node has sent
        #[arg(value_name = "NAME|ID")]
        name: String,
        /// The directory to create
        #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
        into: PathBuf,
    },
    /// Check a proof's signature, and print what it states
    ///
    /// It needs no node. It exits with 6 if the proof is partial, or if a file of --against differs.
    Verify {
        /// The directory of the proof
        #[arg(value_name = "DIR", value_hint = ValueHint::DirPath)]
        proof: PathBuf,
        /// The receiver's fingerprint, as `dwcp identity` prints it there
        #[arg(long, value_name = "FINGERPRINT")]
        signer: Fingerprint,
        /// Also compare the listed files with those in this directory
        #[arg(long, value_name = "DIR", value_hint = ValueHint::DirPath)]
        against: Option<PathBuf>,
    },
    /// Print the key with which this node signs, as a line for ssh-keygen's file of allowed signers
    Key,
}
