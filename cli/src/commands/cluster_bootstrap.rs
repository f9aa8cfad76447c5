//! `dwcp cluster bootstrap` and `dwcp server --bootstrap`: form a cluster of nodes that share an owner key, without an
//! operator. Every node runs the same command at each start.
use std::time::Duration;

use dwcp_api::client::ClientError;
use dwcp_api::{ClusterBootstrapRequest, ClusterMembers, Problem};
use tokio::time::{Instant, sleep};

use super::cluster_members::show;
use super::cluster_roster::read_owner_key;
use crate::arguments::{OwnerKeyOption, Server};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::server::{self, Bootstrap};

pub(super) async fn run(context: &Context, seeds: &[String], key: &OwnerKeyOption) -> Result<Code, CliError> {
    let key = read_owner_key(key)?.ok_or_else(|| CliError::usage("--owner-key FILE is missing"))?;
    let request = ClusterBootstrapRequest { seeds: seeds.to_vec(), owner_key: key };
    let until = Instant::now() + context.timeout_or(TIMEOUT);
    loop {
        match attempt(context, &request).await {
            Ok(members) => return show(context, &members).map(|()| Code::Ok),
            Err(error) if error.code == Code::Configuration || Instant::now() >= until => return Err(error),
            Err(_) => sleep(PAUSE).await,
        }
    }
}

async fn attempt(context: &Context, request: &ClusterBootstrapRequest) -> Result<ClusterMembers, CliError> {
    // The daemon may still be starting, so its socket is looked up each time.
    let client = context.client_with_timeout(TIMEOUT)?;
    // A member needs no request that changes anything, and its daemon may predate the route.
    if let Ok(members) = client.accepting_partial_roster().cluster_members().await {
        return Ok(members);
    }
    client.bootstrap_cluster(request).await.map_err(|error| match &error {
        ClientError::Refused(problem) if problem.kind == Problem::CONFIGURATION => {
            CliError::new(Code::Configuration, error.to_string())
        }
        _ => error.into(),
    })
}

/// Runs `dwcp server`. The key is read first, so that an unusable one is refused before the node starts.
pub(super) async fn serve(context: &Context, arguments: &Server) -> Result<Code, CliError> {
    let key = read_owner_key(&OwnerKeyOption { owner_key: arguments.owner_key.clone() })?;
    let request =
        key.map(|owner_key| ClusterBootstrapRequest { seeds: arguments.bootstrap.clone(), owner_key });
    server::run(context, arguments, request.as_ref().map(Bootstrap::new)).await
}

const TIMEOUT: Duration = Duration::from_secs(300);
const PAUSE: Duration = Duration::from_secs(1);
