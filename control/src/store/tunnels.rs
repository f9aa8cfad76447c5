//! Rows of the tunnels that operators added.
use dwcp_config::Tunnel;

use super::database::{Database, Fault};

pub(super) const TABLE: &str = "CREATE TABLE tunnels (
    listen TEXT PRIMARY KEY,
    peer TEXT NOT NULL,
    target TEXT NOT NULL
) STRICT";

/// Loads all tunnels. A row that this version cannot parse is logged and skipped.
pub(super) fn all(database: &mut dyn Database) -> Result<Vec<Tunnel>, Fault> {
    let mut tunnels = Vec::new();
    for row in database.query("SELECT * FROM tunnels ORDER BY listen", &[])? {
        let (listen, peer, target) = (row.text("listen")?, row.text("peer")?, row.text("target")?);
        match Tunnel::new(&listen, &format!("{peer}:{target}")) {
            Ok(tunnel) => tunnels.push(tunnel),
            Err(error) => {
                tracing::error!(component = "store", error, "a tunnel cannot be read: add it again")
            }
        }
    }
    Ok(tunnels)
}

/// Stores a tunnel.
pub(super) fn insert(database: &mut dyn Database, tunnel: &Tunnel) -> Result<(), Fault> {
    let sql = "INSERT INTO tunnels (listen, peer, target) VALUES ($1, $2, $3)
        ON CONFLICT (listen) DO UPDATE SET peer = excluded.peer, target = excluded.target";
    let listen = tunnel.listen.to_string();
    database.execute(sql, &[(&listen).into(), (&tunnel.peer).into(), (&tunnel.target).into()])?;
    Ok(())
}

/// Deletes the tunnel with this listen address.
pub(super) fn delete(database: &mut dyn Database, listen: &str) -> Result<(), Fault> {
    database.execute("DELETE FROM tunnels WHERE listen = $1", &[listen.into()])?;
    Ok(())
}
