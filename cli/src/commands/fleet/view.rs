//! `dwcp fleet`: prints the cluster's running work, its members, pools and data sets once.
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::fleet_view::{self, Row};
use crate::output;

/// On a terminal the text fits on one screen unless `shows_all`, so that running work does not scroll away.
pub(crate) async fn run(context: &Context, shows_all: bool) -> Result<Code, CliError> {
    let client = context.client()?;
    let fleet = client.fleet().await?;
    if context.json {
        output::json(&fleet)?;
        return Ok(Code::Ok);
    }
    let datasets = client.datasets().await?.datasets;
    let size = terminal_size::terminal_size().filter(|_| !shows_all && output::stdout_is_terminal());
    let (width, height) = size.map_or((usize::MAX, usize::MAX), |size| (size.0.0.into(), size.1.0.into()));
    // The note and the shell's prompt take two lines.
    let rows = fleet_view::rows(&fleet, &datasets, &[], height.saturating_sub(2));
    let line = |row: &Row| {
        let text: String = row.text.chars().take(width).collect();
        row.tone.map_or_else(|| text.clone(), |tone| context.colour.paint(tone, &text)) + "\n"
    };
    output::result(&rows.iter().map(line).collect::<String>())?;
    let is_cut = rows.iter().any(|row| row.text.chars().count() > width);
    if is_cut || rows != fleet_view::rows(&fleet, &datasets, &[], usize::MAX) {
        context.note("cut to fit the terminal; --all prints everything");
    }
    Ok(Code::Ok)
}
