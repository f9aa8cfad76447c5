//! `dwcp cluster bootstrap` and `dwcp server --bootstrap`: form a cluster of nodes that share an owner key, without an
//! operator. Every node runs the same command at each start.
use std::time::Duration;

use tokio::time::{Instant, sleep};

use super::cluster_members::show;
use super::cluster_roster::read_owner_key;
use crate::arguments::{OwnerKeyOption, Server};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::server::{self, Bootstrap};

pub(super) async fn run(context: &Context, seeds: &[String], key: &OwnerKeyOption) -> Result<Code, CliError> {
    let key = read_owner_key(key)?.ok_or_else(|| CliError::usage("--owner-key FILE is missing"))?;
    let bootstrap = Bootstrap { seeds: seeds.to_vec(), key };
    let until = Instant::now() + context.timeout_or(TIMEOUT);
    loop {
        // The daemon may still be starting, so its socket is looked up each time.
        let result =
            async { bootstrap.attempt(&context.client_with_timeout(Bootstrap::JOIN_TIMEOUT)?).await };
        match result.await {
            Ok(members) => return show(context, &members).map(|()| Code::Ok),
            Err(error) if error.code == Code::Configuration || Instant::now() >= until => return Err(error),
            Err(_) => sleep(PAUSE).await,
        }
    }
}

/// Runs `dwcp server`. The key is read first, so that an unusable one is refused before the node starts.
pub(super) async fn serve(context: &Context, arguments: &Server) -> Result<Code, CliError> {
    let key = read_owner_key(&OwnerKeyOption { owner_key: arguments.owner_key.clone() })?;
    let bootstrap = key.map(|key| Bootstrap { seeds: arguments.bootstrap.clone(), key });
    server::run(context, arguments, bootstrap).await
}

const TIMEOUT: Duration = Duration::from_secs(300);
const PAUSE: Duration = Duration::from_secs(1);
