//! The errors of cluster operations and commands. Their messages are shown to the operator.
use std::borrow::Cow;
use std::net::SocketAddr;

use dwcp_sys::identity::IdentityError;

use crate::store::StoreError;

/// Why a cluster operation failed.
#[derive(Debug, thiserror::Error)]
pub enum ClusterError {
    /// This node is already a member.
    #[error("this node is already in a cluster; run `dwcp cluster leave` first")]
    Member,
    /// The member cannot start. The fields are the reason and the path of its records.
    #[error(
        "this node is in a cluster, but its member cannot start: {0}. Control retries every few seconds; do not \
         delete its records in {1}"
    )]
    StartFailed(String, String),
    /// This node is not a member.
    #[error("this node is not in a cluster; create one with `dwcp cluster init`, or run `dwcp cluster join`")]
    NotMember,
    /// The node's certificate cannot be loaded or created.
    #[error("{0}")]
    Identity(#[from] IdentityError),
    /// The member's records cannot be used.
    #[error("{0}")]
    Store(#[from] StoreError),
    /// The consensus port cannot be bound.
    #[error(
        "cannot listen for members on {address}: {error}. Free the port (see `ss -ltnp`), or set consensus.listen"
    )]
    Listen {
        /// The listen address.
        address: SocketAddr,
        /// The underlying error.
        error: std::io::Error,
    },
    /// The member that issued the join token is unreachable.
    #[error("cannot contact {peer}: {error}. Check that it is the member that issued the token")]
    Peer {
        /// The member's address.
        peer: String,
        /// The underlying error.
        error: std::io::Error,
    },
    /// No member is reachable. The field lists the addresses and their errors.
    #[error("cannot contact a member ({0}). Check that one is running, and open its port to this node")]
    NoContact(String),
    /// The service at this address does not speak the cluster's protocol.
    #[error(
        "another service answers at {0}, or a version of DWCP that needs an upgrade: members listen at \
         `consensus.listen`, usually port 6000"
    )]
    Foreign(String),
    /// The cluster refused the join request, for this reason.
    #[error("not admitted: {0}")]
    Refused(String),
    /// The member could not dial the joining node, for this reason. The node can still join without an address.
    #[error("not admitted: {0}")]
    NotReachable(String),
    /// A command has no result.
    #[error("{0}")]
    Submit(#[from] SubmitError),
    /// A signed action failed.
    #[error("{0}")]
    Write(#[from] WriteError),
    /// The owner key's file cannot be read or written.
    #[error("cannot access the owner key in {file}: {error}")]
    OwnerKeyFile {
        /// The file.
        file: String,
        /// The underlying error.
        error: std::io::Error,
    },
    /// The other members did not confirm the removal of this node.
    #[error(
        "{0}. `dwcp cluster leave --force` leaves anyway; this node then counts towards the quorum until it is removed"
    )]
    LeaveFailed(SubmitError),
    /// The request is invalid in the current state, for this reason.
    #[error("{0}")]
    Impossible(String),
    /// The system's random number generator failed.
    #[error("cannot read random bytes: {0}")]
    Random(std::io::Error),
    /// TLS cannot be set up.
    #[error("{0}")]
    Tls(#[from] rustls::Error),
}

/// Why a command has no result.
#[derive(Debug, thiserror::Error)]
pub enum SubmitError {
    /// This node has too many pending commands.
    #[error("too many pending cluster commands on this node (the limit is 128); retry later")]
    Busy,
    /// The key or the value exceeds its limit.
    #[error("the command is too large: a key is limited to 128 bytes and a value to 8192 bytes")]
    TooLarge,
    /// No decision arrived in time, although a quorum is connected.
    #[error(
        "the cluster did not decide in time: more than a third of its voters may be down. The command may \
         still be applied"
    )]
    Timeout,
    /// No decision arrived in time, and too few members are connected.
    #[error(
        "the cluster has no quorum: {needed} of {voters} members must respond in time. Reachable: {reached}; \
         unreachable: {missing}. The command may still be applied"
    )]
    NoQuorum {
        /// The size of a quorum.
        needed: usize,
        /// The number of voting members.
        voters: usize,
        /// The names of the connected members.
        reached: String,
        /// The names of the other members.
        missing: String,
    },
    /// This voter cannot write its records, for this reason.
    #[error("{0}")]
    Unwritable(String),
    /// This node is no longer a member.
    #[error("this node was removed from the cluster; run `dwcp cluster leave`, then join again")]
    Removed,
}

/// Why a record write or another signed action failed.
#[derive(Debug, thiserror::Error)]
pub enum WriteError {
    /// A condition does not hold. The local records already show the newer state.
    #[error("another change was applied first; retry")]
    Conflict,
    /// The action is invalid, for this reason.
    #[error("{0}")]
    Rejected(Cow<'static, str>),
    /// The action was not submitted, for this reason. It will not be applied.
    #[error("{0}. Nothing was changed")]
    NoQuorum(String),
    /// The action has no result, and may still be applied.
    #[error("{0}")]
    InDoubt(SubmitError),
}

/// Why a call to a member has no answer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CallError {
    /// No member has this replica ID.
    #[error("the node is not a member of the cluster")]
    UnknownMember,
    /// There is no connection to the member.
    #[error("the member is unreachable")]
    Unreachable,
    /// The member does not run the service.
    #[error("the member does not offer this service; it may still be starting")]
    NoService,
    /// A quota is used up.
    #[error("too many calls to the member are unanswered (the limit is 32); retry later")]
    Busy,
    /// The request or the answer exceeds its limit.
    #[error("the call exceeds the limit of 256 KiB for a request or 512 KiB for an answer")]
    TooLarge,
    /// The service dropped the call.
    #[error("the member discarded the request")]
    Dropped,
    /// No answer arrived in time.
    #[error("the member did not answer in time")]
    Timeout,
}
