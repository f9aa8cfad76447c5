//! `dwcp cluster` and `dwcp debug consensus`: membership, replicated values and consensus status.
use std::time::Duration;

use dwcp_api::client::Client;
use dwcp_api::{
    ClusterPurgeRequest, ClusterPut, ClusterRestoreRequest, ClusterRoleChange, ConsensusChange,
    ConsensusStatus,
};

use super::cluster_members::show;
use super::{cluster_join, cluster_removal, cluster_roster};
use crate::applied;
use crate::arguments::{Cluster, ClusterRole};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};

pub(super) async fn run(context: &Context, command: Cluster) -> Result<Code, CliError> {
    let client = context.client_with_timeout(DECISION_TIMEOUT)?;
    match command {
        Cluster::Bootstrap { seeds, key } => {
            return super::cluster_bootstrap::run(context, &seeds, &key).await;
        }
        Cluster::Init(arguments) => cluster_join::init(context, &client, arguments).await?,
        Cluster::Token(arguments) => cluster_join::token(context, &client, arguments).await?,
        Cluster::Join(arguments) => return cluster_join::join(context, arguments).await,
        Cluster::Status => cluster_roster::status(context, &client.cluster_roster().await?)?,
        Cluster::Label(arguments) => cluster_roster::label(context, &client, arguments).await?,
        Cluster::Promote(ClusterRole { node, key }) => {
            let request =
                ClusterRoleChange { node, votes: true, owner_key: cluster_roster::read_owner_key(&key)? };
            show(context, &client.change_cluster_role(&request).await?)?;
        }
        Cluster::Demote(ClusterRole { node, key }) => {
            let request =
                ClusterRoleChange { node, votes: false, owner_key: cluster_roster::read_owner_key(&key)? };
            show(context, &client.change_cluster_role(&request).await?)?;
        }
        Cluster::OwnerKey(command) => return cluster_roster::owner_key(context, &client, command).await,
        Cluster::Purge { datasets, key } => {
            let request = ClusterPurgeRequest { datasets, owner_key: cluster_roster::read_owner_key(&key)? };
            cluster_roster::purge(context, &client, &request).await?;
        }
        Cluster::Restore { wait, from, key } => {
            let wait_seconds = wait.map(|wait| wait.as_secs());
            let request = ClusterRestoreRequest {
                wait_seconds,
                from,
                owner_key: cluster_roster::read_owner_key(&key)?,
            };
            cluster_roster::restore(context, &request).await?;
        }
        Cluster::Evacuate(arguments) => return super::fleet::placement::evacuate(context, &arguments).await,
        Cluster::Leave { force } => {
            let leave = async |client: &Client| {
                if force {
                    super::fleet::placement::leave_by_force(context, client).await
                } else {
                    super::fleet::placement::leave(context, client).await
                }
            };
            cluster_removal::report_leave(context, &client.apply(leave).await?)?;
        }
        Cluster::Remove(arguments) => cluster_removal::remove(context, &client, &arguments).await?,
        Cluster::List => show(context, &client.cluster_members().await?)?,
        Cluster::State => super::cluster_state::nodes(context).await?,
        Cluster::Algorithm { algorithm } => {
            let algorithm = algorithm.name().to_owned();
            let status = client.change_consensus(&ConsensusChange { algorithm }).await?;
            show_consensus(context, &status)?;
            context.note("committed; the algorithm changes at the next epoch");
        }
        Cluster::Get { key } => {
            let value = client.cluster_value(&key).await?;
            if context.json {
                output::json(&value)?;
            }
            let text =
                value.value.ok_or_else(|| CliError::general(format!("key '{}' is not set", plain(&key))))?;
            if !context.json {
                output::result(&format!("{}\n", plain(&text)))?;
            }
        }
        Cluster::Set { key, value } => {
            let set = client.put_cluster_value(&key, &ClusterPut { value, expected_version: None }).await?;
            if context.json {
                output::json(&set)?;
            }
            let version = set.version.unwrap_or(0);
            context.note(&format!("{}: committed at position {version}", plain(&key)));
        }
        Cluster::Unset { key } => {
            let gone = client.delete_cluster_value(&key).await?;
            if context.json {
                output::json(&gone)?;
            }
            context.note(&format!("{}: removed", plain(&key)));
        }
    }
    Ok(Code::Ok)
}

/// Sets and unsets cluster-wide settings. Each needs its own approvals, so a failure does not stop the rest.
pub(super) async fn settings(
    context: &Context,
    changes: impl Iterator<Item = (String, Option<String>)>,
) -> Result<Code, CliError> {
    let client = context.client_with_timeout(DECISION_TIMEOUT)?;
    let mut missing = None;
    for (key, value) in changes {
        let key = dwcp_config::canonical(&key).unwrap_or(key);
        let place = format!("config/{key}");
        let state = match value {
            Some(_) => format!("The cluster already has this value for {key}"),
            None => format!("The cluster has no value for {key}"),
        };
        let request = async |client: &Client| match value {
            Some(value) => {
                client.put_cluster_value(&place, &ClusterPut { value, expected_version: None }).await
            }
            None => client.delete_cluster_value(&place).await,
        };
        match client.apply(request).await {
            Ok(answer) => applied::report(context, &answer, &state, |_| {
                context.note(&format!("{}: committed for all nodes", plain(&key)));
                Ok(())
            })?,
            Err(error) => {
                // The last error determines the exit code.
                if let Some(previous) = missing.replace(super::config::as_configuration(error)) {
                    previous.print(context.json);
                }
            }
        }
    }
    missing.map_or(Ok(Code::Ok), Err)
}

pub(super) async fn debug(context: &Context) -> Result<Code, CliError> {
    let client = context.client()?;
    let status = client.consensus().await?;
    show_consensus(context, &status)?;
    let suspects = client.consensus_suspects().await?.suspects;
    for suspect in suspects {
        context.note(&format!(
            "{} is proven Byzantine: remove it with `dwcp cluster remove`",
            plain(&suspect.name)
        ));
    }
    Ok(if status.deciding && status.running { Code::Ok } else { Code::General })
}

/// For `dwcp stats consensus`.
pub(super) async fn stats(context: &Context) -> Result<Code, CliError> {
    show_consensus(context, &context.client()?.consensus().await?)?;
    Ok(Code::Ok)
}

fn show_consensus(context: &Context, status: &ConsensusStatus) -> Result<(), CliError> {
    if context.json {
        return output::json(status);
    }
    let committee: Vec<String> = status.committee.iter().map(u16::to_string).collect();
    let bound = |bound: Option<f64>| bound.map_or_else(|| "-".to_owned(), |ms| format!("<= {ms} ms"));
    let messages = status.messages;
    let lines = [
        ("epoch", format!("{}, {}", status.epoch, plain(&status.algorithm))),
        ("committee", format!("{}; {} may be faulty", committee.join(" "), status.faulty_max)),
        ("deciding", if status.deciding { "yes" } else { "no" }.to_owned()),
        ("reached", format!("{} other members", status.reached)),
        ("position", format!("{} applied, {} stable, mark {}", status.position, status.stable, status.mark)),
        ("latency", format!("p50 {}, p99 {}", bound(status.latency_ms_p50), bound(status.latency_ms_p99))),
        (
            "messages",
            format!(
                "{} sent, {} received, {} dropped, {} refused",
                messages.sent, messages.received, messages.dropped, messages.refused
            ),
        ),
        (
            "held",
            format!(
                "{} slots or rounds, {} batches, {} values",
                status.log_length, status.batches, status.values
            ),
        ),
        (
            "trouble",
            status.trouble.as_deref().map_or_else(
                || {
                    format!(
                        "{} leaders abandoned, {} state transfers, {} conflicts",
                        status.leaders_given_up, status.transfers, status.conflicts
                    )
                },
                plain,
            ),
        ),
    ];
    let text: String = lines.iter().map(|(name, value)| format!("{name:<10} {value}\n")).collect();
    output::result(&text)
}

/// Control responds within this time, with either the result or the reason why there is none.
const DECISION_TIMEOUT: Duration = Duration::from_secs(60);
