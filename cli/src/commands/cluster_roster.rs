//! `dwcp cluster status`, `label`, `owner-key`, `purge` and `restore`: the roster, and changes that need the owner key.
use std::io::Read;
use std::time::Duration;

use dwcp_api::client::Client;
use dwcp_api::{
    ClusterMemberChange, ClusterOwnerKeyRequest, ClusterPurgeRequest, ClusterRestoreRequest, ClusterRoster,
    OwnerKeySecret,
};

use super::cluster_members::describe_voters;
use crate::arguments::{ClusterLabel, OwnerKeyCommand, OwnerKeyOption};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::table::{Align, Table};
use crate::units;

pub(super) fn status(context: &Context, roster: &ClusterRoster) -> Result<(), CliError> {
    if context.json {
        return output::json(roster);
    }
    let columns =
        ["NAME", "SITE", "REGION", "LABELS", "DATA ADDRESS", "ROLE", "STATE"].map(|name| (name, Align::Left));
    let mut table = Table::new(&columns).dropping(&["SITE", "REGION", "DATA ADDRESS", "LABELS"]);
    for member in &roster.members {
        let labels: Vec<String> = member.labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
        let state = match (member.reached, member.needs_upgrade) {
            _ if member.duplicate => "duplicate",
            (None, _) => "this node",
            (Some(true), false) => "reached",
            (Some(true), true) => "needs an upgrade",
            (Some(false), false) => "not reached",
            (Some(false), true) => "not reached, needs an upgrade",
        };
        let labels = labels.join(",");
        let address = match &member.data_address {
            Some(address) if member.relay => format!("{address} (relay)"),
            Some(address) => address.clone(),
            None if member.supports_fleet => "dials out".to_owned(),
            None => String::new(),
        };
        let role = if member.non_voter { "non-voter" } else { "voter" };
        let suffix = if member.region_unconfirmed { " (unconfirmed)" } else { "" };
        let region = format!("{}{suffix}", member.region);
        let cells = [member.name.as_str(), &member.site, &region, &labels, &address, role, state];
        table.row(cells.map(|cell| if cell.is_empty() { "-".to_owned() } else { plain(cell) }));
    }
    output::result(&table.render())?;
    for finding in &roster.findings {
        context.note(&plain(&format!("warning: {}; {}", finding.detail, finding.fix)));
    }
    let voters = roster.members.iter().filter(|member| !member.non_voter);
    context.note(&describe_voters(voters.map(|member| member.name.as_str())));
    context.note(&match (&roster.owner_key, &roster.owner_key_file) {
        (Some(key), Some(file)) => format!("owner key {}, stored in {}", plain(key), plain(file)),
        (Some(key), None) => format!("owner key {}, not stored on this node", plain(key)),
        (None, _) => NO_OWNER_KEY.to_owned(),
    });
    if roster.members.iter().any(|member| member.region_unconfirmed) {
        context.note(UNCONFIRMED_REGION);
    }
    if roster.owner_key.is_some() && !roster.membership_restricted {
        context.note(
            "members can be admitted and removed without the owner key until all of them have announced their \
             support; start or upgrade those that need it",
        );
    }
    if !roster.deciding {
        context
            .note("this list may be out of date, because the cluster has not decided this node's last probe");
    }
    if roster.former_member_records > 0 {
        let records = units::count(roster.former_member_records, "record", "records");
        context.note(&format!("former members have left {records}; see `dwcp cluster purge --help`"));
    }
    Ok(())
}

pub(super) async fn label(
    context: &Context,
    client: &Client,
    arguments: ClusterLabel,
) -> Result<(), CliError> {
    let removed = arguments.remove.into_iter().map(|key| (key, None));
    let labels =
        removed.chain(arguments.labels.into_iter().map(|label| (label.key, Some(label.value)))).collect();
    let owner_key = read_owner_key(&arguments.key)?;
    let change = ClusterMemberChange { site: arguments.site, region: arguments.region, labels, owner_key };
    status(context, &client.change_cluster_member(&arguments.node, &change).await?)
}

pub(super) async fn restore(context: &Context, request: &ClusterRestoreRequest) -> Result<(), CliError> {
    context.note("waiting for the members to send their records");
    let restore = context.client_with_timeout(RESTORE_TIMEOUT)?.restore_cluster(request).await?;
    if context.json {
        return output::json(&restore);
    }
    let lines = [
        format!("restored the cluster from the records of {}\n", plain(&restore.source)),
        format!("members that answered: {}\n", listed(&restore.answered)),
        format!("members that follow when they return: {}\n", listed(&restore.absent)),
        format!("standing orders in force: {}\n", listed(&restore.standing_orders)),
    ];
    output::result(&lines.concat())?;
    for id in &restore.paused_orders {
        output::result(&format!(
            "order {id} is paused; once its source is complete, run `dwcp orders resume {id}`\n"
        ))?;
    }
    if !restore.reused_orders.is_empty() {
        let ids = listed(&restore.reused_orders);
        context.note(&format!(
            "warning: these order IDs were used twice: {ids}; submit the current releases again"
        ));
    }
    context.note("check these members: if you had removed one of them, run `dwcp cluster remove` again");
    Ok(())
}

pub(super) fn listed(items: &[impl ToString]) -> String {
    let texts: Vec<String> = items.iter().map(|item| plain(&item.to_string())).collect();
    if texts.is_empty() { "none".to_owned() } else { texts.join(", ") }
}

pub(super) async fn owner_key(
    context: &Context,
    client: &Client,
    command: OwnerKeyCommand,
) -> Result<Code, CliError> {
    let request = match command {
        OwnerKeyCommand::Show => {
            let roster = client.cluster_roster().await?;
            let key = roster.owner_key.as_deref().ok_or_else(|| CliError::general(NO_OWNER_KEY))?;
            if context.json { output::json(&roster) } else { output::result(&format!("{}\n", plain(key))) }?;
            return Ok(Code::Ok);
        }
        OwnerKeyCommand::Create { replace, key } => {
            ClusterOwnerKeyRequest { approve: None, replace, owner_key: read_owner_key(&key)? }
        }
        OwnerKeyCommand::Approve { public_key } => {
            ClusterOwnerKeyRequest { approve: Some(public_key.to_string()), ..Default::default() }
        }
    };
    let result = client.set_cluster_owner_key(&request).await?;
    let key = plain(&result.owner_key);
    if context.json { output::json(&result) } else { output::result(&format!("{key}\n")) }?;
    if let Some(file) = &result.owner_key_file {
        warn_about_owner_key(context, file);
    }
    if result.missing_approvals == 0 {
        context.note("the cluster now uses this owner key");
        return Ok(Code::Ok);
    }
    let members = units::count(result.missing_approvals, "more member", "more members");
    context.note(&format!("the cluster does not use this key yet; on {members}, run:"));
    context.note(&format!("  dwcp cluster owner-key approve {key}"));
    Ok(Code::Refused)
}

pub(super) async fn purge(
    context: &Context,
    client: &Client,
    request: &ClusterPurgeRequest,
) -> Result<(), CliError> {
    let purge = client.purge_cluster_records(request).await?;
    if context.json {
        return output::json(&purge);
    }
    context.note(&format!("deleted {} of former members", units::count(purge.deleted, "record", "records")));
    if purge.remaining > 0 {
        let remaining = units::count(purge.remaining, "data set", "data sets");
        context.note(&format!("kept {remaining}; --datasets deletes those too"));
    }
    Ok(())
}

pub(super) fn warn_about_owner_key(context: &Context, file: &str) {
    context.note(&format!("the owner key is in {}", plain(file)));
    context.note(
        "its holder can add, remove and relabel any members, and so take over the cluster; to keep it offline, move \
         the file and pass it with --owner-key",
    );
}

/// Reads the file that `--owner-key` names. Binary content is converted to hexadecimal digits.
pub(super) fn read_owner_key(option: &OwnerKeyOption) -> Result<Option<OwnerKeySecret>, CliError> {
    let Some(path) = &option.owner_key else { return Ok(None) };
    let unusable = |reason: &str| {
        CliError::usage(format!(
            "cannot use {} as the owner key: {reason}",
            plain(&path.display().to_string())
        ))
    };
    let mut bytes = Vec::new();
    let read = std::fs::File::open(path)
        .and_then(|file| file.take(KEY_BYTES_MAX as u64 + 1).read_to_end(&mut bytes));
    if !(KEY_BYTES_MIN..=KEY_BYTES_MAX).contains(&read.map_err(|error| unusable(&error.to_string()))?) {
        return Err(unusable(&format!("a key file has {KEY_BYTES_MIN} to {KEY_BYTES_MAX} bytes")));
    }
    let text = String::from_utf8(bytes).unwrap_or_else(|binary| hex::encode(binary.as_bytes()));
    Ok(Some(OwnerKeySecret(text)))
}

pub(super) const UNCONFIRMED_REGION: &str = "a region that a node has stated itself matches no selector; to confirm \
    it with the owner key, run `dwcp cluster label NAME --region REGION`";
const NO_OWNER_KEY: &str = "the cluster has no owner key; create one with `dwcp cluster owner-key create`";
/// The time limit of control for this request.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(600);
const KEY_BYTES_MIN: usize = 32;
const KEY_BYTES_MAX: usize = 4096;
