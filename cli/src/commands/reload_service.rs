//! `dwcp reload-service`: lets a hook, which has no privileges, reload one systemd service and learn the result.
//!
//! Root enables one socket for each service (`systemd/dwcp-reload@.socket`). A connection is the whole request, so the
//! privileged end reads nothing that a hook or a peer could influence. It responds with [`SUCCESS`] or an error's text.
use std::io::{self, ErrorKind};
use std::os::fd::AsFd as _;
use std::process::{Command, Stdio};
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::time::timeout;

use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{plain, quoted};

/// Asks for the reload, and waits for its result.
pub(super) async fn request(context: &Context, name: &str) -> Result<Code, CliError> {
    let connected = UnixStream::connect(format!("{SOCKET_DIRECTORY}/{name}")).await;
    let mut stream = connected.map_err(|error| connection_error(name, &error))?;
    let mut response = String::new();
    let read = timeout(context.timeout_or(RELOAD_TIMEOUT), stream.read_to_string(&mut response)).await;
    let cause = match read {
        Ok(Ok(_)) if response == SUCCESS => return Ok(Code::Ok),
        Ok(Ok(0) | Err(_)) => format!("dwcp-reload@{name}.service has ended without a result"),
        Ok(Ok(_)) => plain(&response),
        Err(_) => {
            return Err(CliError::new(Code::Timeout, format!("the reload of {name} has not ended in time")));
        }
    };
    Err(CliError::general(format!("cannot reload {name}: {cause}")))
}

/// Answers requests one at a time, and exits if none arrives for a while.
pub(super) async fn serve(name: &str) -> Result<Code, CliError> {
    let failure = |error| CliError::general(format!("cannot accept a request on standard input: {error}"));
    let listener = inherited_listener().map_err(failure)?;
    while let Ok(accepted) = timeout(IDLE_TIMEOUT, listener.accept()).await {
        let (mut stream, _) = accepted.map_err(failure)?;
        let response = reload(name);
        // The hook may have reached its time limit.
        drop(stream.write_all(response.as_bytes()).await);
    }
    Ok(Code::Ok)
}

fn inherited_listener() -> io::Result<UnixListener> {
    let listener = std::os::unix::net::UnixListener::from(io::stdin().as_fd().try_clone_to_owned()?);
    listener.set_nonblocking(true)?;
    UnixListener::from_std(listener)
}

/// Also starts a service that is not running, because a rollback must revive one that a bad release has stopped.
fn reload(name: &str) -> String {
    let unit = format!("{name}.service");
    let systemctl = |verb| Command::new("systemctl").args([verb, "--", &unit]).stdin(Stdio::null()).output();
    // systemd refuses to start a unit that has hit its start limit. The reset fails if the unit is not loaded, but such a
    // unit needs none.
    drop(systemctl("reset-failed"));
    match systemctl("reload-or-restart") {
        Ok(output) if output.status.success() => SUCCESS.to_owned(),
        Ok(output) => String::from_utf8_lossy(&output.stderr).trim().replace('\n', " "),
        Err(error) => format!("cannot run systemctl: {error}"),
    }
}

fn connection_error(name: &str, error: &io::Error) -> CliError {
    let message = match error.kind() {
        ErrorKind::NotFound | ErrorKind::ConnectionRefused => {
            let socket = quoted(&format!("dwcp-reload@{name}.socket"));
            format!("hooks may not reload {name}; as root, run `systemctl enable --now {socket}`")
        }
        ErrorKind::PermissionDenied => format!("only root and the user dwcp may reload {name}"),
        _ => return CliError::general(format!("cannot reload {name}: {error}")),
    };
    CliError::new(Code::Permission, message)
}

const SOCKET_DIRECTORY: &str = "/run/dwcp-reload";
const SUCCESS: &str = "ok\n";
/// The hook's own time limit is usually shorter.
const RELOAD_TIMEOUT: Duration = Duration::from_secs(3600);
/// It keeps frequent requests below systemd's limit of five starts in ten seconds.
const IDLE_TIMEOUT: Duration = Duration::from_secs(5);
