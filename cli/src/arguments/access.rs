//! Arguments of `auth` and `cert`.
use std::path::PathBuf;
use std::time::Duration;

use clap::builder::PossibleValuesParser;
use clap::{Args, Subcommand, ValueEnum};

use crate::units::parse_duration;

/// Subcommands of `auth`.
#[derive(Debug, Subcommand)]
pub(crate) enum Auth {
    /// Manage API keys, used as `Authorization: Bearer` at api.tls_listen
    Key {
        #[command(subcommand)]
        command: Option<AuthKey>,
    },
    /// Same as `auth key list`; the node keeps no list of tokens
    List,
    /// Issue a token: it works like an API key and expires within security.jwt_ttl
    Token(TokenArguments),
    /// Replace the token signing key, which invalidates all existing tokens
    Rotate,
}

/// Subcommands of `auth key`.
#[derive(Debug, Subcommand)]
pub(crate) enum AuthKey {
    /// Create a key and print it; it is shown only once
    Create {
        /// Name of the client that will use the key
        #[arg(long)]
        name: String,
        /// Role of the key
        #[arg(long, value_enum)]
        role: RoleName,
        /// Lifetime of the key, such as 720h [default: never expires]
        #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
        ttl: Option<Duration>,
        /// Create no key if an unexpired one has this name; fail if its role or lifetime differs
        #[arg(long)]
        if_missing: bool,
    },
    /// List the keys, without their secrets (the default)
    List,
    /// Revoke a key
    Revoke {
        /// Key ID
        id: String,
    },
}

/// Roles of API keys.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub(crate) enum RoleName {
    /// Read-only access
    Read,
    /// Also start and cancel transfers, reset circuit breakers, and drain
    Operate,
    /// Full access
    Admin,
}

/// Arguments of `auth token`.
#[derive(Debug, Args)]
pub(crate) struct TokenArguments {
    /// Name of the client that will use the token
    #[arg(long)]
    pub(crate) name: String,
    /// Role of the token
    #[arg(long, value_enum)]
    pub(crate) role: RoleName,
    /// Lifetime of the token [default and maximum: security.jwt_ttl]
    #[arg(long, value_name = "DURATION", value_parser = parse_duration)]
    pub(crate) ttl: Option<Duration>,
}

/// Subcommands of `cert`.
#[derive(Debug, Subcommand)]
pub(crate) enum Cert {
    /// List the certificates and their expiry dates (the default)
    List,
    /// Show the certificates in detail
    Show {
        /// Show only this certificate
        #[arg(value_parser = PossibleValuesParser::new(["server", "ca"]))]
        name: Option<String>,
    },
    /// Check the certificates; exits 1 if a problem locks out clients or admits unauthorized ones
    Check,
    /// Generate a new key and certificate for the same names as the current one
    Renew(Renew),
}

/// Arguments of `cert renew`.
#[derive(Debug, Args)]
pub(crate) struct Renew {
    /// Host name or address to certify; repeatable [default: those of the current certificate, else this host's;
    /// without --ca, also the node's address in its cluster]
    #[arg(long, value_name = "HOST")]
    pub(crate) name: Vec<String>,
    /// Validity in days
    #[arg(long, value_name = "N", default_value_t = 90, value_parser = clap::value_parser!(u16).range(1..=825))]
    pub(crate) days: u16,
    /// Certificate of the CA to sign with
    #[arg(long, value_name = "FILE", requires = "ca_key")]
    pub(crate) ca: Option<PathBuf>,
    /// Private key of the CA
    #[arg(long, value_name = "FILE", requires = "ca")]
    pub(crate) ca_key: Option<PathBuf>,
    /// Self-sign even if the current certificate is signed by a CA
    #[arg(long, conflicts_with = "ca")]
    pub(crate) self_signed: bool,
    /// Configuration file that specifies the certificate paths [default: the running node's, then $DWCP_CONFIG, then
    /// /etc/dwcp]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// State directory of a stopped node, or of the node with --config
    #[arg(long, value_name = "DIR", env = "DWCP_STATE_DIR", hide_env_values = true)]
    pub(crate) state_dir: Option<PathBuf>,
    /// Keep an existing certificate; fail if it lacks a --name or has another signer
    #[arg(long)]
    pub(crate) if_missing: bool,
    /// Show what would be done without doing it
    #[arg(long)]
    pub(crate) dry_run: bool,
}
