//! `dwcp top`: a live view of the node. This file polls the daemon and reads the keyboard. [`view`] holds the data,
//! [`panes`] and [`screen`] render it, and [`terminal`] controls and restores the terminal.
mod panes;
mod screen;
mod terminal;
mod view;

use std::io::{IsTerminal, Read};
use std::time::Duration;

use dwcp_api::client::{Client, ClientError};
use dwcp_api::{TransferQuery, TransferState};
use ratatui::layout::Size;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

use crate::arguments::Top;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output;
use screen::Screen;
use terminal::Terminal;
use view::{Snapshot, View};

/// Runs until the user presses `q`, or for the requested number of refreshes.
pub(crate) async fn run(context: &Context, arguments: &Top) -> Result<Code, CliError> {
    if context.json {
        return Err(CliError::usage("top has no JSON output; use `dwcp status --json --watch`"));
    }
    let client = context.client_with_timeout(REQUEST_TIMEOUT)?;
    let terminal = match std::io::stdin().is_terminal() && output::stdout_is_terminal() {
        true => Some(Terminal::enter(std::io::stdin(), std::io::stdout())?),
        false => None,
    };
    let view = View { shows_fleet: arguments.fleet, ..View::default() };
    let mut top = Driver { context, client, terminal, view };
    let code = top.follow(arguments).await;
    drop(top);
    code
}

struct Driver<'a> {
    context: &'a Context,
    client: Client,
    terminal: Option<Terminal>,
    view: View,
}

impl Driver<'_> {
    async fn follow(&mut self, arguments: &Top) -> Result<Code, CliError> {
        let no_signals = |error| CliError::general(format!("cannot wait for signals: {error}"));
        let mut resized = signal(SignalKind::window_change()).map_err(no_signals)?;
        let mut terminated = signal(SignalKind::terminate()).map_err(no_signals)?;
        let mut interrupted = signal(SignalKind::interrupt()).map_err(no_signals)?;
        let mut keys = self.terminal.is_some().then(keys);
        let mut ticks = tokio::time::interval(arguments.interval);
        ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
        let mut left = arguments.count;
        while left != Some(0) {
            tokio::select! {
                _ = ticks.tick() => {
                    if !self.view.is_paused {
                        self.refresh().await?;
                        left = left.map(|left| left - 1);
                    }
                }
                _ = resized.recv() => {}
                _ = terminated.recv() => return Ok(Code::Ok),
                _ = interrupted.recv() => return Ok(Code::Interrupted),
                key = next(&mut keys) => match key {
                    // 3 is Ctrl-C, which raises no signal in raw mode. `None` means that the terminal is gone.
                    Some(b'q' | b'Q' | 3) | None => return Ok(Code::Ok),
                    Some(b'p' | b' ') => self.view.is_paused = !self.view.is_paused,
                    Some(b'f' | b'F') => self.view.shows_fleet = !self.view.shows_fleet,
                    Some(_) => continue,
                },
            }
            self.draw()?;
        }
        Ok(Code::Ok)
    }

    /// Polls the daemon. If it does not respond, the error is shown and the last snapshot stays on screen.
    async fn refresh(&mut self) -> Result<(), CliError> {
        match snapshot(&self.client).await {
            Ok(snapshot) => self.view.handle_snapshot(snapshot),
            // A pipe has no user who could see that there is no node, and quit.
            Err(error) if self.terminal.is_none() && self.view.latest.is_none() => return Err(error.into()),
            Err(error) => self.view.handle_error(CliError::from(error).message),
        }
        Ok(())
    }

    fn draw(&mut self) -> Result<(), CliError> {
        let screen = Screen { view: &self.view, colour: self.context.colour };
        match &mut self.terminal {
            Some(terminal) => terminal.draw(screen, size()),
            None => output::result(&(screen.text(size()) + "\n\n")),
        }
    }
}

async fn snapshot(client: &Client) -> Result<Snapshot, ClientError> {
    let query = TransferQuery { limit: Some(TRANSFERS_MAX), ..TransferQuery::default() };
    let mut transfers = client.transfers(&query).await?.transfers;
    let status = client.status().await?;
    // The list has the newest transfers, so an older one that still runs may be missing.
    let listed = transfers.iter().filter(|transfer| !transfer.state.is_final()).count();
    if transfers.len() == usize::from(TRANSFERS_MAX) && (listed as u64) < status.transfers_active {
        let running = TransferQuery { state: Some(TransferState::Running), ..query.clone() };
        transfers.retain(|transfer| transfer.state != TransferState::Running);
        transfers.extend(client.transfers(&running).await?.transfers);
    }
    // Finished transfers sort below active ones.
    transfers.sort_by_key(|transfer| (transfer.state.is_final(), transfer.state != TransferState::Running));
    let incoming = crate::incoming::first_page(client, &query).await?;
    let fleet = optional(client.fleet().await)?;
    let datasets = if fleet.is_some() { optional(client.datasets().await)? } else { None };
    Ok(Snapshot {
        incoming: incoming.map(|list| list.transfers).unwrap_or_default(),
        status,
        fleet,
        datasets: datasets.map(|list| list.datasets).unwrap_or_default(),
        rates: optional(client.rate_history().await)?,
        health: client.health().await?,
        peers: client.peers().await?.peers,
        transfers,
    })
}

/// `None` if the daemon predates the route, or has no such data: it is not in a cluster, or not yet.
fn optional<T>(response: Result<T, ClientError>) -> Result<Option<T>, ClientError> {
    match response {
        Err(ClientError::Refused(problem)) if matches!(problem.status, 404 | 503) => Ok(None),
        Err(ClientError::Status { status: 404 }) => Ok(None),
        other => other.map(Some),
    }
}

/// The terminal's size, else that from the environment, else 80 by 24.
fn size() -> Size {
    let number = |name| std::env::var(name).ok().and_then(|text| text.parse().ok());
    match terminal_size::terminal_size() {
        Some((width, height)) => Size { width: width.0, height: height.0 },
        None => Size { width: number("COLUMNS").unwrap_or(80), height: number("LINES").unwrap_or(24) },
    }
}

/// Reads the keyboard on a thread, which blocks in `read` until the process exits.
fn keys() -> mpsc::Receiver<u8> {
    let (sender, keys) = mpsc::channel(KEYS_MAX);
    let read = move || {
        let mut bytes = [0; KEYS_MAX];
        while let Ok(count @ 1..) = std::io::stdin().read(&mut bytes) {
            for key in &bytes[..count] {
                if sender.blocking_send(*key).is_err() {
                    return;
                }
            }
        }
    };
    // Without the thread the channel is closed, which ends the command.
    drop(std::thread::Builder::new().name("keys".to_owned()).spawn(read));
    keys
}

/// The next key, or `None` once the keyboard is closed. Never returns if there is no keyboard.
async fn next(keys: &mut Option<mpsc::Receiver<u8>>) -> Option<u8> {
    match keys {
        Some(keys) => keys.recv().await,
        None => std::future::pending().await,
    }
}

const TRANSFERS_MAX: u16 = 50;
/// A daemon that hangs must not leave old data on the screen for long without a warning.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
const KEYS_MAX: usize = 16;
