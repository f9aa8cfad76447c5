//! The first line: the node's name, health and totals.
use dwcp_api::HealthStatus;
use ratatui::style::Color;
use ratatui::text::{Line, Span, Text};

use crate::fit::{self, Field};
use crate::output::plain;
use crate::top::view::Snapshot;
use crate::units;

pub(super) fn pane(snapshot: &Snapshot, stale_s: Option<u64>, columns: usize) -> Text<'static> {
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
    let active = units::count(status.transfers_active + status.incoming_active, "transfer", "transfers");
    let fields = vec![
        Field { importance: 1, text: format!("  up {}", units::seconds(status.uptime_seconds)) },
        Field { importance: 2, text: format!("  {} lanes", status.streams) },
        Field { importance: 3, text: format!("  {} of {} peers up", status.peers.up, status.peers.total) },
        Field { importance: 4, text: format!("  {active} active") },
        Field { importance: 0, text: format!("  {}", status.mode.name()) },
    ];
    let totals = fit::line(fields, columns.saturating_sub(fit::width(&name) + health.status.name().len()));
    Line::from(vec![name.into(), Span::styled(health.status.name(), colour), totals.into()]).into()
}
