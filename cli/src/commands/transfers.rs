//! `dwcp transfers`: list, show, cancel, follow, pause, resume, priority and limit.
use std::collections::HashSet;

use dwcp_api::{Direction, Filter, IncomingId, Transfer, TransferChange, TransferId, TransferQuery};

use crate::arguments::{AnyTransferId, ChangeTransfer, Transfers, TransfersCommand, TransfersList};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::table::{Align, Table};
use crate::{bwlimit, deadline, incoming, progress, units};

pub(super) async fn run(context: &Context, arguments: Transfers) -> Result<Code, CliError> {
    // Checked here because clap's check would also reject global options before a subcommand.
    if arguments.command.is_some() && arguments.list != TransfersList::default() {
        return Err(CliError::usage(
            "--incoming, --state, --peer, --limit and --cursor are options of `list`: put them after it",
        ));
    }
    match arguments.command.unwrap_or(TransfersCommand::List(arguments.list)) {
        TransfersCommand::List(wanted) => list(context, wanted).await,
        TransfersCommand::Show { id: AnyTransferId::Own(id) } => show(context, id).await,
        TransfersCommand::Show { id: AnyTransferId::Incoming(id) } => show_incoming(context, id).await,
        TransfersCommand::Cancel { id } => cancel(context, id).await,
        TransfersCommand::Change(command) => change(context, command).await,
        TransfersCommand::Follow { id, following } => {
            progress::run(context, context.client()?, id, following, progress::Owner::Daemon).await
        }
    }
}

/// Lists this node's transfers. The first page also includes those that peers started, in a separate table or JSON
/// member.
async fn list(context: &Context, wanted: TransfersList) -> Result<Code, CliError> {
    let TransfersList { incoming: is_incoming_only, state, peer, limit, cursor } = wanted;
    let query = TransferQuery { state, peer, limit, cursor };
    if is_incoming_only {
        return list_incoming(context, &query).await;
    }
    let client = context.client()?;
    let page = client.transfers(&query).await?;
    let of_peers = if query.cursor.is_none() { incoming::first_page(&client, &query).await? } else { None };
    if context.json {
        #[derive(serde::Serialize)]
        struct Both {
            #[serde(flatten)]
            own: dwcp_api::TransferList,
            #[serde(skip_serializing_if = "Option::is_none")]
            incoming: Option<Vec<dwcp_api::IncomingTransfer>>,
        }
        output::json(&Both { own: page, incoming: of_peers.map(|list| list.transfers) })?;
        return Ok(Code::Ok);
    }
    let of_peers = of_peers.filter(|list| !list.transfers.is_empty());
    if !page.transfers.is_empty() {
        output::result(&table(&page.transfers))?;
        reasons(&page.transfers).iter().for_each(|reason| context.note(reason));
    } else if of_peers.is_none() {
        context.note("no transfers");
    }
    if let Some(cursor) = &page.next_cursor {
        context.note(&format!("for older transfers, add --cursor={}", plain(cursor)));
    }
    if let Some(list) = &of_peers {
        output::result(if page.transfers.is_empty() { "" } else { "\n" })?;
        print_incoming(context, list)?;
    }
    if let Some(note) = super::fleet::orders::local_parts_note(&client).await {
        context.note(&note);
    }
    Ok(Code::Ok)
}

async fn list_incoming(context: &Context, query: &TransferQuery) -> Result<Code, CliError> {
    let list = context.client()?.incoming_transfers(query).await?;
    if context.json {
        output::json(&list)?;
    } else if list.transfers.is_empty() {
        context.note("no incoming transfers");
    } else {
        print_incoming(context, &list)?;
    }
    Ok(Code::Ok)
}

fn print_incoming(context: &Context, list: &dwcp_api::IncomingList) -> Result<(), CliError> {
    output::result(&incoming::table(&list.transfers))?;
    if let Some(cursor) = &list.next_cursor {
        context
            .note(&format!("there are older incoming transfers: use --incoming --cursor={}", plain(cursor)));
    }
    Ok(())
}

async fn show_incoming(context: &Context, id: IncomingId) -> Result<Code, CliError> {
    let transfer = context.client()?.incoming_transfer(id).await?;
    if context.json {
        output::json(&transfer)?;
    } else {
        output::result(&incoming::details(&transfer))?;
    }
    Ok(Code::Ok)
}

async fn show(context: &Context, id: TransferId) -> Result<Code, CliError> {
    let transfer = context.client()?.transfer(id).await?;
    if context.json {
        output::json(&transfer)?;
    } else {
        output::result(&details(&transfer))?;
    }
    Ok(Code::Ok)
}

async fn cancel(context: &Context, id: TransferId) -> Result<Code, CliError> {
    let transfer = context.client()?.cancel_transfer(id).await?;
    if context.json {
        output::json(&transfer)?;
    } else {
        context.note(&format!("transfer {id} is being cancelled; completed files stay at the receiver"));
    }
    Ok(Code::Ok)
}

pub(super) async fn change(context: &Context, command: ChangeTransfer) -> Result<Code, CliError> {
    match command {
        ChangeTransfer::Pause { id } => pause(context, id).await,
        ChangeTransfer::Resume { id } => resume(context, id).await,
        ChangeTransfer::Priority { id, priority } => {
            change_share(context, id, TransferChange { priority: Some(priority), bandwidth_limit: None })
                .await
        }
        ChangeTransfer::Limit { id, limit } => {
            context.explain_limit(&limit);
            change_share(context, id, TransferChange { priority: None, bandwidth_limit: Some(limit) }).await
        }
    }
}

async fn pause(context: &Context, id: TransferId) -> Result<Code, CliError> {
    let transfer = context.client()?.pause_transfer(id).await?;
    if context.json {
        output::json(&transfer)?;
    } else {
        context.note(&format!("transfer {id} is paused\n  resume it: dwcp transfers resume {id}"));
    }
    Ok(Code::Ok)
}

async fn resume(context: &Context, id: TransferId) -> Result<Code, CliError> {
    let transfer = context.client()?.resume_transfer(id).await?;
    if context.json {
        output::json(&transfer)?;
    } else {
        context.note(&format!("transfer {id} is resumed\n  follow it: dwcp transfers follow {id}"));
    }
    Ok(Code::Ok)
}

async fn change_share(context: &Context, id: TransferId, change: TransferChange) -> Result<Code, CliError> {
    let transfer = context.client()?.change_transfer(id, &change).await?;
    if context.json {
        output::json(&transfer)?;
    } else {
        context.note(&format!("transfer {id}: {}", share(&transfer)));
    }
    Ok(Code::Ok)
}

/// Describes the priority and bandwidth limit, such as `low priority, at most 10Mbps`.
fn share(transfer: &Transfer) -> String {
    let limit = &transfer.options.bandwidth_limit;
    let limit = if limit.parse() == Ok(dwcp_config::Schedule::default()) {
        "no limit of its own".to_owned()
    } else {
        format!("at most {}", plain(&bwlimit::with_units(limit)))
    };
    format!("{} priority, {limit}", transfer.options.priority.name())
}

fn table(transfers: &[Transfer]) -> String {
    let mut table = Table::new(&[
        ("ID", Align::Right),
        ("STATE", Align::Left),
        ("DIRECTION", Align::Left),
        ("PEER", Align::Left),
        ("DONE", Align::Right),
        ("OF", Align::Right),
        ("RATE", Align::Right),
        ("LEFT", Align::Left),
        ("PRIORITY", Align::Left),
        ("CREATED", Align::Left),
        ("WHAT", Align::Left),
    ])
    .dropping(&["CREATED", "PRIORITY", "DIRECTION", "OF", "LEFT", "RATE"]);
    for transfer in transfers {
        table.row([
            transfer.id.to_string(),
            transfer.state.name().to_owned(),
            transfer.direction.name().to_owned(),
            plain(&transfer.peer),
            units::bytes(transfer.counts.bytes_done),
            units::bytes(transfer.counts.bytes_total),
            rate(transfer),
            progress::time_left(transfer, "").unwrap_or_else(|| "-".to_owned()),
            transfer.options.priority.name().to_owned(),
            transfer.created_at.to_string(),
            what(transfer),
        ]);
    }
    table.render()
}

/// One line for each distinct reason why transfers are waiting, and one for each transfer that yields.
fn reasons(transfers: &[Transfer]) -> Vec<String> {
    let mut texts = HashSet::new();
    let waiting = transfers.iter().filter_map(|transfer| Some((transfer, progress::waits_for(transfer)?)));
    let new = waiting.filter(|(_, reason)| texts.insert(reason.clone()));
    let yielding = transfers.iter().filter_map(|transfer| {
        Some(format!("transfer {} yields to {}", transfer.id, deadline::yields(transfer.yields.as_ref()?)))
    });
    new.map(|(transfer, reason)| format!("transfer {} {}: {reason}", transfer.id, transfer.state.name()))
        .chain(yielding)
        .collect()
}

fn rate(transfer: &Transfer) -> String {
    if progress::has_rate(transfer) { units::rate(transfer.rate_bytes_per_s) } else { "-".to_owned() }
}

/// The first source, the number of others, and any deadline. Dry runs are marked, because they otherwise look like real transfers.
fn what(transfer: &Transfer) -> String {
    let mut marker = String::from(if transfer.options.dry_run { " (dry run)" } else { "" });
    if let Some(deadline) = &transfer.deadline {
        marker.push_str(&format!(" (deadline {}: {})", deadline.at, deadline::state(deadline)));
    }
    match transfer.sources.len() {
        0 | 1 => format!("{}{marker}", transfer.title()),
        // The node reports no further sources.
        dwcp_api::SOURCES_MAX => format!("{} and many more{marker}", transfer.title()),
        count => format!("{} and {} more{marker}", transfer.title(), count - 1),
    }
}

fn details(transfer: &Transfer) -> String {
    let mut text = String::new();
    let mut line = |name: &str, value: &str| {
        text.push_str(&format!("{:<13}{value}\n", format!("{name}:")));
    };
    let counts = &transfer.counts;
    let (from, to) = match transfer.direction {
        Direction::Send => (String::new(), format!("{}:", plain(&transfer.peer))),
        Direction::Fetch => (format!("{}:", plain(&transfer.peer)), String::new()),
    };
    line("Transfer", &format!("{} ({})", transfer.id, transfer.direction.name()));
    line("State", &format!("{}, attempt {}", transfer.state.name(), transfer.attempt));
    for source in &transfer.sources {
        line("From", &format!("{from}{source}"));
    }
    line("To", &format!("{to}{}", transfer.destination));
    let options = &transfer.options;
    let flags = dwcp_job_adapter::options::tree_flags(options);
    let mut texts: Vec<String> = flags.map(|option| option.row().long.replace('-', " ")).collect();
    texts.extend(transfer.safeguards.max_delete.map(|max| format!("max delete {max}")));
    texts.extend(transfer.safeguards.backup_dir.as_ref().map(|path| format!("backup dir {path}")));
    if !texts.is_empty() {
        line("Options", &texts.join(", "));
    }
    line("Share", &share(transfer));
    if let Some(deadline) = &transfer.deadline {
        line("Deadline", &deadline::describe(deadline));
    }
    if let Some(to) = &transfer.yields {
        line("Yields to", &deadline::yields(to));
    }
    for filter in &transfer.options.filters {
        match filter {
            Filter::Include(pattern) => line("Include", &pattern.to_string()),
            Filter::Exclude(pattern) => line("Exclude", &pattern.to_string()),
        }
    }
    let growing = if transfer.scanned || transfer.state.is_final() { "" } else { ", still counting" };
    line(
        "Bytes",
        &format!("{} of {}{growing}", units::bytes(counts.bytes_done), units::bytes(counts.bytes_total)),
    );
    line("Entries", &format!("{} of {}{growing}", counts.entries_done, counts.entries_total));
    line("Wire", &units::bytes(counts.bytes_wire));
    line("Resent", &units::bytes(counts.bytes_resent));
    if counts.bytes_resumed > 0 {
        line(
            "Held",
            &format!("{} {}", units::bytes(counts.bytes_resumed), progress::resumed_reason(transfer)),
        );
    }
    if let Some(saved) = units::savings(transfer) {
        line("Saved", &saved);
    }
    line("Rate", &rate(transfer));
    if let Some(changes) = &transfer.changes {
        line("Changes", &progress::changes::line(changes, transfer.direction, options.dry_run));
    }
    line("Lanes", &transfer.lanes.to_string());
    line("Created", &transfer.created_at.to_string());
    if let Some(started) = transfer.started_at {
        line("Started", &started.to_string());
    }
    if let Some(finished) = transfer.finished_at {
        line("Finished", &finished.to_string());
    }
    line("Elapsed", &units::elapsed(transfer.elapsed_seconds));
    if let Some(left) = progress::time_left(transfer, "") {
        let confidence =
            transfer.eta.map(|eta| format!(" with {} confidence", units::confidence(eta.confidence)));
        line("Time left", &(left + &confidence.unwrap_or_default()));
    }
    if let Some(error) = &transfer.error {
        line("Error", &plain(error));
    }
    for note in &transfer.notes {
        line("Note", &plain(note));
    }
    for (outcome, entry) in progress::failures(transfer) {
        let name = match outcome {
            progress::EntryOutcome::Failed => "Failed",
            progress::EntryOutcome::LeftOut => "Left out",
            progress::EntryOutcome::Either => "Others",
        };
        line(name, &entry);
    }
    text
}

#[cfg(test)]
mod tests {
    use dwcp_api::PathText;

    use dwcp_api::TransferState;

    use super::*;

    fn transfer() -> Transfer {
        serde_json::from_str(include_str!("../../tests/fixtures/transfer.json")).unwrap()
    }

    #[test]
    fn a_stream_is_listed_under_its_remote_name() {
        let path = |text: &str| PathText::new(text).unwrap();
        let mut stream = transfer();
        (stream.sources, stream.destination) = (vec![PathText::stream()], path("in/dump"));
        assert_eq!(what(&stream), "in/dump");
        stream.direction = Direction::Fetch;
        (stream.sources, stream.destination) = (vec![path("out/dump")], PathText::stream());
        assert_eq!(what(&stream), "out/dump");
    }

    #[test]
    fn a_dry_run_is_marked() {
        let mut transfer = transfer();
        transfer.options.dry_run = true;
        assert_eq!(what(&transfer), "/srv/a and 1 more (dry run)");
    }

    #[test]
    fn a_shared_wait_reason_is_printed_once() {
        let waiting = |id: u64, state, error: &str| {
            let error = Some(error.to_owned());
            Transfer { id: TransferId(id), state, error, ..transfer() }
        };
        let all = [
            waiting(9, TransferState::Interrupted, "waits for room at berlin"),
            waiting(8, TransferState::Interrupted, "waits for room at berlin"),
            waiting(7, TransferState::Queued, "waits for a place"),
            waiting(6, TransferState::Failed, "no such file"),
        ];
        let texts =
            ["transfer 9 interrupted: waits for room at berlin", "transfer 7 queued: waits for a place"];
        assert_eq!(reasons(&all), texts);
    }

    #[test]
    fn unlimited_rates_are_shown_as_no_limit() {
        let mut transfer = transfer();
        let limits = [
            ("100000", "at most 100000 bit/s"),
            ("", "no limit"),
            ("off", "no limit"),
            ("0", "no limit"),
            ("8Mbps", "at most 8Mbps"),
        ];
        for (limit, texts) in limits {
            transfer.options.bandwidth_limit = limit.to_owned();
            assert!(share(&transfer).contains(texts), "{limit}");
        }
    }
}
