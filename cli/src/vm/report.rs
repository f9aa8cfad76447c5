//! The result of a sync or a move, as text and as JSON.
use std::time::Duration;

use dwcp_vm::decide::{Goal, Outcome, Settings};
use serde::Serialize;

use super::connection::Destination;
use super::estimate::Estimate;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::units;

/// What the driver has measured.
#[derive(Debug, Default)]
pub(super) struct Measured {
    /// The bytes that the transfers have put on the wire.
    pub(super) disk_bytes: u64,
    /// From the pause until the destination's report of the resume has arrived.
    pub(super) downtime: Option<Duration>,
    pub(super) estimate: Option<Estimate>,
}

#[derive(Debug, Default, Serialize)]
pub(super) struct Report {
    pub(super) guest: String,
    pub(super) host: String,
    pub(super) outcome: &'static str,
    pub(super) seconds: f64,
    pub(super) disk_bytes_sent: u64,
    pub(super) downtime_seconds: Option<f64>,
    pub(super) estimate: Option<Estimate>,
    pub(super) error: Option<String>,
    /// A signal that came too late to stop this guest.
    #[serde(skip)]
    pub(super) signal: Option<Code>,
    #[serde(skip)]
    pub(super) text: String,
}

impl Report {
    pub(super) fn new(settings: &Settings, outcome: Outcome, elapsed: Duration, measured: Measured) -> Self {
        let host = &settings.far.host;
        let seconds = elapsed.as_secs_f64();
        let downtime_seconds = measured.downtime.map(|downtime| downtime.as_secs_f64());
        let work = format!(
            "in {}, sending {} for the disks",
            units::elapsed(seconds),
            units::bytes(measured.disk_bytes)
        );
        let (outcome, text) = match outcome {
            Outcome::Checked => {
                let action = if settings.goal == Goal::Move { "can move to" } else { "can get a standby on" };
                (
                    "checked",
                    format!(
                        "{action} {host}; nothing was changed{}",
                        measured.estimate.as_ref().map(describe).unwrap_or_default()
                    ),
                )
            }
            Outcome::Synced { .. } => ("synced", format!("copied to its standby on {host} {work}")),
            Outcome::Moved { was_rebooted: true } => (
                "rebooted",
                format!("moved to {host}, but booted again, because its paused copy was stopped there"),
            ),
            Outcome::Moved { was_rebooted: false } => {
                let downtime =
                    downtime_seconds.map(|seconds| format!("; downtime {}", units::elapsed(seconds)));
                ("moved", format!("moved to {host} {work}{}", downtime.unwrap_or_default()))
            }
            Outcome::AlreadyMoved => ("already_moved", format!("is on {host} already")),
        };
        let Measured { disk_bytes: disk_bytes_sent, estimate, .. } = measured;
        Self {
            guest: settings.guest.clone(),
            host: host.clone(),
            outcome,
            seconds,
            disk_bytes_sent,
            downtime_seconds,
            estimate,
            text,
            ..Self::default()
        }
    }

    pub(super) fn failed(guest: &str, destination: &Destination, error: &CliError) -> Self {
        let hint = error.hint.as_ref().map(|hint| format!("; {hint}")).unwrap_or_default();
        let error = Some(format!("{}{hint}", error.message));
        Self {
            guest: guest.to_owned(),
            host: destination.login.host.clone(),
            outcome: "failed",
            error,
            ..Self::default()
        }
    }

    pub(super) fn print(&self) -> Result<(), CliError> {
        let guest = plain(&self.guest);
        let Some(error) = &self.error else { return output::result(&format!("{guest}: {}\n", self.text)) };
        output::error(&format!("dwcp: {guest}: {error}"));
        Ok(())
    }
}

fn describe(estimate: &Estimate) -> String {
    let rate = units::rate(estimate.rate_bytes_per_s);
    let mut text = format!("\n  disks: up to {}", units::bytes(estimate.disk_bytes));
    text.extend(estimate.has_standby.then_some(", but only their changes since the standby travel"));
    text.extend((estimate.memory_bytes > 0).then(|| {
        format!(
            "\n  RAM:   up to {}, and the pages that change meanwhile",
            units::bytes(estimate.memory_bytes)
        )
    }));
    text.extend((estimate.rate_bytes_per_s > 0).then(|| {
        format!("\n  time:  {} for all of that, at the measured {rate}", units::seconds(estimate.seconds))
    }));
    text
}
