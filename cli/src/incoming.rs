//! Lists and shows the transfers that peers started on the node, for `dwcp transfers` and `dwcp top`.
use dwcp_api::client::{Client, ClientError};
use dwcp_api::{IncomingTransfer, TransferQuery};

use crate::output::plain;
use crate::table::{Align, Table};
use crate::units;

/// The first page of incoming transfers; none if the daemon predates the route.
pub(crate) async fn first_page(
    client: &Client,
    query: &TransferQuery,
) -> Result<Option<dwcp_api::IncomingList>, ClientError> {
    match client.incoming_transfers(query).await {
        Ok(list) => Ok(Some(list)),
        Err(ClientError::Refused(problem)) if problem.status == 404 => Ok(None),
        Err(ClientError::Status { status: 404 }) => Ok(None),
        Err(error) => Err(error),
    }
}

pub(crate) fn table(transfers: &[IncomingTransfer]) -> String {
    let mut table = Table::new(&[
        ("INCOMING", Align::Left),
        ("STATE", Align::Left),
        ("DIRECTION", Align::Left),
        ("PEER", Align::Left),
        ("EXPORT", Align::Left),
        ("DONE", Align::Right),
        ("ENTRIES", Align::Right),
        ("DELETED", Align::Right),
        ("STARTED", Align::Left),
        ("WHAT", Align::Left),
    ])
    .dropping(&["STARTED", "EXPORT", "DELETED", "ENTRIES", "DIRECTION"]);
    for transfer in transfers {
        table.row([
            transfer.id.to_string(),
            transfer.state.name().to_owned(),
            transfer.direction.name().to_owned(),
            plain(&transfer.peer),
            export(transfer),
            units::bytes(transfer.counts.bytes_done),
            transfer.counts.entries_done.to_string(),
            transfer.deleted.to_string(),
            transfer.started_at.to_string(),
            what(transfer),
        ]);
    }
    table.render()
}

/// The first path, how many more there are, and whether it is a dry run or a stream.
pub(crate) fn what(transfer: &IncomingTransfer) -> String {
    let mut text = transfer.paths.first().map_or_else(|| "-".to_owned(), ToString::to_string);
    if transfer.path_count > 1 {
        text.push_str(&format!(" and {} more", transfer.path_count - 1));
    }
    for (is_set, note) in [(transfer.stream, " (stream)"), (transfer.dry_run, " (dry run)")] {
        if is_set {
            text.push_str(note);
        }
    }
    text
}

pub(crate) fn details(transfer: &IncomingTransfer) -> String {
    let mut text = String::new();
    let mut line = |name: &str, value: &str| text.push_str(&format!("{:<13}{value}\n", format!("{name}:")));
    let IncomingTransfer { id, peer_transfer, attempt, counts, .. } = transfer;
    line("Transfer", &format!("{id} ({})", transfer.direction.name()));
    line("State", transfer.state.name());
    line("Peer", &format!("{}, its transfer {peer_transfer}, attempt {attempt}", plain(&transfer.peer)));
    line("Export", &export(transfer));
    line("Path", &what(transfer));
    for path in transfer.paths.iter().skip(1) {
        line("Path", &path.to_string());
    }
    line("Bytes", &format!("{} of {}", units::bytes(counts.bytes_done), units::bytes(counts.bytes_total)));
    line("Entries", &format!("{} of {}", counts.entries_done, counts.entries_total));
    line("Rate", &units::rate(transfer.rate_bytes_per_s));
    line("Deleted", &units::count(transfer.deleted, "entry", "entries"));
    for path in &transfer.deleted_paths {
        line("Deleted", &path.to_string());
    }
    line("Started", &transfer.started_at.to_string());
    if let Some(finished) = transfer.finished_at {
        line("Finished", &finished.to_string());
    }
    line("Elapsed", &units::elapsed(transfer.elapsed_seconds));
    if let Some(error) = &transfer.error {
        line("Error", &plain(error));
    }
    text
}

fn export(transfer: &IncomingTransfer) -> String {
    transfer.export.as_deref().map_or_else(|| "-".to_owned(), plain)
}
