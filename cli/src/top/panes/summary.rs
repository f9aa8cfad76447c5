//! The first line: the node's name, health and totals.
use dwcp_api::HealthStatus;
use ratatui::style::Color;
use ratatui::text::{Line, Span, Text};

use crate::output::plain;
use crate::top::view::Snapshot;
use crate::units;

pub(super) fn pane(snapshot: &Snapshot, stale_s: Option<u64>) -> Text<'static> {
    let Snapshot { status, health, .. } = snapshot;
    let name = format!("{}  ", plain(status.member_name.as_ref().unwrap_or(&status.node_id)));
    if let Some(stale_s) = stale_s {
        let warning = format!("no answer; the data is {} old", units::seconds(stale_s));
        return Line::from(vec![name.into(), Span::styled(warning, Color::Red)]).into();
    }
    let colour = match health.status {
        HealthStatus::Healthy => Color::Green,
        HealthStatus::Degraded => Color::Yellow,
        HealthStatus::Unhealthy => Color::Red,
    };
    let totals = format!(
        "  up {}  {} lanes  {} of {} peers up  {} transfers active  {}",
        units::seconds(status.uptime_seconds),
        status.streams,
        status.peers.up,
        status.peers.total,
        status.transfers_active + status.incoming_active,
        status.mode.name(),
    );
    Line::from(vec![name.into(), Span::styled(health.status.name(), colour), totals.into()]).into()
}
