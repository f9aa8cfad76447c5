//! `dwcp cluster bootstrap`: forms a cluster of nodes that share an owner key, without an operator. Every node runs the
//! same command at each start.
use std::time::Duration;

use dwcp_api::client::Client;
use dwcp_api::{ClusterEntryRequest, ClusterMembers, OwnerKeySecret};
use tokio::net::TcpStream;
use tokio::time::{Instant, sleep, timeout};

use super::cluster_members::show;
use super::cluster_roster::read_owner_key;
use crate::arguments::OwnerKeyOption;
use crate::context::Context;
use crate::exit::{CliError, Code};

pub(super) async fn run(context: &Context, seeds: &[String], key: &OwnerKeyOption) -> Result<Code, CliError> {
    let key = read_owner_key(key)?.ok_or_else(|| CliError::usage("--owner-key FILE is missing"))?;
    let until = Instant::now() + context.timeout_or(TIMEOUT);
    loop {
        // The daemon may still be starting, so its socket is looked up each time.
        let result = async { attempt(&context.client_with_timeout(JOIN_TIMEOUT)?, seeds, &key).await };
        match result.await {
            Ok(members) => return show(context, &members).map(|()| Code::Ok),
            Err(error) if error.code == Code::Configuration || Instant::now() >= until => return Err(error),
            Err(_) => sleep(PAUSE).await,
        }
    }
}

async fn attempt(
    client: &Client,
    seeds: &[String],
    key: &OwnerKeySecret,
) -> Result<ClusterMembers, CliError> {
    if let Ok(members) = client.cluster_members().await {
        return Ok(members);
    }
    let config = client.config().await?.config;
    let own =
        config["consensus.address"].as_str().filter(|address| !address.is_empty()).ok_or_else(|| {
            CliError::new(Code::Configuration, "consensus.address is not set")
                .with_hint("set it to the address at which the other nodes reach this one")
        })?;
    let request = |peer| ClusterEntryRequest { peer, owner_key: Some(key.clone()), ..Default::default() };
    let mut refusal = None;
    for seed in seeds.iter().filter(|seed| *seed != own) {
        if timeout(CONNECT_TIMEOUT, TcpStream::connect(seed)).await.is_ok_and(|connection| connection.is_ok())
        {
            match client.enter_cluster(&request(Some(seed.clone()))).await {
                Ok(members) => return Ok(members),
                Err(error) => refusal = Some(error),
            }
        }
    }
    match refusal {
        // A cluster may exist, so this node must not create a second one.
        Some(error) => Err(error.into()),
        None if seeds.first().is_some_and(|first| first == own) => {
            Ok(client.enter_cluster(&request(None)).await?)
        }
        None => Err(CliError::new(Code::Timeout, "none of the listed members is reachable").with_hint(
            "start the first one, and check that its consensus.address is spelled as in the list",
        )),
    }
}

const TIMEOUT: Duration = Duration::from_secs(300);
const JOIN_TIMEOUT: Duration = Duration::from_secs(90);
const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
const PAUSE: Duration = Duration::from_secs(1);
