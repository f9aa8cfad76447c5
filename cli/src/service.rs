//! Runs the host's tools, and controls the packaged systemd units, for the commands that change the installation.
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use nix::unistd::{Uid, User};

use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::plain;

pub(crate) const CONTROL: &str = "dwcp-manager.service";
pub(crate) const DATAPLANE: &str = "dwcp-dataplane.service";
pub(crate) const DAEMONS: [&str; 2] = [CONTROL, DATAPLANE];

/// Runs a program and returns its standard output. The program gets its own process group, so that Ctrl-C or a closed
/// terminal does not interrupt it half way.
pub(crate) fn run(command: &mut Command) -> Result<String, CliError> {
    let name = command.get_program().to_string_lossy().into_owned();
    let output = command.stdin(Stdio::null()).process_group(0).output();
    let output = output.map_err(|error| CliError::general(format!("cannot run {name}: {error}")))?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    let errors = String::from_utf8_lossy(&output.stderr);
    let lines: Vec<String> = errors.lines().map(|line| plain(line.trim())).collect();
    let last = lines[lines.len().saturating_sub(ERROR_LINES_MAX)..].join("; ");
    Err(CliError::general(format!("{name} failed ({}): {last}", output.status)))
}

pub(crate) fn systemctl(arguments: &[&str]) -> Result<String, CliError> {
    run(Command::new("systemctl").args(arguments))
}

/// One property of a unit.
pub(crate) fn property(unit: &str, name: &str) -> Result<String, CliError> {
    Ok(systemctl(&["show", "--value", "--property", name, unit])?.trim().to_owned())
}

/// The account that the daemons run as.
pub(crate) fn user() -> Result<User, CliError> {
    let name = property(DATAPLANE, "User")?;
    let name = if name.is_empty() { "root" } else { &name };
    let user = User::from_name(name).ok().flatten();
    user.ok_or_else(|| CliError::general(format!("the service's user {name} does not exist")))
}

/// Checks that this process can change the local service. `otherwise` says what to do on a host without the units.
pub(crate) fn require(context: &Context, otherwise: &str) -> Result<(), CliError> {
    if context.has_address() {
        return Err(CliError::usage("this command changes the local host").with_hint("run it without --addr"));
    }
    if !Path::new("/run/systemd/system").is_dir() || property(DATAPLANE, "LoadState")? != "loaded" {
        return Err(
            CliError::general("DWCP's systemd units are not installed on this host").with_hint(otherwise)
        );
    }
    if !Uid::effective().is_root() {
        return Err(CliError::new(Code::Permission, "only root can change the service").with_hint("use sudo"));
    }
    Ok(())
}

/// The error for a file that cannot be read or written.
pub(crate) fn file_error(path: &Path) -> impl Fn(std::io::Error) -> CliError + use<> {
    let path = plain(&path.to_string_lossy());
    move |error| CliError::general(format!("{path}: {error}"))
}

const ERROR_LINES_MAX: usize = 6;
