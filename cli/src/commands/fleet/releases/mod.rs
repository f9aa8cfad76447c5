//! `dwcp releases`: lists the sites that differ from their release, rolls a release back, and verifies or repairs it.
mod change;
mod effect;
mod text;

use std::collections::BTreeMap;
use std::time::Duration;

use dwcp_api::client::Client;
use dwcp_api::{
    ReleaseAction, ReleaseCommand, ReleaseDestination, ReleaseList, ReleaseSite, ReleaseSiteState,
    ReleaseState, RepairAction, RepairRequest, RepairResult, RollbackRequest,
};

use super::orders::{self, OnAbsence};
use crate::arguments::{Confirmation, ReleaseSites, Releases, ReleasesCommand, ReleasesList, RollBack};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::{release_text, units};

pub(crate) async fn run(context: &Context, arguments: Releases) -> Result<Code, CliError> {
    let Some(command) = arguments.command else {
        return list(context, context.client()?.releases().await?, &arguments.list);
    };
    let is_list = matches!(command, ReleasesCommand::List(_));
    if arguments.list.path.is_some() || !is_list && arguments.list != ReleasesList::default() {
        return Err(CliError::usage(
            "put the path after the subcommand; --all and --check apply only to the list",
        ));
    }
    match command {
        ReleasesCommand::List(after) => list_subcommand(context, &arguments.list, after).await,
        ReleasesCommand::Create(arguments) => orders::create_release(context, &arguments).await,
        ReleasesCommand::Promote { target, full, confirmation } => {
            change::promote(context, target, full, confirmation).await
        }
        ReleasesCommand::Abort { target, submission, confirmation } => {
            change::abort(context, target, submission, confirmation).await
        }
        ReleasesCommand::Hold(hold) => change::hold(context, hold, ReleaseAction::Hold).await,
        ReleasesCommand::Unhold(hold) => change::hold(context, hold, ReleaseAction::Unhold).await,
        ReleasesCommand::Remove { destination, confirmation } => {
            change::remove(context, destination, confirmation).await
        }
        ReleasesCommand::Rollback(arguments) => roll_back(context, arguments).await,
        ReleasesCommand::Verify(sites) => {
            report(context, &ask(context, &request(sites, RepairAction::Verify)).await?)
        }
        ReleasesCommand::RerunHook { sites, confirmation } => {
            repair(context, request(sites, RepairAction::Hook), confirmation, None).await
        }
        ReleasesCommand::Repair { sites, max_wait, confirmation } => {
            repair(context, request(sites, RepairAction::Repair), confirmation, max_wait).await
        }
    }
}

/// Released versions read `list` as a destination, with options on either side. It keeps that meaning if one has this name.
async fn list_subcommand(
    context: &Context,
    before: &ReleasesList,
    after: ReleasesList,
) -> Result<Code, CliError> {
    let releases = context.client()?.releases().await?;
    let is_destination = releases.destinations.iter().any(|destination| is_at(destination, "list"));
    let path = after.path.or_else(|| is_destination.then(|| "list".to_owned()));
    list(
        context,
        releases,
        &ReleasesList { path, all: before.all || after.all, check: before.check || after.check },
    )
}

fn list(context: &Context, mut list: ReleaseList, wanted: &ReleasesList) -> Result<Code, CliError> {
    if let Some(path) = &wanted.path {
        list.destinations.retain(|destination| is_at(destination, path));
        // A misspelt path must not pass `--check`.
        if list.destinations.is_empty() {
            return Err(CliError::general(format!("no release has the destination {}", plain(path)))
                .with_hint("`dwcp releases` lists the destinations"));
        }
    }
    let printed = if context.json {
        output::json(&list)
    } else {
        let texts = list.destinations.iter().map(|destination| text::destination(destination, wanted));
        output::result(&texts.collect::<Vec<_>>().join("\n"))
    };
    output::ignore_closed(printed)?;
    if list.destinations.is_empty() {
        context.note("no releases; `dwcp releases create` makes one");
    }
    if let Some(stale_s) = list.stale_s {
        context.note(&orders::staleness(stale_s));
    }
    if !wanted.check {
        return Ok(Code::Ok);
    }
    // The sites that have caused a halt may have left the group, or may have been well when they last reported.
    if let Some(halted) = list.destinations.iter().find(|it| it.state == ReleaseState::Halted) {
        return Err(CliError::new(
            Code::Partial,
            format!("the release at {} is halted", plain(&halted.path)),
        ));
    }
    // With a stable release, the sites have returned to a working tree, so the failure alone does not count.
    if let Some(failed) = list.destinations.iter().find(|it| it.failed.is_some() && it.stable.is_none()) {
        let message = format!("the release at {} has failed, and none is stable", plain(&failed.path));
        return Err(CliError::new(Code::Partial, message));
    }
    if let Some(held) = list.destinations.iter().find(|it| it.next_held_at.is_some()) {
        let message = format!("an operator holds the waves of the next release at {}", plain(&held.path));
        return Err(CliError::new(Code::Partial, message));
    }
    verdict(release_text::sites_behind(&list.destinations))
}

async fn roll_back(context: &Context, arguments: RollBack) -> Result<Code, CliError> {
    let mut request = RollbackRequest::default();
    request.path = arguments.path;
    request.selector = arguments.to;
    request.release = arguments.release;
    if arguments.confirmation.dry_run {
        return effect::dry_run(context, ReleaseCommand::Rollback(request)).await;
    }
    request.if_effect = arguments.confirmation.if_effect;
    let created = context.client_with_timeout(REQUEST_TIMEOUT)?.roll_back_release(&request).await;
    let recovery = "the rollback may still take effect: see `dwcp releases` before you repeat it";
    let order = created.map_err(|error| effect::failure(error, recovery))?;
    orders::show_submitted(context, &order, arguments.submission, OnAbsence::ExitUndone).await
}

fn request(sites: ReleaseSites, action: RepairAction) -> RepairRequest {
    let mut request = RepairRequest::default();
    request.path = sites.path;
    request.sites = sites.sites;
    request.action = action;
    request
}

async fn ask(context: &Context, request: &RepairRequest) -> Result<RepairResult, CliError> {
    let result = context.client_with_timeout(REQUEST_TIMEOUT)?.repair_release(request).await;
    result.map_err(|error| effect::failure(error, "the sites may still act: see `dwcp releases`"))
}

async fn repair(
    context: &Context,
    mut request: RepairRequest,
    confirmation: Confirmation,
    max_wait: Option<Duration>,
) -> Result<Code, CliError> {
    if confirmation.dry_run {
        return effect::dry_run(context, ReleaseCommand::Repair(request)).await;
    }
    request.if_effect = confirmation.if_effect;
    let mut result = ask(context, &request).await?;
    let loading = result.sites.iter().filter(|site| is_loading(site)).count() as u64;
    if loading > 0 {
        context.note(&format!("{} the release again", units::count(loading, "site gets", "sites get")));
    }
    let client = context.polling(&context.client()?);
    tokio::select! {
        loaded = wait_until_loaded(&client, &request.path, &mut result.sites) => loaded?,
        () = orders::wait_limit(max_wait) => {}
    }
    result.sites.sort_by_key(|site| site.state);
    match report(context, &result) {
        Err(error) if error.code == Code::Partial && result.sites.iter().any(is_loading) => {
            Err(CliError::new(Code::Unfinished, "--max-wait has passed; the repair continues"))
        }
        reported => reported,
    }
}

/// Updates the sites that are loading, until none is.
async fn wait_until_loaded(client: &Client, path: &str, sites: &mut [ReleaseSite]) -> Result<(), CliError> {
    while sites.iter().any(is_loading) {
        tokio::time::sleep(POLL_INTERVAL).await;
        let list = client
            .releases()
            .await
            .map_err(CliError::unobserved("the repair continues; see `dwcp releases`"))?;
        let destinations = list.destinations.into_iter().filter(|destination| is_at(destination, path));
        let listed = destinations.flat_map(|destination| destination.sites);
        let mut listed: BTreeMap<_, _> = listed.map(|site| (site.name.clone(), site)).collect();
        for site in sites.iter_mut().filter(|site| is_loading(site)) {
            *site = listed.remove(&site.name).ok_or_else(|| {
                CliError::new(Code::Partial, format!("the release no longer selects {}", plain(&site.name)))
            })?;
        }
    }
    Ok(())
}

fn report(context: &Context, result: &RepairResult) -> Result<Code, CliError> {
    let printed =
        if context.json { output::json(result) } else { output::result(&text::asked(&result.sites)) };
    output::ignore_closed(printed)?;
    verdict(result.sites.iter().filter(|site| site.differs()).count() as u64)
}

fn verdict(differing: u64) -> Result<Code, CliError> {
    if differing == 0 {
        return Ok(Code::Ok);
    }
    Err(CliError::new(Code::Partial, units::count(differing, "site differs", "sites differ")))
}

fn is_loading(site: &ReleaseSite) -> bool {
    site.state == ReleaseSiteState::Loading && site.reachable && site.differs()
}

/// Paths are compared by their components, so a trailing slash does not matter.
fn is_at(destination: &ReleaseDestination, path: &str) -> bool {
    std::path::Path::new(&destination.path) == std::path::Path::new(path)
}

/// The sites read their files or run their hooks before the daemon responds.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
