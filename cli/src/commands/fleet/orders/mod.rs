//! `dwcp orders`: list, show, follow, change, pause, resume, cancel and withdraw. `submit` has the commands that create an order.
mod deadlines;
mod doubt;
mod entries;
mod following;
mod savings;
mod submit;
mod text;
mod waiting;

use dwcp_api::client::Client;
use dwcp_api::{Order, OrderAction, OrderChange, OrderQuery};

use crate::arguments::{ChangeOrder, Orders, OrdersCommand, OrdersList, OwnedOrder};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::{output, units};
pub(crate) use doubt::submission_error;
pub(crate) use entries::check_omissions;
pub(crate) use following::follow;
pub(crate) use submit::{copy, create_release, replicate, select, show_submitted};
pub(crate) use text::staleness;
pub(crate) use waiting::{OnAbsence, wait_limit};

pub(crate) async fn run(context: &Context, arguments: Orders) -> Result<Code, CliError> {
    // Checked here because clap's check would also reject global options before a subcommand.
    if arguments.command.is_some() && arguments.list != OrdersList::default() {
        return Err(CliError::usage(
            "--state, --member, --local, --key and --limit are options of `list`: put them after it",
        ));
    }
    let act = |action| OrderChange { action: Some(action), ..OrderChange::default() };
    match arguments.command.unwrap_or(OrdersCommand::List(arguments.list)) {
        OrdersCommand::List(wanted) => list(context, wanted).await,
        OrdersCommand::Show { id } => show(context, id).await,
        OrdersCommand::Explain { id } => deadlines::explain(context, id).await,
        OrdersCommand::Follow { id, following } => following::follow_named(context, id, following).await,
        OrdersCommand::Change(ChangeOrder { order, priority, by, no_deadline, best_effort, on_miss }) => {
            let best_effort = by.map(|_| best_effort);
            let by = by.map(|by| by.to_string()).or_else(|| no_deadline.then(|| "none".to_owned()));
            let terms = OrderChange { priority, by, best_effort, on_miss, ..OrderChange::default() };
            change(context, &order, terms, "is changed").await
        }
        OrdersCommand::Pause(order) => {
            let note = format!("is paused\n  resume it: dwcp orders resume {}", order.id);
            change(context, &order, act(OrderAction::Pause), &note).await
        }
        OrdersCommand::Resume(order) => {
            let note = format!("is resumed\n  follow it: dwcp orders follow {}", order.id);
            change(context, &order, act(OrderAction::Resume), &note).await
        }
        OrdersCommand::Cancel(order) => {
            change(
                context,
                &order,
                act(OrderAction::Cancel),
                "is cancelled; completed files stay at the receivers",
            )
            .await
        }
        OrdersCommand::Retry(arguments) => submit::retry(context, &arguments).await,
        OrdersCommand::Revert(arguments) => submit::revert(context, &arguments).await,
        OrdersCommand::Withdraw { id } => {
            let order = context.client()?.withdraw_order(id).await?;
            report(context, &order, &format!("this node has withdrawn from order {id}"))
        }
    }
}

async fn list(context: &Context, wanted: OrdersList) -> Result<Code, CliError> {
    let OrdersList { state, member, local, key, limit } = wanted;
    // The daemon does not filter by key, so the command searches all orders.
    let limit = if key.is_some() { Some(OrderQuery::LIMIT_MAX) } else { limit };
    let query = OrderQuery { state, member, local: local.then_some(true), limit };
    let mut list = context.client()?.orders(&query).await?;
    list.orders.retain(|order| key.is_none() || order.idempotency_key == key);
    if context.json {
        return output::json(&list).map(|()| Code::Ok);
    }
    if list.orders.is_empty() {
        context.note("no orders");
    } else {
        output::result(&text::table(&list.orders))?;
    }
    for order in list.orders.iter().filter(|order| !order.state.is_final()) {
        if let Some(notice) = &order.notice {
            context.note(&format!("order {}: {}", order.id, output::plain(notice)));
        }
    }
    if list.omitted > 0 {
        context.note(&format!(
            "{} not shown; raise --limit",
            units::count(list.omitted, "older order is", "older orders are")
        ));
    }
    if let Some(stale_s) = list.stale_s {
        context.note(&staleness(stale_s));
    }
    Ok(Code::Ok)
}

async fn show(context: &Context, id: u64) -> Result<Code, CliError> {
    let order = context.client()?.order(id).await?;
    if context.json {
        output::json(&order)?;
    } else {
        output::result(&text::details(&order))?;
    }
    Ok(Code::Ok)
}

async fn change(
    context: &Context,
    order: &OwnedOrder,
    change: OrderChange,
    outcome: &str,
) -> Result<Code, CliError> {
    let read = |path: &std::path::PathBuf| {
        let text = std::fs::read_to_string(path);
        text.map_err(|error| {
            CliError::usage(format!("cannot read the owner key {}: {error}", path.display()))
        })
    };
    let change = OrderChange { owner_key: order.owner_key.as_ref().map(read).transpose()?, ..change };
    let changed = context.client_with_timeout(CHANGE_TIMEOUT)?.change_order(order.id, &change).await;
    let recovery =
        format!("the change may still take effect: repeat it, or see `dwcp orders show {}`", order.id);
    let changed = changed.map_err(|error| submission_error(error, &recovery))?;
    // A resumed release may still wait for its canary or its pause, and the notice names the command that ends that wait.
    let is_resumed_release = changed.release.is_some() && change.action == Some(OrderAction::Resume);
    let notice = if is_resumed_release { changed.notice.as_ref() } else { None };
    let notice = notice.map(|notice| format!("\n  {}", output::plain(notice))).unwrap_or_default();
    report(context, &changed, &format!("order {} {outcome}{notice}", order.id))
}

fn report(context: &Context, order: &Order, note: &str) -> Result<Code, CliError> {
    if context.json {
        output::json(order)?;
    } else {
        context.note(note);
    }
    Ok(Code::Ok)
}

/// A note for `dwcp transfers`, which does not list orders.
pub(crate) async fn local_parts_note(client: &Client) -> Option<String> {
    let list = client
        .accepting_partial_roster()
        .orders(&OrderQuery { local: Some(true), ..OrderQuery::default() })
        .await
        .ok()?;
    let unfinished = list.orders.iter().filter(|order| !order.state.is_final());
    let ids: Vec<String> = unfinished.map(|order| order.id.to_string()).collect();
    let noun = if ids.len() == 1 { "order" } else { "orders" };
    (!ids.is_empty())
        .then(|| format!("this node takes part in {noun} {}: see `dwcp orders --local`", ids.join(", ")))
}

/// A change waits for the cluster's decision.
const CHANGE_TIMEOUT: std::time::Duration = std::time::Duration::from_secs(30);
