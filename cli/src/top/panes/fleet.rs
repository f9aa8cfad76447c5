//! The fleet: running work, members, pools and data sets.
use dwcp_api::FleetView;
use ratatui::style::Color;
use ratatui::text::{Line, Span, Text};

use crate::fleet_view::{self, Area, Row};
use crate::output::Tone;
use crate::top::view::Snapshot;

pub(super) fn pane(fleet: &FleetView, snapshot: &Snapshot, area: Area) -> Text<'static> {
    fleet_view::rows(fleet, &snapshot.datasets, &snapshot.transfers, area).into_iter().map(line).collect()
}

/// One line for the node's view.
pub(super) fn summary(fleet: &FleetView, snapshot: &Snapshot) -> Text<'static> {
    line(fleet_view::summary(fleet, &snapshot.datasets)).into()
}

fn line(row: Row) -> Line<'static> {
    match row.tone {
        Some(Tone::Good) => Span::styled(row.text, Color::Green).into(),
        Some(Tone::Odd) => Span::styled(row.text, Color::Yellow).into(),
        Some(Tone::Bad) => Span::styled(row.text, Color::Red).into(),
        None => row.text.into(),
    }
}
