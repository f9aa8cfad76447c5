//! A cluster: nodes that agree on members, protocol and a map of values. This node may be a member of one; without it
//! everything else works the same.
//!
//! [`Cluster`] begins, joins and leaves, and hands commands to the [`driver`]'s thread. HTTP is the only caller.
pub(crate) mod adapt;
mod candidate;
pub(crate) mod common;
mod doorkeeper;
mod driver;
mod inlets;
mod links;
#[cfg(test)]
mod links_tests;
mod mailbox;
mod names;
mod reached;
pub(crate) mod resuming;
mod running;
pub(crate) mod seconding;
mod sessions;
mod state;
mod store;
mod tls;
mod token;
mod values;
mod view;
mod wishes;

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dwcp_abi::wire::{ClusterAdmitted, ClusterFrameKind};
use dwcp_consensus::{Anchor, Digest, Member, Plan, ProtocolKind, ReplicaId, Rotation};
use dwcp_sys::identity::{Identity, IdentityError};

pub(crate) use candidate::About;
use candidate::{Candidate, Keys};
pub(crate) use reached::reached_at;
pub(crate) use running::Running;
pub(crate) use state::{Outcome, ROLLOUT_PERCENT, SETTINGS, is_key};
pub(crate) use store::StoreError;
use tls::Tls;
pub(crate) use token::Token;
pub(crate) use values::Value;
pub(crate) use view::{LATENCY_BOUNDS_S, Latency, MESSAGES, View};

/// This node's part in a cluster, if it has any.
#[derive(Debug)]
pub(crate) struct Cluster {
    directory: PathBuf,
    running: Mutex<Option<Arc<Running>>>,
    /// How this node asked to be a member last, and was not admitted yet.
    asked: Mutex<Option<Candidate>>,
    /// What keeps a member from its part for now.
    obstacle: Mutex<Option<String>>,
    /// One of begin, join and leave at a time.
    changing: tokio::sync::Mutex<()>,
}

/// Whether the members agree, as health wants it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Agreement {
    /// The last probe came through.
    Decides,
    /// None had the time to.
    Starts,
    /// Why not.
    Fails(String),
}

/// Why something about the cluster was not done.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ClusterError {
    #[error("this node is a member of a cluster already: `dwcp cluster leave` first")]
    Member,
    #[error(
        "this node is a member of a cluster and cannot take its part for now: {0}. It is tried again every few seconds; its \
         records in {1} are worth keeping"
    )]
    Held(String, String),
    #[error("this node is in no cluster: `dwcp cluster init` begins one, `dwcp cluster join` joins one")]
    Alone,
    #[error("{0}")]
    Identity(#[from] IdentityError),
    #[error("{0}")]
    Store(#[from] StoreError),
    #[error(
        "members cannot be heard on {address}: {error}. `ss -ltnp` says who has the port; free it, or set consensus.listen"
    )]
    Listen { address: SocketAddr, error: std::io::Error },
    #[error("{peer} cannot be asked: {error}. The token names the member that made it: is it that one?")]
    Peer { peer: String, error: std::io::Error },
    #[error("another service answers at {0}: members listen at `consensus.listen`, usually port 6000")]
    Foreign(String),
    #[error("not admitted: {0}")]
    Refused(String),
    #[error("{0}")]
    Submit(#[from] SubmitError),
    #[error(
        "{0}. `dwcp cluster leave --force` goes without asking; the others count this node until they remove it"
    )]
    Unheard(SubmitError),
    #[error("{0}")]
    Impossible(String),
    #[error("no random bytes: {0}")]
    Random(std::io::Error),
    #[error("{0}")]
    Tls(#[from] rustls::Error),
}

/// Why a command got no answer.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SubmitError {
    #[error("too many pending cluster commands on this node (the limit is 128); retry later")]
    Busy,
    #[error("the command is too large: a key is limited to 128 bytes and a value to 8192 bytes")]
    TooLarge,
    #[error(
        "the cluster did not decide in time: more than a third of it may be away. Whether the command will be applied is open"
    )]
    Late,
    #[error(
        "no majority of the cluster answers in time: {needed} of {voters} members have to. Reached: {reached}; not \
         reached: {missing}. Whether the command will be applied is open"
    )]
    Apart { needed: usize, voters: usize, reached: String, missing: String },
    #[error("the others let this node go: `dwcp cluster leave`, then join again")]
    LetGo,
}

/// What a command came to.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Answer {
    Outcome(Outcome),
    /// The value after everything that was applied before.
    Value(Option<Value>),
    /// It was applied before, and what it came to then is forgotten.
    Repeated,
}

impl Cluster {
    /// A node that keeps its records in a directory, and has begun nothing yet.
    pub(crate) fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            running: Mutex::default(),
            asked: Mutex::default(),
            obstacle: Mutex::default(),
            changing: tokio::sync::Mutex::default(),
        }
    }

    /// The state directory.
    pub(crate) fn directory(&self) -> &Path {
        &self.directory
    }

    fn file(&self) -> PathBuf {
        self.directory.join("cluster.db")
    }

    fn slot(&self) -> MutexGuard<'_, Option<Arc<Running>>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The member, where this node is one.
    pub(crate) fn member(&self) -> Result<Arc<Running>, ClusterError> {
        self.slot().clone().ok_or_else(|| match self.obstacle() {
            Some(obstacle) => self.held(obstacle),
            None => ClusterError::Alone,
        })
    }

    /// Begins a cluster of one.
    pub(crate) async fn init(
        &self,
        about: &About,
        listen: SocketAddr,
        protocol: ProtocolKind,
        rotation: Option<Rotation>,
    ) -> Result<(), ClusterError> {
        let _one_at_a_time = self.changing.lock().await;
        self.is_alone()?;
        let node = Identity::load_or_create(&self.directory)?;
        let (Keys { signing, random, public }, cluster) = (Keys::generate()?, candidate::secret()?);
        let about = about.encoded(node.fingerprint())?;
        let member = Member { replica: ReplicaId(0), keys: public, about: about.into() };
        let plan = Plan::composed(0, protocol, vec![member], rotation);
        let plan = plan.ok_or_else(|| ClusterError::Impossible("this makes no plan of an epoch".into()))?;
        let anchor = Anchor { plan, position: 0, origin: Digest::default() };
        let identity = store::Identity { replica: 0, cluster, signing, random, anchor };
        store::Store::create(&self.file(), &identity)?;
        let begun = self.run(identity, listen).await;
        if begun.is_err() {
            // Nobody else knows of this cluster: the next try begins another one.
            store::remove(&self.file())?;
        }
        begun
    }

    /// Asks a member that made a token to be admitted.
    pub(crate) async fn join(
        &self,
        about: &About,
        listen: SocketAddr,
        peer: &str,
        token: &Token,
    ) -> Result<(), ClusterError> {
        let _one_at_a_time = self.changing.lock().await;
        self.is_alone()?;
        let node = Identity::load_or_create(&self.directory)?;
        let candidate = self.candidate(&node, about.encoded(node.fingerprint())?)?;
        let listener = doorkeeper::bind(listen).await?;
        let (admitted, anchor) = match candidate.ask(&Tls::new(&node), listener, peer, token).await? {
            (ClusterFrameKind::Admitted, body) => candidate::read_admitted(&body)?,
            (_, reason) => return Err(ClusterError::Refused(String::from_utf8_lossy(&reason).into_owned())),
        };
        let Keys { signing, random, public } = candidate.keys;
        let mine = anchor.plan.members.iter().find(|member| member.replica.0 == admitted.replica);
        if mine.is_none_or(|mine| mine.keys != public) {
            return Err(ClusterError::Refused("the epoch that was answered does not know this node".into()));
        }
        let ClusterAdmitted { cluster, replica } = admitted;
        let identity = store::Identity { replica, cluster, signing, random, anchor };
        store::Store::create(&self.file(), &identity)?;
        self.asked.lock().unwrap_or_else(PoisonError::into_inner).take();
        self.run(identity, listen).await
    }

    /// How this node asks. Where it asked lately and one member was not enough, it says the same to the next one.
    fn candidate(&self, node: &Identity, about: Vec<u8>) -> Result<Candidate, ClusterError> {
        let mut asked = self.asked.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(candidate) = asked.as_ref().filter(|candidate| candidate.may_ask_again(&about)) {
            return Ok(candidate.clone());
        }
        Ok(asked.insert(Candidate::new(node, about)?).clone())
    }

    /// Has the others let this node go, if they decide that in time; then it is alone. The last member just ends the
    /// cluster.
    pub(crate) async fn leave(&self, patience: Duration) -> Result<(), ClusterError> {
        let _one_at_a_time = self.changing.lock().await;
        let running = self.member()?;
        let members = running.view().plan.map_or(0, |plan| plan.members.len());
        if members > 1 && !running.is_let_go() {
            let answer = tokio::time::timeout(patience, running.remove(running.me)).await;
            match answer.unwrap_or_else(|_| Err(running.late())) {
                Ok(Answer::Outcome(Outcome::Impossible(why))) => {
                    return Err(ClusterError::Impossible(why.into()));
                }
                Ok(Answer::Outcome(Outcome::Wanted(support))) => {
                    return Err(ClusterError::Impossible(support.to_string()));
                }
                Ok(Answer::Outcome(_) | Answer::Value(_) | Answer::Repeated) | Err(SubmitError::LetGo) => {}
                Err(error) => return Err(ClusterError::Unheard(error)),
            }
            // The others may still need to hear how the epoch ended.
            tokio::time::sleep(Duration::from_secs(1)).await;
        }
        self.end()
    }

    /// Ends this node's part without a word to the others, whether it can take it or not: the way out of a cluster that
    /// cannot decide any more.
    pub(crate) async fn forget(&self) -> Result<(), ClusterError> {
        let _one_at_a_time = self.changing.lock().await;
        if self.slot().is_none() && !self.file().exists() {
            return Err(ClusterError::Alone);
        }
        self.end()
    }

    /// This node is no member any more.
    fn end(&self) -> Result<(), ClusterError> {
        self.stop();
        store::remove(&self.file())?;
        *self.obstacle.lock().unwrap_or_else(PoisonError::into_inner) = None;
        Ok(())
    }

    /// Ends the threads; the node stays a member.
    pub(crate) fn stop(&self) {
        let running = self.slot().take();
        if let Some(running) = running {
            running.stop();
        }
    }

    /// Whether the members agree; `None` where this node is alone.
    pub(crate) fn agreement(&self) -> Option<Agreement> {
        let Some(running) = self.slot().clone() else { return self.obstacle().map(Agreement::Fails) };
        let view = running.view();
        Some(match (view.trouble, view.is_deciding, view.failures) {
            (Some(trouble), ..) => Agreement::Fails(trouble),
            (None, true, _) => Agreement::Decides,
            (None, false, 0) => Agreement::Starts,
            (None, false, _) if running.is_let_go() => Agreement::Fails(SubmitError::LetGo.to_string()),
            (None, false, _) => {
                Agreement::Fails("a probe was not decided within 15 s: too many members are away".into())
            }
        })
    }

    /// Records of a member are never replaced, whether it takes its part or not: the others know it by them.
    fn is_alone(&self) -> Result<(), ClusterError> {
        if self.slot().is_some() {
            return Err(ClusterError::Member);
        }
        match store::Store::open(&self.file())? {
            None => Ok(()),
            Some(_) => Err(self.held(self.obstacle().unwrap_or_else(|| "it is just starting".into()))),
        }
    }

    async fn run(&self, identity: store::Identity, listen: SocketAddr) -> Result<(), ClusterError> {
        let node = Identity::load_or_create(&self.directory)?;
        *self.slot() = Some(Running::start(&self.file(), identity, &node, listen).await?);
        Ok(())
    }
}
