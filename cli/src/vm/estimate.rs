//! The estimate of `--dry-run`. It measures the link with a short transfer of incompressible data.
use std::io::Read as _;
use std::time::{Duration, Instant};

use dwcp_vm::Problem;
use dwcp_vm::decide::View;
use dwcp_vm::libvirt::Needs;
use serde::Serialize;

use super::connection::{Connection, Setback};

/// Bounds before compression, which usually lowers them.
#[derive(Debug, Clone, Copy, Serialize)]
pub(super) struct Estimate {
    pub(super) disk_bytes: u64,
    pub(super) memory_bytes: u64,
    /// Only the changes since the standby will travel, but they are unknown until both disks have been read.
    pub(super) has_standby: bool,
    pub(super) rate_bytes_per_s: u64,
    pub(super) seconds: u64,
}

pub(super) async fn of(connection: &Connection, needs: &Needs, far: &View) -> Result<Estimate, Setback> {
    let path = connection.sockets.probe_file();
    let write = || {
        std::io::copy(
            &mut std::fs::File::open("/dev/urandom")?.take(PROBE_BYTES),
            &mut std::fs::File::create(&path)?,
        )
    };
    write().map_err(|error| Setback::Failed(Problem::failure(format!("cannot write {path}: {error}"))))?;
    let started = Instant::now();
    let mut bytes = 0;
    let sending = connection.send(&path, None, &path, |transfer| bytes = transfer.counts.bytes_done);
    // On a slow link, the part that has arrived is enough.
    if let Ok(sent) = tokio::time::timeout(PROBE_TIMEOUT, sending).await {
        sent?;
    }
    let rate_bytes_per_s = (bytes as f64 / started.elapsed().as_secs_f64()) as u64;
    let (disk_bytes, memory_bytes) = (needs.disk_bytes(), needs.memory_bytes);
    let has_standby = far.record.as_ref().is_some_and(|record| record.taken_ms.is_some());
    let seconds = (disk_bytes + memory_bytes).div_ceil(rate_bytes_per_s.max(1));
    Ok(Estimate { disk_bytes, memory_bytes, has_standby, rate_bytes_per_s, seconds })
}

const PROBE_BYTES: u64 = 32 << 20;
const PROBE_TIMEOUT: Duration = Duration::from_secs(5);
