//! State that every subcommand needs: how to reach the daemon and how to print output.
use std::ffi::OsString;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dwcp_api::client::{Client, Endpoint};
use dwcp_rsync::Verbosity;

use crate::arguments::Global;
use crate::endpoint::{self, EndpointOptions};
use crate::exit::CliError;
use crate::output::{self, Colour};

/// The global options, resolved against the environment.
#[derive(Debug, Clone)]
pub(crate) struct Context {
    wanted: EndpointOptions,
    timeout: Option<Duration>,
    /// Print results as JSON.
    pub(crate) json: bool,
    /// Suppress notes and progress.
    pub(crate) quiet: bool,
    /// Print more detail, such as which daemon is contacted.
    pub(crate) verbose: bool,
    /// The number of `-v`.
    verbosity: u8,
    /// Colour mode for stdout.
    pub(crate) colour: Colour,
    /// Stdout carries data, so results are printed as notes.
    is_stdout_taken: bool,
    /// Whether a response has lacked some of the cluster's members.
    has_partial_roster: Arc<AtomicBool>,
}

impl Context {
    pub(crate) fn new(global: Global) -> Self {
        // An empty variable is treated as unset.
        let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
        let text = |value: OsString| value.to_string_lossy().into_owned();
        let wanted = EndpointOptions {
            socket: global.socket.or_else(|| endpoint::named_socket(variable)),
            address: global.addr,
            trust: global.trust.or_else(|| variable("DWCP_TRUST").map(text)),
            credentials: global.credentials.or_else(|| variable("DWCP_CREDENTIALS").map(Into::into)),
            runtime_directory: variable("RUNTIME_DIRECTORY").map(Into::into),
        };
        // https://no-color.org: any non-empty value disables colour.
        let refused = global.no_color || std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let colour = if refused || !output::stdout_is_terminal() { Colour::Never } else { Colour::Always };
        Self {
            wanted,
            timeout: global.timeout,
            json: global.json,
            quiet: global.quiet,
            verbose: global.verbose > 0 && !global.quiet,
            verbosity: global.verbose,
            colour,
            is_stdout_taken: false,
            has_partial_roster: Arc::default(),
        }
    }

    /// A client for the daemon that the options select.
    pub(crate) fn client(&self) -> Result<Client, CliError> {
        self.client_with_timeout(REQUEST_TIMEOUT)
    }

    /// Like [`Context::client`], with `usual` as the default timeout.
    pub(crate) fn client_with_timeout(&self, usual: Duration) -> Result<Client, CliError> {
        let endpoint = endpoint::find(&self.wanted)?;
        if self.verbose {
            self.note(&format!("connecting to {endpoint}"));
        }
        Ok(Client::new(endpoint, self.timeout_or(usual))
            .reporting_partial_roster(Arc::clone(&self.has_partial_roster)))
    }

    /// A client for polling a job that has started. It repeats a read that fails because the daemon is busy or restarts.
    pub(crate) fn polling(&self, client: &Client) -> Client {
        client.clone().retrying_reads(self.return_timeout())
    }

    /// Also warns with `--json`, because the document does not show that it is incomplete.
    pub(crate) fn warn_of_partial_roster(&self) {
        if self.has_partial_roster.load(Ordering::Relaxed) && !self.quiet {
            output::error(
                "only the members that this non-voter works with are listed; it needs a voter to list all",
            );
        }
    }

    /// Whether the local control daemon is not running. False with --addr, which may name another host.
    pub(crate) fn is_stopped(&self) -> bool {
        matches!(endpoint::find(&self.wanted), Ok(Endpoint::Unix(socket)) if !endpoint::is_served(&socket))
    }

    /// Whether the local control daemon answers at its socket. Only the node's users can listen there, unlike at a TCP
    /// port.
    pub(crate) fn has_socket(&self) -> bool {
        matches!(endpoint::find(&self.wanted), Ok(Endpoint::Unix(socket)) if endpoint::is_served(&socket))
    }

    /// The directory of control's socket; `None` with --addr.
    pub(crate) fn runtime_directory(&self) -> Option<PathBuf> {
        let Ok(Endpoint::Unix(socket)) = endpoint::find(&self.wanted) else { return None };
        socket.parent().map(Into::into)
    }

    /// Whether the daemon was given by --addr, and so may be on another host.
    pub(crate) fn has_address(&self) -> bool {
        self.wanted.address.is_some()
    }

    /// Whether an option or a variable says where the daemon is, and so shows that the user expects one.
    pub(crate) fn names_daemon(&self) -> bool {
        self.has_address() || self.wanted.socket.is_some() || self.wanted.runtime_directory.is_some()
    }

    /// How long to wait for an unreachable daemon to come back.
    pub(crate) fn return_timeout(&self) -> Duration {
        self.timeout.unwrap_or(Client::RETURN_TIMEOUT)
    }

    /// The value of --timeout, or else `usual`.
    pub(crate) fn timeout_or(&self, usual: Duration) -> Duration {
        self.timeout.unwrap_or(usual)
    }

    /// The sockets at which this node's two daemons may listen.
    pub(crate) fn sockets(&self) -> Vec<PathBuf> {
        let control = match &self.wanted.socket {
            Some(socket) => vec![socket.clone()],
            None => endpoint::usual_sockets(self.wanted.runtime_directory.as_deref()),
        };
        let dataplane = control.iter().map(|socket| socket.with_file_name(DATAPLANE_SOCKET));
        dataplane.chain(control.iter().cloned()).collect()
    }

    /// A copy for a command whose standard output carries data.
    pub(crate) fn with_stdout_taken(&self) -> Self {
        Self { is_stdout_taken: true, ..self.clone() }
    }

    /// The options that rsync's output depends on.
    pub(crate) fn rsync_verbosity(&self) -> Verbosity {
        Verbosity { level: self.verbosity, is_quiet: self.quiet, is_json: self.json }
    }

    /// Prints a result.
    pub(crate) fn result(&self, text: &str) -> Result<(), CliError> {
        if self.is_stdout_taken {
            self.note(text.trim_end());
            return Ok(());
        }
        output::result(text)
    }

    /// Prints a note on stderr. With --json, notes need -v, because scripts treat stderr as errors.
    pub(crate) fn note(&self, line: &str) {
        if self.prints_notes() {
            output::error(line);
        }
    }

    pub(crate) fn prints_notes(&self) -> bool {
        !self.quiet && (!self.json || self.verbose)
    }

    /// Warns if a rate or schedule has an ambiguous unit. Otherwise `-v` prints the limit in bits and in bytes.
    pub(crate) fn explain_limit(&self, limit: &str) {
        let note = || if self.verbosity > 0 { crate::bwlimit::note(limit) } else { None };
        if let Some(text) = crate::bwlimit::warning(limit).or_else(note) {
            self.note(&text);
        }
    }
}

/// In the same directory as control's socket.
const DATAPLANE_SOCKET: &str = "dataplane.sock";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
