//! What every subcommand needs: how to reach the daemon and how to speak to the person.
use std::ffi::OsString;
use std::path::PathBuf;
use std::time::Duration;

use dwcp_api::client::{Client, Endpoint};

use crate::arguments::Global;
use crate::endpoint::{self, Wanted};
use crate::exit::Failure;
use crate::output::{self, Colour};

/// The global arguments, understood.
#[derive(Debug, Clone)]
pub(crate) struct Context {
    wanted: Wanted,
    timeout: Option<Duration>,
    /// Results as JSON.
    pub(crate) json: bool,
    /// No notes, no progress.
    pub(crate) quiet: bool,
    /// Says whom it asks.
    pub(crate) verbose: bool,
    /// For stdout.
    pub(crate) colour: Colour,
    /// Data goes there: what would be a result is a note.
    is_stdout_taken: bool,
}

impl Context {
    pub(crate) fn new(global: Global) -> Self {
        // An empty one is none.
        let variable = |name: &str| std::env::var_os(name).filter(|value| !value.is_empty());
        let text = |value: OsString| value.to_string_lossy().into_owned();
        let wanted = Wanted {
            socket: global.socket.or_else(|| variable("DWCP_SOCKET").map(Into::into)),
            address: global.addr,
            trust: global.trust.or_else(|| variable("DWCP_TRUST").map(text)),
            credentials: global.credentials.or_else(|| variable("DWCP_CREDENTIALS").map(Into::into)),
            runtime_directory: RUNTIME_VARIABLES.iter().find_map(|name| variable(name)).map(Into::into),
        };
        // https://no-color.org: any value but the empty one counts.
        let refused = global.no_color || std::env::var_os("NO_COLOR").is_some_and(|value| !value.is_empty());
        let colour = if refused || !output::stdout_is_terminal() { Colour::Never } else { Colour::Always };
        Self {
            wanted,
            timeout: global.timeout,
            json: global.json,
            quiet: global.quiet,
            verbose: global.verbose > 0,
            colour,
            is_stdout_taken: false,
        }
    }

    /// A client of the daemon that the arguments mean.
    pub(crate) fn client(&self) -> Result<Client, Failure> {
        self.patient_client(REQUEST_TIMEOUT)
    }

    /// The same, for requests that usually take up to `usual`.
    pub(crate) fn patient_client(&self, usual: Duration) -> Result<Client, Failure> {
        let endpoint = endpoint::find(&self.wanted)?;
        if self.verbose {
            self.note(&format!("asking {endpoint}"));
        }
        Ok(Client::new(endpoint, self.timeout_or(usual)))
    }

    /// Whether this host's control does not run. One that was named by its address is another host's matter.
    pub(crate) fn is_stopped(&self) -> bool {
        matches!(endpoint::find(&self.wanted), Ok(Endpoint::Unix(socket)) if !endpoint::is_served(&socket))
    }

    /// Whether this host's control answers at its socket. Only the node's users can listen there; at a port, anybody.
    pub(crate) fn has_socket(&self) -> bool {
        matches!(endpoint::find(&self.wanted), Ok(Endpoint::Unix(socket)) if endpoint::is_served(&socket))
    }

    /// The directory of control's socket; none if the daemon was named by its address.
    pub(crate) fn runtime_directory(&self) -> Option<PathBuf> {
        let Ok(Endpoint::Unix(socket)) = endpoint::find(&self.wanted) else { return None };
        socket.parent().map(Into::into)
    }

    /// Whether the daemon was named by its address, and may be another host's.
    pub(crate) fn has_address(&self) -> bool {
        self.wanted.address.is_some()
    }

    /// How long a daemon that went away may take to come back.
    pub(crate) fn return_timeout(&self) -> Duration {
        self.timeout.unwrap_or(Client::RETURN_TIMEOUT)
    }

    /// How long to wait for something that takes `usual`.
    pub(crate) fn timeout_or(&self, usual: Duration) -> Duration {
        self.timeout.unwrap_or(usual)
    }

    /// The sockets that the halves of this node may listen at.
    pub(crate) fn sockets(&self) -> Vec<PathBuf> {
        let control = match &self.wanted.socket {
            Some(socket) => vec![socket.clone()],
            None => endpoint::usual_sockets(self.wanted.runtime_directory.as_deref()),
        };
        let dataplane = control.iter().map(|socket| socket.with_file_name(DATAPLANE_SOCKET));
        dataplane.chain(control.iter().cloned()).collect()
    }

    /// The same, for a command whose standard output is data.
    pub(crate) fn with_stdout_taken(&self) -> Self {
        Self { is_stdout_taken: true, ..self.clone() }
    }

    /// Says how something ended.
    pub(crate) fn result(&self, text: &str) -> Result<(), Failure> {
        if self.is_stdout_taken {
            self.note(text.trim_end());
            return Ok(());
        }
        output::result(text)
    }

    /// Says something to a person, beside the result. With JSON a program reads along, which takes stderr for errors.
    pub(crate) fn note(&self, line: &str) {
        if !self.quiet && (!self.json || self.verbose) {
            output::error(line);
        }
    }
}

/// What says where the daemon's sockets are: for people, and by systemd.exec(5).
const RUNTIME_VARIABLES: [&str; 2] = ["DWCP_RUNTIME_DIR", "RUNTIME_DIRECTORY"];
/// Beside control's.
const DATAPLANE_SOCKET: &str = "dataplane.sock";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
