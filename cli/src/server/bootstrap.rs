//! Makes a node a member of the cluster that its seeds belong to. The first seed creates that cluster if no other seed
//! answers.
//!
//! `dwcp server` does this in the background, because a container runtime may publish a node's address only after the
//! container has started, and a member admits a node only if it can dial that address.
use std::path::PathBuf;
use std::time::Duration;

use dwcp_api::client::{Client, Endpoint};
use dwcp_api::{ClusterEntryRequest, ClusterMembers, OwnerKeySecret};
use tokio::net::{TcpStream, lookup_host};
use tokio::time::{Instant, sleep, timeout};

use crate::endpoint::is_served;
use crate::exit::{CliError, Code};

/// The cluster to create or join.
pub(crate) struct Bootstrap {
    /// The cluster addresses of some of the nodes.
    pub(crate) seeds: Vec<String>,
    pub(crate) key: OwnerKeySecret,
}

/// The result of trying to join.
enum Joined {
    Member(Box<ClusterMembers>),
    /// This node is the first seed, and no other seed accepts connections.
    Alone,
}

impl Bootstrap {
    pub(crate) const JOIN_TIMEOUT: Duration = Duration::from_secs(90);

    /// Joins the cluster, or creates it immediately. Does nothing on a member.
    pub(crate) async fn attempt(&self, client: &Client) -> Result<ClusterMembers, CliError> {
        match self.join(client).await? {
            Joined::Member(members) => Ok(*members),
            Joined::Alone => self.create(client).await,
        }
    }

    /// Tries until the node is a member. Control listens at one of `sockets` once it has started.
    pub(super) async fn keep_trying(self, sockets: Vec<PathBuf>) {
        let mut alone_since = None;
        let mut last_failure = String::new();
        loop {
            sleep(PAUSE).await;
            let Some(socket) = sockets.iter().find(|socket| is_served(socket)) else { continue };
            let client = Client::new(Endpoint::Unix(socket.clone()), Self::JOIN_TIMEOUT);
            let failure = match self.attempt_patiently(&client, &mut alone_since).await {
                Ok(members) => {
                    tracing::info!(members = members.members.len(), "the node is a member of its cluster");
                    return;
                }
                Err(failure) => failure,
            };
            if failure.message != last_failure {
                let hint = failure.hint.as_deref();
                tracing::warn!(reason = failure.message, hint, "the node is not in a cluster yet; retrying");
                last_failure = failure.message;
            }
        }
    }

    /// Like [`Self::attempt`], for a node whose network may still be incomplete. Such a node cannot reach a cluster
    /// that exists, and must not create a second one.
    async fn attempt_patiently(
        &self,
        client: &Client,
        alone_since: &mut Option<Instant>,
    ) -> Result<ClusterMembers, CliError> {
        // Any result other than being alone restarts the wait.
        let since = alone_since.take();
        if let Joined::Member(members) = self.join(client).await? {
            return Ok(*members);
        }
        let own = &self.seeds[0];
        // Kubernetes publishes a pod's address to DNS and to the network policies at the same time.
        if let Err(error) = lookup_host(own).await {
            return Err(CliError::general(format!("this node's address {own} does not resolve: {error}")));
        }
        let since = alone_since.insert(since.unwrap_or_else(Instant::now));
        if self.seeds.len() > 1 && since.elapsed() < ALONE_PERIOD {
            let message =
                format!("no other seed answers; this node creates the cluster after {ALONE_PERIOD:?}");
            return Err(CliError::general(message));
        }
        self.create(client).await
    }

    async fn join(&self, client: &Client) -> Result<Joined, CliError> {
        if let Ok(members) = client.cluster_members().await {
            return Ok(Joined::Member(members.into()));
        }
        let config = client.config().await?.config;
        let own =
            config["consensus.address"].as_str().filter(|address| !address.is_empty()).ok_or_else(|| {
                CliError::new(Code::Configuration, "consensus.address is not set")
                    .with_hint("set it to the address at which the other nodes reach this one")
            })?;
        let mut refusal = None;
        for seed in self.seeds.iter().filter(|seed| *seed != own) {
            if timeout(CONNECT_TIMEOUT, TcpStream::connect(seed))
                .await
                .is_ok_and(|connection| connection.is_ok())
            {
                match client.enter_cluster(&self.request(Some(seed.clone()))).await {
                    Ok(members) => return Ok(Joined::Member(members.into())),
                    Err(error) => refusal = Some(error),
                }
            }
        }
        match refusal {
            // A cluster may exist, so this node must not create a second one.
            Some(error) => Err(error.into()),
            None if self.seeds.first().is_some_and(|first| first == own) => Ok(Joined::Alone),
            None => Err(CliError::new(Code::Timeout, "none of the listed members is reachable").with_hint(
                "start the first one, and check that its consensus.address is spelled as in the list",
            )),
        }
    }

    async fn create(&self, client: &Client) -> Result<ClusterMembers, CliError> {
        Ok(client.enter_cluster(&self.request(None)).await?)
    }

    fn request(&self, peer: Option<String>) -> ClusterEntryRequest {
        ClusterEntryRequest { peer, owner_key: Some(self.key.clone()), ..Default::default() }
    }
}

/// How long the first seed looks for an existing cluster. Kubernetes' DNS caches a missing name for this long.
const ALONE_PERIOD: Duration = Duration::from_secs(30);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_secs(1);
