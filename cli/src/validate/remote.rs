//! Has control validate its own node or the members of its cluster. Each node runs the checks on its own host.
use std::time::Duration;

use dwcp_api::client::Client;
use dwcp_api::{ExpectedSettings, NodeValidation, ValidationRequest};

use super::catalogue::CHECKS;
use super::facts::concurrently;
use crate::checks::finding::{self, skip};
use crate::context::Context;
use crate::exit::CliError;
use crate::units;

/// Validates the node that `--addr` names.
pub(super) async fn node(context: &Context, expected: ExpectedSettings) -> Result<NodeValidation, CliError> {
    Ok(context.client_with_timeout(TIMEOUT)?.validate(&ValidationRequest { member: None, expected }).await?)
}

/// Validates every member. All checks of a member that gives no result are skipped, which means NO-GO.
pub(super) async fn cluster(
    context: &Context,
    expected: ExpectedSettings,
) -> Result<Vec<NodeValidation>, CliError> {
    let members = context.client()?.cluster_members().await?.members;
    if members.is_empty() {
        return Err(CliError::general("this node knows no cluster members").with_hint("see `dwcp status`"));
    }
    context.note(&format!("validating {}", units::count(members.len() as u64, "member", "members")));
    let client = context.client_with_timeout(TIMEOUT)?;
    let validations =
        members.into_iter().map(|member| validate_member(client.clone(), member.name, expected));
    concurrently(validations.collect()).await.into_iter().collect()
}

async fn validate_member(
    client: Client,
    name: String,
    expected: ExpectedSettings,
) -> Result<NodeValidation, CliError> {
    let error = match client.validate(&ValidationRequest { member: Some(name.clone()), expected }).await {
        Ok(results) => return Ok(results),
        Err(error) => CliError::from(error),
    };
    if error.code == crate::exit::Code::Permission {
        return Err(error);
    }
    let finding = skip(
        format!("the member was not validated: {}", error.message),
        "see `dwcp cluster list`, or run `dwcp validate` on the member",
    );
    let checks = CHECKS.iter().map(|check| finding::result(check.id, Err(finding.clone()))).collect();
    Ok(NodeValidation {
        schema: NodeValidation::SCHEMA,
        node: name,
        environment: None,
        version: None,
        checks,
    })
}

/// Longer than control waits for a member.
const TIMEOUT: Duration = Duration::from_secs(300);
