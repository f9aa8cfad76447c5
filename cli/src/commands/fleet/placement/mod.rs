//! `dwcp datasets`: list, show, change, remove and rescan. `datasets verify`, `store`, `fetch @NAME`, `rebalance` and
//! `cluster evacuate` are in the submodules.
mod moves;
mod store;
mod text;
mod verify;

use std::path::Path;
use std::time::Duration;

use dwcp_api::{DatasetChange, DatasetRemoval, DatasetState};
use serde::Serialize;

use crate::arguments::{ChangeDataset, Datasets};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::units;
pub(crate) use moves::{evacuate, leave, leave_by_force, rebalance};
pub(crate) use store::{fetch, is_dataset, store};

pub(crate) async fn run(context: &Context, command: Option<Datasets>) -> Result<Code, CliError> {
    match command.unwrap_or(Datasets::List) {
        Datasets::List => list(context).await,
        Datasets::Show { name } => show(context, unprefixed(&name)).await,
        Datasets::Verify { names } => verify::verify(context, &names).await,
        Datasets::Change(arguments) => change(context, &arguments).await,
        Datasets::Remove { name, owner_key } => {
            remove(context, unprefixed(&name), owner_key.as_deref()).await
        }
        Datasets::Pools => {
            let list = context.client()?.pools().await?;
            if list.pools.is_empty() && !context.json {
                context.note("no pools: create one with `dwcp exports add NAME DIRECTORY --pool SIZE --members SELECTOR`");
                return Ok(Code::Ok);
            }
            print(context, &list, || text::pools(&list.pools))
        }
        Datasets::Rescan => rescan(context).await,
    }
}

async fn list(context: &Context) -> Result<Code, CliError> {
    let list = context.client()?.datasets().await?;
    if list.datasets.is_empty() && !context.json {
        context.note("no data sets: create one with `dwcp store PATH --name NAME`");
    } else {
        print(context, &list, || text::table(&list.datasets))?;
    }
    if list.omitted > 0 {
        context.note(&format!(
            "{} more are not listed; `dwcp datasets show NAME` shows any of them",
            list.omitted
        ));
    }
    if let Some(stale_s) = list.stale_s {
        context.note(&format!(
            "this node has had no quorum for {}; the list may be that old",
            units::seconds(stale_s)
        ));
    }
    Ok(Code::Ok)
}

async fn show(context: &Context, name: &str) -> Result<Code, CliError> {
    let dataset = context.client()?.dataset(name).await?;
    print(context, &dataset, || text::details(&dataset))?;
    let is_being_repaired = dataset.copies.iter().any(|copy| copy.order.is_some());
    if dataset.state == DatasetState::Degraded && !is_being_repaired {
        context.note(&format!(
            "only the pools that `where` selects can take a copy; `dwcp datasets change {} --where SELECTOR` allows others",
            plain(&dataset.name)
        ));
    }
    Ok(Code::Ok)
}

async fn change(context: &Context, arguments: &ChangeDataset) -> Result<Code, CliError> {
    let lifetime_s = arguments.lifetime.map(|lifetime| lifetime.as_secs());
    // In the request, 0 removes the lifetime.
    if lifetime_s == Some(0) {
        return Err(CliError::usage("the lifetime must be at least 1 s; `dwcp datasets remove` ends it now"));
    }
    let readers = arguments.readers.as_ref().map(ToString::to_string);
    let mut change = DatasetChange::default();
    change.holders = arguments.holders.as_ref().map(ToString::to_string);
    change.copies = arguments.copies;
    change.spread = arguments.spread;
    change.readers = readers.or_else(|| arguments.no_readers.then(String::new));
    change.lifetime_s = lifetime_s.or(arguments.no_lifetime.then_some(0));
    change.owner_key = arguments.owner_key.as_deref().map(read_owner_key).transpose()?;
    let client = context.client_with_timeout(CHANGE_TIMEOUT)?;
    let dataset = client.change_dataset(unprefixed(&arguments.name), &change).await?;
    print(context, &dataset, || text::details(&dataset))
}

fn read_owner_key(path: &Path) -> Result<String, CliError> {
    let text = std::fs::read_to_string(path);
    text.map_err(|error| CliError::usage(format!("cannot read the owner key {}: {error}", path.display())))
}

async fn remove(context: &Context, name: &str, owner_key: Option<&Path>) -> Result<Code, CliError> {
    let request = DatasetRemoval { owner_key: owner_key.map(read_owner_key).transpose()? };
    let dataset = context.client_with_timeout(CHANGE_TIMEOUT)?.remove_dataset(name, &request).await?;
    print(context, &dataset, || {
        format!("{}: removed; its holders delete their copies\n", plain(&dataset.name))
    })
}

async fn rescan(context: &Context) -> Result<Code, CliError> {
    let result = context.client_with_timeout(SCAN_TIMEOUT)?.rescan_pools().await?;
    print(context, &result, || {
        let added = units::count(result.datasets_added, "data set", "data sets");
        format!("read {}, and listed {added} again\n", units::count(result.pools, "pool", "pools"))
    })?;
    if result.datasets_added > 0 {
        context.note(
            "the original lifetimes of these data sets no longer apply, because they may have been extended; set them \
             again with `dwcp datasets change NAME --lifetime`",
        );
    }
    Ok(report_errors(&result.errors))
}

/// Prints the failures of single members, and returns the exit code.
fn report_errors(errors: &[String]) -> Code {
    errors.iter().for_each(|error| output::error(&format!("dwcp: {}", plain(error))));
    if errors.is_empty() { Code::Ok } else { Code::Partial }
}

fn print(
    context: &Context,
    document: &impl Serialize,
    text: impl FnOnce() -> String,
) -> Result<Code, CliError> {
    if context.json {
        output::json(document)?;
    } else {
        output::result(&text())?;
    }
    Ok(Code::Ok)
}

/// `fetch` needs the `@`, so users may write it elsewhere too.
fn unprefixed(name: &str) -> &str {
    name.strip_prefix('@').unwrap_or(name)
}

const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// The daemon scans the source or the pools before it responds.
const SCAN_TIMEOUT: Duration = Duration::from_secs(600);
const POLL_INTERVAL: Duration = Duration::from_millis(500);
