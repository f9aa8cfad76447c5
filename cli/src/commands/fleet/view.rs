//! `dwcp fleet`: prints the cluster's running work, its members, pools and data sets once.
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::fleet_view::{self, Area, Row};
use crate::{fit, output};

/// On a terminal the text fits on one screen unless `shows_all`, so that running work does not scroll away.
pub(crate) async fn run(context: &Context, shows_all: bool) -> Result<Code, CliError> {
    let client = context.client()?;
    let fleet = client.fleet().await?;
    if context.json {
        output::json(&fleet)?;
        return Ok(Code::Ok);
    }
    let datasets = client.datasets().await?.datasets;
    let size = if !shows_all && output::stdout_is_terminal() { terminal_size::terminal_size() } else { None };
    // The note and the shell's prompt take two lines.
    let area = size.map_or(Area::UNLIMITED, |(width, height)| Area {
        width: width.0.into(),
        height: usize::from(height.0).saturating_sub(2),
    });
    let rows = fleet_view::rows(&fleet, &datasets, &[], area);
    let line = |row: &Row| {
        let text = fit::shorten(&row.text, area.width);
        row.tone.map_or_else(|| text.clone(), |tone| context.colour.paint(tone, &text)) + "\n"
    };
    output::result(&rows.iter().map(line).collect::<String>())?;
    let is_cut = rows.iter().any(|row| fit::width(&row.text) > area.width);
    if is_cut || rows != fleet_view::rows(&fleet, &datasets, &[], Area::UNLIMITED) {
        context.note("cut to fit the terminal; --all prints everything");
    }
    Ok(Code::Ok)
}
