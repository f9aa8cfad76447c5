//! `dwcp cluster remove`, and the report of `dwcp cluster leave`. Both succeed if the member has gone already.
use dwcp_api::client::{Client, ClientError};
use dwcp_api::{Applied, ClusterMembers, ClusterRemovalRequest, ClusterRoster, Problem};

use super::cluster_members::show;
use super::cluster_roster::{listed, read_owner_key};
use crate::applied;
use crate::arguments::ClusterRemove;
use crate::context::Context;
use crate::exit::CliError;
use crate::output::plain;

/// Removes another member with the owner key if that is available. Otherwise it asks for a removal by approval,
/// which only a cluster without an owner key grants.
pub(super) async fn remove(
    context: &Context,
    client: &Client,
    arguments: &ClusterRemove,
) -> Result<(), CliError> {
    let node = arguments.node.as_str();
    let owner_key = read_owner_key(&arguments.key)?;
    let roster = client.cluster_roster().await.ok();
    let member = roster.iter().flat_map(|roster| &roster.members).find(|member| member.name == node);
    let can_sign = |roster: &ClusterRoster| {
        roster.owner_key_file.is_some() && member.is_none_or(|it| it.replica != roster.replica)
    };
    let uses_owner_key = owner_key.is_some() || roster.as_ref().is_some_and(can_sign);
    let request = ClusterRemovalRequest { node: node.to_owned(), owner_key };
    let send = async |client: &Client| match (uses_owner_key, arguments.force) {
        (true, true) => client.force_removal_with_owner_key(&request).await,
        (true, false) => client.remove_with_owner_key(&request).await,
        (false, true) => client.force_removal_from_cluster(node).await,
        (false, false) => client.remove_from_cluster(node).await,
    };
    let result = client.apply(send).await;
    let is_removed = result.is_ok()
        || matches!(&result, Err(ClientError::Refused(problem)) if problem.kind == Problem::ACCESS_REMAINS);
    if let Some(member) = member.filter(|member| is_removed && !member.standing_orders.is_empty()) {
        context.note(&format!(
            "{} was the author or the source of these standing orders, which have ended: {}. Delivered files stay; \
             submit the orders again for members that join or return later",
            plain(node),
            listed(&member.standing_orders)
        ));
    }
    let mut state = format!("There is no member {node}");
    let removal = match result {
        Err(ClientError::Refused(problem)) if problem.kind == Problem::UNKNOWN_PEER => {
            // A mistyped name must not look as if a member had lost its access.
            state.extend(problem.nearest.map(|nearest| format!(" (did you mean '{nearest}'?)")));
            Applied::unchanged(client.cluster_members().await?)
        }
        result => result?,
    };
    let members = &removal.document;
    if members.members.iter().any(|member| member.replica == members.replica && member.name == node) {
        return report_leave(context, &removal);
    }
    applied::report(context, &removal, &state, |members| show(context, members))
}

/// Reports that this node has left. The document is the membership before it did.
pub(super) fn report_leave(context: &Context, left: &Applied<ClusterMembers>) -> Result<(), CliError> {
    applied::report(context, left, "This node is not in a cluster", |_| {
        context.note("this node has left the cluster");
        Ok(())
    })
}
