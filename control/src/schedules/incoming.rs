//! The schedules of peers that send to this node, from the files that the dataplane writes
//! ([`dwcp_abi::disk::ExpectedSchedule`]).
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::disk::{EXPECTED_SCHEDULE_EXTENSION, EXPECTED_SCHEDULES_DIRECTORY, ExpectedSchedule};
use dwcp_api::{IncomingSchedule, Timestamp};

use crate::node::Node;
use crate::util::printable;

/// The schedules, by peer and name. Those of a removed peer can send nothing, and are left out.
pub(crate) async fn list(node: &Node) -> io::Result<Vec<IncomingSchedule>> {
    let mesh = node.mesh();
    let mut schedules = Vec::from_iter(read(node).await?.into_iter().map(|(_, schedule)| schedule));
    schedules.retain(|schedule| mesh.resolve_peer(&schedule.peer).is_some());
    schedules.sort_by(|one, other| (&one.peer, &one.name).cmp(&(&other.peer, &other.name)));
    // A metric must not have the same labels twice, whatever bytes a peer has put into its names.
    schedules.dedup_by(|one, other| (&one.peer, &one.name) == (&other.peer, &other.name));
    Ok(schedules)
}

/// Stops expecting a schedule until it sends again. Returns whether it was known.
pub(crate) async fn forget(node: &Node, peer: &str, name: &str) -> io::Result<bool> {
    let mut files = read(node).await?;
    files.retain(|(_, schedule)| schedule.peer == peer && schedule.name == name);
    for (file, _) in &files {
        tokio::fs::remove_file(file).await?;
    }
    Ok(!files.is_empty())
}

async fn read(node: &Node) -> io::Result<Vec<(PathBuf, IncomingSchedule)>> {
    let (directory, now_ms) = (node.files.state_dir.join(EXPECTED_SCHEDULES_DIRECTORY), node.now().unix_ms);
    tokio::task::spawn_blocking(move || read_directory(&directory, now_ms)).await?
}

fn read_directory(directory: &Path, now_ms: u64) -> io::Result<Vec<(PathBuf, IncomingSchedule)>> {
    let entries = match fs::read_dir(directory) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        entries => entries?,
    };
    let mut schedules = Vec::new();
    for entry in entries {
        let file = entry?.path();
        // A file with another extension is still being written.
        if file.extension().is_none_or(|extension| extension != EXPECTED_SCHEDULE_EXTENSION) {
            continue;
        }
        // One file must not hide the others. The peer's next run replaces it.
        match fs::read(&file).and_then(|content| describe(&content, now_ms)) {
            Ok(schedule) => schedules.push((file, schedule)),
            Err(error) => {
                tracing::warn!(component = "schedules", ?file, %error, "cannot read a peer's schedule")
            }
        }
    }
    Ok(schedules)
}

fn describe(content: &[u8], now_ms: u64) -> io::Result<IncomingSchedule> {
    let record = ExpectedSchedule::decode(content).map_err(io::Error::other)?;
    let text = |bytes| printable(&String::from_utf8_lossy(bytes)).collect();
    Ok(IncomingSchedule {
        peer: text(record.peer),
        name: text(record.name),
        destination: text(record.destination),
        last_success_at: (record.succeeded_ms > 0).then(|| Timestamp::from_unix_ms(record.succeeded_ms)),
        overdue_at: Timestamp::from_unix_ms(record.overdue_ms),
        overdue: now_ms >= record.overdue_ms,
    })
}
