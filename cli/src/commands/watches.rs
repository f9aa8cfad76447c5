//! `dwcp watches`: lists, resumes and removes the watches that `dwcp sync --watch --detach` has stored.
use std::time::SystemTime;

use dwcp_api::client::{Client, ClientError};
use dwcp_api::{Applied, Problem, Timestamp, WatchList};

use super::peers::last_error;
use crate::applied;
use crate::arguments::{Watches, WatchesCommand};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::table::{Align, Table};
use crate::units;

pub(super) async fn run(context: &Context, arguments: Watches) -> Result<Code, CliError> {
    let client = context.client()?;
    match arguments.command.unwrap_or(WatchesCommand::List) {
        WatchesCommand::List => list(context, &client.watches().await?)?,
        WatchesCommand::Resume { id } => resume(context, &client, id).await?,
        WatchesCommand::Remove { id } => remove(context, &client, id).await?,
    }
    Ok(Code::Ok)
}

fn list(context: &Context, list: &WatchList) -> Result<(), CliError> {
    if context.json {
        return output::json(list);
    }
    if list.watches.is_empty() {
        context.note("no watches: add one with `dwcp sync -a --watch --detach SRC/ PEER:DEST`");
        return Ok(());
    }
    output::result(&render(list))
}

async fn resume(context: &Context, client: &Client, id: u64) -> Result<(), CliError> {
    let list = client.resume_watch(id).await?;
    if context.json {
        return output::json(&list);
    }
    context.note(&format!("watch {id} is resumed; `dwcp watches` shows its state"));
    Ok(())
}

async fn remove(context: &Context, client: &Client, id: u64) -> Result<(), CliError> {
    let removal = match client.remove_watch(id).await {
        Err(ClientError::Refused(problem)) if problem.kind == Problem::UNKNOWN_WATCH => {
            Applied::unchanged(client.watches().await?)
        }
        result => Applied::changed(result?),
    };
    applied::report(context, &removal, &format!("There is no watch {id}"), |_| {
        context.note(&format!("watch {id} removed; its destination stays as it is"));
        Ok(())
    })
}

fn render(list: &WatchList) -> String {
    let mut table = Table::new(&[
        ("ID", Align::Right),
        ("SOURCE", Align::Left),
        ("DESTINATION", Align::Left),
        ("STATE", Align::Left),
        ("LAST CHANGE", Align::Right),
        ("LAST ERROR", Align::Left),
    ])
    .dropping(&["LAST CHANGE", "SOURCE"]);
    let now_ms = Timestamp::from(SystemTime::now()).unix_ms();
    let ago = |at: Timestamp| format!("{} ago", units::seconds(now_ms.saturating_sub(at.unix_ms()) / 1000));
    for watch in &list.watches {
        let first = watch.sources.first().map(ToString::to_string).unwrap_or_default();
        let more = watch.sources.len().saturating_sub(1);
        let transfer = watch.transfer.map(|id| format!(" (transfer {id})")).unwrap_or_default();
        let order = watch.order.map(|id| format!(" (order {id})")).unwrap_or_default();
        table.row([
            watch.id.to_string(),
            plain(&if more > 0 { format!("{first} and {more} more") } else { first }),
            plain(&format!("{}:{}", watch.peer, watch.destination)),
            format!("{}{transfer}{order}", watch.state.name()),
            watch.last_change_at.map_or_else(|| "-".to_owned(), ago),
            last_error(watch.last_error.as_deref(), watch.last_error_at),
        ]);
    }
    table.render()
}
