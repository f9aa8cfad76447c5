//! Opens further ssh connections for a transfer that cannot use direct lanes. OpenSSH's channel window limits each
//! connection to 2 MiB per RTT, and one TCP connection is slow on a lossy path. Each further connection carries one
//! attached lane. Its failure does not affect the transfer, and is not reported.
use std::convert::Infallible;
use std::os::unix::net::UnixStream;
use std::time::Duration;

use dwcp_api::PathText;
use dwcp_sync_node::message::Message;
use tokio::sync::watch;
use tokio::task::JoinSet;

use super::jobs::Activity;
use super::lanes::until;
use super::process::Process;
use super::ssh::RemoteShell;
use crate::context::Context;

/// The first connection, which the further ones imitate.
pub(super) struct MoreConnections<'a> {
    pub(super) context: &'a Context,
    pub(super) shell: &'a RemoteShell,
    /// The far node's socket.
    pub(super) socket: &'a PathText,
    pub(super) rtt: Duration,
    /// How long its login took.
    pub(super) login: Duration,
}

impl MoreConnections<'_> {
    /// Passes each new lane to `attach`. Dropping this future closes the connections.
    pub(super) async fn run(
        &self,
        activity: &watch::Receiver<Activity>,
        attach: impl Fn(UnixStream),
    ) -> Infallible {
        let mut running = JoinSet::new();
        if let Some(shell) = self.shell.without_prompts() {
            // sshd refuses clients from ten concurrent logins of all users (`MaxStartups` in sshd_config(5)), so a
            // command has only one at a time.
            for open in 1..CONNECTIONS_MAX {
                until(activity, |activity| (wanted(activity, self.rtt, self.login) > open).then_some(()))
                    .await;
                // The server is busy, or needs a password. Further failures could get this host banned.
                let Some((mut process, socket)) = self.join(shell.clone()).await else { break };
                attach(socket);
                running.spawn(async move { while process.receive().await.is_ok() {} });
            }
        }
        std::future::pending().await
    }

    /// Logs in, and opens a lane to the far node.
    async fn join(&self, shell: RemoteShell) -> Option<(Process, UnixStream)> {
        let mut context = self.context.clone();
        // The first connection has reported any text that the login prints.
        context.quiet = true;
        let socket = self.socket.clone();
        let mut process = Process::spawn(&context, shell).ok()?;
        process.link.send(Message::Join { socket }).await;
        process.receive().await.ok().filter(|answer| *answer == Message::Ready)?;
        let lane = process.link.relay.open().await.ok()?;
        Some((process, lane))
    }
}

/// The number of ssh connections that a transfer should have.
fn wanted(activity: &Activity, rtt: Duration, login: Duration) -> usize {
    // The first login may have included the time for typing a passphrase.
    let worthwhile_s = 2.0 * login.min(LOGIN_MAX).as_secs_f64();
    let bytes_until_then = activity.rate_bytes_per_s as f64 * worthwhile_s;
    let is_long = activity.wire_bytes >= WIRE_BYTES_MIN
        && activity.bytes_left as f64 > bytes_until_then.max(BYTES_LEFT_MIN);
    if !is_long || activity.is_limited || rtt < RTT_MIN {
        return 1;
    }
    match usize::from(activity.streams) {
        0 => (2 + rtt.div_duration_f64(RTT_PER_CONNECTION) as usize).min(CONNECTIONS_MAX),
        requested => requested.min(CONNECTIONS_MAX),
    }
}

/// Below this RTT, one connection is limited by the CPU and not by its window.
const RTT_MIN: Duration = Duration::from_millis(10);
/// A window of 2 MiB fills 1 Gbit/s up to this RTT.
const RTT_PER_CONNECTION: Duration = Duration::from_millis(16);
/// Each connection costs the server a session and a process.
const CONNECTIONS_MAX: usize = 8;
const LOGIN_MAX: Duration = Duration::from_secs(3);
/// A transfer that has sent less may consist of unchanged files.
const WIRE_BYTES_MIN: u64 = 256 << 10;
const BYTES_LEFT_MIN: f64 = (4 << 20) as f64;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_transfer_on_a_long_path_gets_more_connections() {
        let long = Activity {
            wire_bytes: 1 << 20,
            bytes_left: 300 << 20,
            rate_bytes_per_s: 20 << 20,
            ..Activity::default()
        };
        let count = |activity: &Activity, rtt_ms| {
            wanted(activity, Duration::from_millis(rtt_ms), Duration::from_secs(1))
        };
        assert_eq!([1, 10, 80, 600].map(|rtt_ms| count(&long, rtt_ms)), [1, 2, 7, 8]);
        assert_eq!(count(&Activity { streams: 3, ..long.clone() }, 80), 3);
        for single in [
            Activity { bytes_left: 30 << 20, ..long.clone() },
            Activity { wire_bytes: 1000, ..long.clone() },
            Activity { is_limited: true, ..long.clone() },
            Activity { streams: 1, ..long.clone() },
        ] {
            assert_eq!(count(&single, 80), 1, "{single:?}");
        }
    }
}
