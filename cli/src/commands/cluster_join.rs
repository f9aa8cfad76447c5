//! `dwcp cluster init`, `token` and `join`: the commands that bring nodes into a cluster.
use std::time::Duration;

use dwcp_api::client::Client;
use dwcp_api::{
    Applied, ClusterAdmission, ClusterAdmissionRequest, ClusterAttributes, ClusterEntryRequest,
    ClusterInvitationRequest, ClusterJoinRequest, ClusterMembers, ClusterRoster,
};

use super::cluster_export::{self, PendingExport};
use super::cluster_members::show;
use super::cluster_roster::{UNCONFIRMED_REGION, read_owner_key, warn_about_owner_key};
use crate::applied;
use crate::arguments::{
    ClusterAttributeOptions, ClusterInit, ClusterJoin, ClusterRoleOptions, ClusterTokens,
};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain, quoted};
use crate::units;

pub(super) async fn init(context: &Context, client: &Client, arguments: ClusterInit) -> Result<(), CliError> {
    let ClusterInit { node_id, address, attributes, key } = arguments;
    let (is_named, attributes, owner_key) = (address.is_some(), convert(attributes), read_owner_key(&key)?);
    let request = ClusterEntryRequest { peer: None, node_id, address, attributes, owner_key };
    let entered = client.apply(async |client| client.enter_cluster(&request).await).await?;
    report_membership(context, &entered)?;
    if !entered.changed {
        return Ok(());
    }
    if let (false, Some(own)) = (is_named, entered.document.members.first()) {
        let address = plain(&own.address);
        context.note(&format!("this node advertises {address}; use --address to choose another address"));
    }
    if let Ok(ClusterRoster { owner_key_file: Some(file), .. }) = client.cluster_roster().await {
        warn_about_owner_key(context, &file);
    }
    context.note("invite other nodes with `dwcp cluster token --count N`");
    context.note("the first three members vote and later ones do not, unless you add --voter or --non-voter");
    Ok(())
}

pub(super) async fn token(
    context: &Context,
    client: &Client,
    arguments: ClusterTokens,
) -> Result<(), CliError> {
    let mut attributes = with_role(convert(arguments.attributes), &arguments.role);
    let has_export = arguments.export.is_some();
    if let Some(export) = arguments.export {
        let roster = client.accepting_partial_roster().cluster_roster().await?;
        cluster_export::request(&mut attributes, export, &roster)?;
    }
    let request = ClusterInvitationRequest {
        count: arguments.count,
        expires_in_seconds: arguments.expires.map(|lifetime| lifetime.as_secs().max(1)),
        attributes,
        owner_key: read_owner_key(&arguments.key)?,
    };
    let has_options = request != ClusterInvitationRequest::default();
    if !has_options {
        let roster = client.accepting_partial_roster().cluster_roster().await?;
        if roster.owner_key_file.is_none() {
            return member_token(context, client, &roster).await;
        }
    }
    let created = client.create_cluster_invitations(&request).await?;
    let Some(first) = created.invitations.first() else { return Ok(()) };
    if context.json {
        return if request.count.is_some() { output::json(&created) } else { output::json(first) };
    }
    let lines = created.invitations.iter().map(|invitation| format!("{}\n", plain(&invitation.token)));
    output::result(&lines.collect::<String>())?;
    let lifetime = units::seconds(first.expires_in_seconds);
    context.note(&format!("each invitation admits one node within {lifetime}; on that node, run:"));
    let directory = if has_export { " --directory DIRECTORY" } else { "" };
    context.note(&format!("  dwcp cluster join --token INVITATION{directory}"));
    Ok(())
}

/// Prints a token of this member, which needs no owner key.
async fn member_token(context: &Context, client: &Client, roster: &ClusterRoster) -> Result<(), CliError> {
    let token = client.cluster_token().await?;
    if context.json {
        return output::json(&token);
    }
    output::result(&format!("{}\n", plain(&token.token)))?;
    context.note(if roster.owner_key.is_some() {
        "this member does not have the owner key, so the token only readmits a member that has lost its records; for a \
         new node, run the command on the member that has the key, or pass --owner-key FILE"
    } else {
        "the cluster has no owner key, so from four members on, the others must approve the new node"
    });
    context.note("the token is valid for one node and one hour; on that node, run:");
    context.note(&format!("  dwcp cluster join --peer {} --token TOKEN", plain(&token.peer)));
    Ok(())
}

pub(super) async fn join(context: &Context, arguments: ClusterJoin) -> Result<Code, CliError> {
    let client = &context.client_with_timeout(JOIN_TIMEOUT)?;
    let ClusterJoin { token, directory, peer, node_id, address, attributes, key, role, fingerprint, yes } =
        arguments;
    let attributes = with_role(convert(attributes), &role);
    let owner_key = read_owner_key(&key)?;
    // On a member, the address is that of the new node's HTTP interface.
    let is_own_address = token.is_some() || peer.is_some();
    let port = if is_own_address {
        dwcp_config::CLUSTER_PORT
    } else {
        dwcp_config::Config::default().api.listen.port()
    };
    let address = address.map(|address| dwcp_config::with_default_port(&address, port));
    let entered = match (token, peer, address) {
        (Some(token), peer, address) => {
            let region = Some(attributes.region).filter(|region| !region.is_empty());
            let peer = peer.unwrap_or_default();
            let states_region = region.is_some();
            let export = PendingExport::prepare(context, client, &token, directory.as_deref()).await?;
            let request = ClusterJoinRequest { peer, token, node_id, address, region };
            let mut joined = client.apply(async |client| client.join_cluster(&request).await).await?;
            // A member may still lack the export, for example if an earlier run has failed after the join.
            if let Some(export) = export.filter(|export| joined.changed || export.is_change()) {
                export.add(context, client).await?;
                joined.changed = true;
            }
            if states_region
                && client
                    .accepting_partial_roster()
                    .cluster_roster()
                    .await
                    .is_ok_and(|roster| has_unconfirmed_region(&roster))
            {
                context.note(UNCONFIRMED_REGION);
            }
            joined
        }
        (None, peer @ Some(_), address) if owner_key.is_some() => {
            let request = ClusterEntryRequest { peer, node_id, address, attributes, owner_key };
            client.apply(async |client| client.enter_cluster(&request).await).await?
        }
        (None, None, Some(address)) => {
            let identity = fingerprint.map(|fingerprint| fingerprint.to_string());
            let mut request = ClusterAdmissionRequest { address, identity, node_id, attributes, owner_key };
            let mut admission = client.apply(async |client| client.admit_to_cluster(&request).await).await?;
            // Without a fingerprint, the request has only looked the node up. A member needs no confirmation.
            if request.identity.is_none() && !admission.document.joined {
                let found = admission.document.identity;
                let finding =
                    format!("the node at {} has the fingerprint {}", plain(&request.address), plain(&found));
                if yes {
                    context.note(&finding);
                } else {
                    confirm(&finding)?;
                }
                request.identity = Some(found);
                admission = Applied::changed(client.admit_to_cluster(&request).await?);
            }
            return report_admission(context, client, &request, &admission).await;
        }
        (None, Some(_), _) => return Err(CliError::usage("--peer needs --token or --owner-key")),
        (None, None, None) => {
            return Err(CliError::usage("--token or --address is missing").with_hint(
                "on the new node, pass --token with an invitation from `dwcp cluster token`; on a member, pass the \
                 new node's --address",
            ));
        }
    };
    let ClusterMembers { members, replica, .. } = &entered.document;
    if entered.changed && members.iter().any(|member| member.replica == *replica && member.address.is_empty())
    {
        context.note(DIALS_OUT);
    }
    report_membership(context, &entered).map(|()| Code::Ok)
}

fn report_membership(context: &Context, entered: &Applied<ClusterMembers>) -> Result<(), CliError> {
    let state = "This node is already a member on these terms";
    applied::report(context, entered, state, |members| show(context, members))
}

/// Whether this node's own region is unconfirmed.
fn has_unconfirmed_region(roster: &ClusterRoster) -> bool {
    roster.members.iter().any(|member| member.replica == roster.replica && member.region_unconfirmed)
}

/// Asks the operator to compare the fingerprint, because plain HTTP does not authenticate it.
fn confirm(finding: &str) -> Result<(), CliError> {
    output::error(finding);
    if output::confirm("Does `dwcp identity` on that node print the same?") {
        return Ok(());
    }
    Err(CliError::usage("the fingerprint was not confirmed")
        .with_hint("in a script, pass --fingerprint or --yes"))
}

async fn report_admission(
    context: &Context,
    client: &Client,
    request: &ClusterAdmissionRequest,
    result: &Applied<ClusterAdmission>,
) -> Result<Code, CliError> {
    let admission = &result.document;
    if context.json {
        output::json(result)?;
    } else if !result.changed {
        let state = format!("The node at {} is already a member on these terms", request.address);
        applied::note_unchanged(context, &state);
    } else if let Some(invitation) = &admission.invitation {
        context.note(&plain(admission.reason.as_deref().unwrap_or_default()));
        context.note("to complete the join, run this on that node within an hour:");
        let name =
            request.node_id.as_ref().map(|name| format!(" --node-id {}", quoted(name))).unwrap_or_default();
        output::result(&format!("dwcp cluster join --token {}{name}\n", quoted(invitation)))?;
    } else {
        show(context, &client.cluster_members().await?)?;
    }
    Ok(if admission.joined { Code::Ok } else { Code::Refused })
}

fn convert(options: ClusterAttributeOptions) -> ClusterAttributes {
    ClusterAttributes {
        site: options.site.unwrap_or_default(),
        region: options.region.unwrap_or_default(),
        labels: options.label.into_iter().map(|label| (label.key, label.value)).collect(),
    }
}

fn with_role(mut attributes: ClusterAttributes, options: &ClusterRoleOptions) -> ClusterAttributes {
    let role = options.voter.then_some("voter").or(options.non_voter.then_some("non-voter"));
    attributes.labels.extend(role.map(|role| ("dwcp.role".to_owned(), role.to_owned())));
    attributes
}

/// Control responds within this time, with either the result or the reason why there is none.
const JOIN_TIMEOUT: Duration = Duration::from_secs(150);
const DIALS_OUT: &str = "this node has no address that the cluster can reach, so it has joined as a member that only \
    dials out. It has no vote, and reaches other such members only if a member sets fleet.relay";
