//! Reads the list of a remote `--files-from`, with a separate login.
use std::ffi::OsStr;
use std::fs::File;
use std::io::{self, Write as _};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::FileExt as _;
use std::process::Stdio;

use dwcp_abi::wire::LONG_LIST_BYTES_MAX;
use dwcp_fstree::Spool;
use dwcp_rsync::SshPlan;
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::plain;
use crate::sync::route::far_program;
use crate::sync_node::{Exit, Login, RemoteShell, shell_word};

pub(super) async fn read(context: &Context, ssh: &SshPlan, path: &[u8]) -> Result<File, CliError> {
    let login = far_program::login(ssh);
    let mut shell = RemoteShell::new(&login)?;
    shell.read_configuration().await;
    cat(&shell, path, Patience { context, login: &login }).await
}

/// Applies `--timeout` to each step. A long list may take longer than that as a whole.
#[derive(Clone, Copy)]
struct Patience<'a> {
    context: &'a Context,
    login: &'a Login,
}

impl Patience<'_> {
    async fn wait<T>(self, step: impl Future<Output = io::Result<T>>) -> Result<T, CliError> {
        let failed = |error| CliError::system(Code::NoRemoteShell, "read from the remote shell", &error);
        far_program::within_timeout(self.context, self.login, async { step.await.map_err(failed) }).await
    }
}

async fn cat(shell: &RemoteShell, path: &[u8], patience: Patience<'_>) -> Result<File, CliError> {
    let failed = |error| CliError::system(Code::NoRemoteShell, &format!("run {}", shell.name()), &error);
    // The marks exclude what the login prints, and show that no forced command has run instead.
    let script = [b"printf ", MARK, b" && cat < ", &quoted(path)[..], b" && printf ", MARK].concat();
    let mut command = shell.command_for(&[OsStr::from_bytes(&script)]);
    command.stderr(shell.error_stream());
    let mut child =
        command.stdin(Stdio::null()).stdout(Stdio::piped()).kill_on_drop(true).spawn().map_err(failed)?;
    let held_errors = shell.hold_errors(&mut child);
    let mut has_output = false;
    let mut output = None;
    if let Some(mut stdout) = child.stdout.take() {
        let mut start = Vec::new();
        patience.wait((&mut stdout).take(LOGIN_BYTES_MAX).read_to_end(&mut start)).await?;
        has_output = !start.is_empty();
        output = after_mark(start, stdout, patience).await?;
    }
    let status = patience.wait(child.wait()).await?;
    let mut errors = None;
    if let Some(held_errors) = held_errors {
        errors.insert(held_errors.finish().await).flush();
    }
    let errors = errors.as_ref().map(|errors| &errors.tail[..]);
    let exit = Exit { status: status.code(), errors, has_output };
    // A list that is too long makes the remote shell die of SIGPIPE.
    if exit.status.is_some_and(|status| status != 0) && shell.has_failed_to_log_in(exit) {
        return Err(CliError::new(Code::LoginFailed, format!("cannot log in to {}", shell.host())));
    }
    // A forced command such as rrsync has refused the script. The installed rsync may still be allowed.
    let Some(output) = output else {
        return Err(CliError::new(
            Code::NoFarNode,
            format!("--files-from: cannot run cat on {}", shell.host()),
        )
        .with_hint("copy the list to this host first"));
    };
    before_mark(output).map_err(not_stored)?.ok_or_else(|| {
        let shown = plain(&String::from_utf8_lossy(path));
        CliError::usage(format!("--files-from: cannot read {shown} on {}", shell.host()))
            .with_hint(format!("check the path; the list may have at most {} GiB", LONG_LIST_BYTES_MAX >> 30))
    })
}

/// Quotes a path for the login shell. As in an operand, a leading `~/` means the home directory.
fn quoted(path: &[u8]) -> Vec<u8> {
    let (home, rest) = path.split_at(if path.starts_with(b"~/") { 2 } else { 0 });
    [home, &shell_word(rest)].concat()
}

/// Copies what follows the first mark to a temporary file. `buffer` has the start of the output. Returns `None` if
/// that has no mark.
async fn after_mark(
    mut buffer: Vec<u8>,
    output: impl AsyncRead + Unpin,
    patience: Patience<'_>,
) -> Result<Option<File>, CliError> {
    let Some(mark) = buffer.windows(MARK.len()).position(|window| window == MARK) else { return Ok(None) };
    buffer.drain(..mark + MARK.len());
    let mut spool = Spool::temporary();
    let mut rest = output.take(LONG_LIST_BYTES_MAX);
    loop {
        spool.write_all(&buffer).map_err(not_stored)?;
        buffer.clear();
        if patience.wait(rest.read_buf(&mut buffer)).await? == 0 {
            return spool.finish().map(Some).map_err(not_stored);
        }
    }
}

/// Removes the mark at the end of a file. Returns `None` if there is none.
fn before_mark(file: File) -> io::Result<Option<File>> {
    let Some(length) = file.metadata()?.len().checked_sub(MARK.len() as u64) else { return Ok(None) };
    let mut end = [0; MARK.len()];
    file.read_exact_at(&mut end, length)?;
    file.set_len(length)?;
    Ok((end == MARK).then_some(file))
}

fn not_stored(error: io::Error) -> CliError {
    CliError::new(Code::FileIo, format!("--files-from: cannot store the list: {error}"))
}

const MARK: &[u8] = b"@dwcp-list@";
/// Room for the text that the login prints before the first mark.
const LOGIN_BYTES_MAX: u64 = 1 << 20;
