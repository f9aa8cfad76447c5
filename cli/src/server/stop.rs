//! Lets control drain the work that cannot resume before the dataplane is stopped. The supervisor calls this, and the
//! dataplane's unit runs it as `dwcp prepare-stop`. `control/src/admin/stop.rs` describes the protocol.
use std::path::Path;
use std::time::Duration;

use tokio::io::AsyncReadExt as _;
use tokio::net::UnixStream;
use tokio::time::timeout;

use crate::context::Context;
use crate::exit::Code;

/// Runs `dwcp prepare-stop`. It cannot fail, because the stop proceeds in any case.
pub(crate) async fn prepare_stop(context: &Context, runtime: &Path) -> Code {
    super::log::start(context);
    drain(runtime).await;
    Code::Ok
}

/// Returns when the dataplane may be stopped.
pub(super) async fn drain(runtime: &Path) {
    // Control may be down. During an upgrade, it may also be a version without this socket.
    let Ok(control) = UnixStream::connect(runtime.join(SOCKET_NAME)).await else { return };
    if timeout(GRACE_PERIOD, await_close(control)).await.is_err() {
        tracing::warn!(
            "the grace period of {} s is over; the stop interrupts the remaining work",
            GRACE_PERIOD.as_secs()
        );
    }
}

async fn await_close(mut control: UnixStream) {
    while let Ok(keepalive) = timeout(KEEPALIVE_TIMEOUT, control.read_u8()).await {
        if keepalive.is_err() {
            return;
        }
    }
    tracing::warn!("control is unresponsive; the stop does not wait for streams or hooks");
}

const SOCKET_NAME: &str = "stop.sock";
/// The units and the StatefulSet allow 330 s, which leaves time for both daemons to exit.
const GRACE_PERIOD: Duration = Duration::from_secs(300);
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(10);
