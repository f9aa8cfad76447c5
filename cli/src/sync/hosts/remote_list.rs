//! Reads the list of a remote `--files-from`, with a separate login.
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::process::Stdio;

use dwcp_api::LISTS_BYTES_MAX;
use dwcp_rsync::SshPlan;
use tokio::io::AsyncReadExt as _;

use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::plain;
use crate::sync::route::far_program;
use crate::sync_node::{Exit, RemoteShell, shell_word};

pub(super) async fn read(context: &Context, ssh: &SshPlan, path: &[u8]) -> Result<Vec<u8>, CliError> {
    let login = far_program::login(ssh);
    let mut shell = RemoteShell::new(&login)?;
    shell.read_configuration().await;
    far_program::within_timeout(context, &login, cat(&shell, path)).await
}

async fn cat(shell: &RemoteShell, path: &[u8]) -> Result<Vec<u8>, CliError> {
    let failed = |error| CliError::system(Code::NoRemoteShell, &format!("run {}", shell.name()), &error);
    // The marks exclude what the login prints, and show that no forced command has run instead.
    let script = [b"printf ", MARK, b" && cat < ", &quoted(path)[..], b" && printf ", MARK].concat();
    let mut command = shell.command_for(&[OsStr::from_bytes(&script)]);
    command.stderr(shell.error_stream());
    let mut child =
        command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true).spawn().map_err(failed)?;
    let held_errors = shell.hold_errors(&mut child);
    let mut output = Vec::new();
    if let Some(stdout) = child.stdout.take() {
        stdout.take(OUTPUT_BYTES_MAX).read_to_end(&mut output).await.map_err(failed)?;
    }
    let status = child.wait().await.map_err(failed)?;
    let mut errors = None;
    if let Some(held_errors) = held_errors {
        errors.insert(held_errors.finish().await).flush();
    }
    let errors = errors.as_ref().map(|errors| &errors.tail[..]);
    let exit = Exit { status: status.code(), errors, has_output: !output.is_empty() };
    // A list that is too long makes the remote shell die of SIGPIPE.
    if exit.status.is_some_and(|status| status != 0) && shell.has_failed_to_log_in(exit) {
        return Err(CliError::new(Code::LoginFailed, format!("cannot log in to {}", shell.host())));
    }
    // A forced command such as rrsync has refused the script. The installed rsync may still be allowed.
    if !output.windows(MARK.len()).any(|window| window == MARK) {
        return Err(CliError::new(
            Code::NoFarNode,
            format!("--files-from: cannot run cat on {}", shell.host()),
        )
        .with_hint("copy the list to this host first"));
    }
    between_marks(&output).map(<[u8]>::to_vec).ok_or_else(|| {
        let shown = plain(&String::from_utf8_lossy(path));
        CliError::usage(format!("--files-from: cannot read {shown} on {}", shell.host()))
            .with_hint(format!("check the path; the list may have at most {} MiB", LISTS_BYTES_MAX >> 20))
    })
}

/// Quotes a path for the login shell. As in an operand, a leading `~/` means the home directory.
fn quoted(path: &[u8]) -> Vec<u8> {
    let (home, rest) = path.split_at(if path.starts_with(b"~/") { 2 } else { 0 });
    [home, &shell_word(rest)].concat()
}

fn between_marks(output: &[u8]) -> Option<&[u8]> {
    let rest = output.strip_suffix(MARK)?;
    let start = rest.windows(MARK.len()).position(|window| window == MARK)?;
    Some(&rest[start + MARK.len()..])
}

const MARK: &[u8] = b"@dwcp-list@";
/// The list, and room for the marks and for text of the login.
const OUTPUT_BYTES_MAX: u64 = LISTS_BYTES_MAX as u64 + (1 << 16);
