//! Detects a connection pooler in transaction or statement mode. The store needs a dedicated session for its advisory
//! lock, its settings and its prepared statements. A pooler does not announce its mode, so this observes which server
//! process answers each query. Only simple queries are used, which leave no state in a shared session.
use std::time::Duration;

use postgres::{Client, SimpleQueryMessage};
use tokio_postgres_rustls::MakeRustlsConnect;

use crate::store::database::Fault;

/// The cause and the fix, for the operator.
pub(super) const SHARED_SESSION: &str = "a connection pooler in transaction or statement mode shares the session with \
    other clients; set `pool_mode = session` for this database, or connect to the server directly";

/// Fails if `client` changes its server process, or if a second connection is served by the same one.
pub(super) fn expect_own_session(
    client: &mut Client,
    config: &tokio_postgres::Config,
    connector: MakeRustlsConnect,
) -> Result<(), Fault> {
    let own = process(&client.simple_query(PROCESS)?);
    let mut is_shared = process_of_second_connection(config, connector).is_some_and(|other| other == own);
    // Twice, because a pooler may hand out two processes in turn.
    for _ in 0..2 {
        is_shared |= process(&client.simple_query(PROCESS)?) != own;
    }
    if is_shared { Err(Fault::Refused(SHARED_SESSION.into())) } else { Ok(()) }
}

/// Identifies the server process that serves a second connection. Returns `None` if that connection is refused or has
/// to wait, as happens at a connection limit or in a full session pool. The asynchronous client is used because only it
/// can abandon a query.
fn process_of_second_connection(
    config: &tokio_postgres::Config,
    connector: MakeRustlsConnect,
) -> Option<String> {
    let query = async {
        let (client, connection) = config.connect(connector).await.ok()?;
        // Dropping the client after the query ends the connection cleanly.
        let (rows, _closed) = tokio::join!(async move { client.simple_query(PROCESS).await }, connection);
        Some(process(&rows.ok()?))
    };
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().ok()?;
    runtime.block_on(async { tokio::time::timeout(SECOND_CONNECTION_TIMEOUT, query).await.ok()? })
}

fn process(messages: &[SimpleQueryMessage]) -> String {
    let values = messages.iter().filter_map(|message| match message {
        SimpleQueryMessage::Row(row) => row.get(0),
        _ => None,
    });
    values.collect()
}

/// The start time distinguishes processes of different servers.
const PROCESS: &str = "SELECT pg_backend_pid() || ' ' || extract(epoch FROM pg_postmaster_start_time())";
const SECOND_CONNECTION_TIMEOUT: Duration = Duration::from_secs(3);
