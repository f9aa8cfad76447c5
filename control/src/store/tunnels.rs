//! Rows of the tunnels that operators added.
use dwcp_config::Tunnel;

use super::database::{Database, Fault};
use super::peer_identities::{self, Work};
use crate::tunnels::AddedTunnel;

pub(super) const TABLE: &str = "CREATE TABLE tunnels (
    listen TEXT PRIMARY KEY,
    peer TEXT NOT NULL,
    target TEXT NOT NULL
) STRICT";

/// Loads all tunnels. A row that this version cannot parse is logged and skipped.
pub(super) fn all(database: &mut dyn Database) -> Result<Vec<AddedTunnel>, Fault> {
    let identities = peer_identities::Rows::load(database)?;
    let mut tunnels = Vec::new();
    for row in database.query("SELECT * FROM tunnels ORDER BY listen", &[])? {
        let (listen, peer, target) = (row.text("listen")?, row.text("peer")?, row.text("target")?);
        match Tunnel::new(&listen, &format!("{peer}:{target}")) {
            Ok(tunnel) => {
                let peer_identity = identities.get(Work::Tunnel(tunnel.listen), &peer);
                tunnels.push(AddedTunnel { tunnel, peer_identity });
            }
            Err(error) => {
                tracing::error!(component = "store", error, "a tunnel cannot be read: add it again")
            }
        }
    }
    Ok(tunnels)
}

/// Stores a tunnel.
pub(super) fn insert(database: &mut dyn Database, added: &AddedTunnel) -> Result<(), Fault> {
    let AddedTunnel { tunnel, peer_identity } = added;
    if let Some(identity) = peer_identity {
        peer_identities::write(database, Work::Tunnel(tunnel.listen), &tunnel.peer, *identity)?;
    }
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
