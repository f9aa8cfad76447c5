//! `--install-remote`: copies the far-end program into the remote user's cache, in one login.
//!
//! The remote command is only `sh`, so that it works with any login shell. [`SCRIPT`] follows on standard input:
//!
//! ```text
//! far end   machine SYSTEM ARCHITECTURE
//! command   the program's SHA-256
//! far end   installed PATH, if the cache has that program; otherwise send
//! command   the program, and the end of the input
//! far end   installed PATH, or failed REASON
//! ```
use std::ffi::{OsStr, OsString};
use std::fs;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::Duration;

use dwcp_sys::identity::Fingerprint;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, BufReader, Take};
use tokio::process::{Child, ChildStdout};

use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::plain;
use crate::sync_node::{Login, RemoteShell, SUBCOMMAND, shell_word};

/// Installs the program unless the far end has it already. Returns its path there, quoted for the remote shell.
pub(super) async fn run(context: &Context, login: &Login) -> Result<OsString, CliError> {
    let mut dialogue = Dialogue::start(login).await?;
    dialogue.send(SCRIPT.as_bytes()).await;
    let timeout = context.timeout_or(Duration::MAX);
    let machine = tokio::time::timeout(timeout, dialogue.answer()).await.unwrap_or_else(|_| {
        Err(CliError::new(Code::SyncTimeout, format!("the login has taken more than {timeout:?}")))
    })?;
    let path = local_program(machine.strip_prefix("machine ").unwrap_or_default())?;
    let program = fs::read(&path)
        .map_err(|error| CliError::general(format!("cannot read {}: {error}", path.display())))?;
    dialogue.send(format!("{}\n", sha256(&program)).as_bytes()).await;
    let mut answer = dialogue.answer().await?;
    let is_sent = answer == "send";
    if is_sent {
        dialogue.send(&program).await;
        drop(dialogue.shell.stdin.take());
        answer = dialogue.answer().await?;
    }
    let Some(installed) = answer.strip_prefix("installed ") else { return Err(dialogue.failure(&answer)) };
    if is_sent {
        context.note(&format!("dwcp: installed {} on {}", plain(installed), dialogue.host));
    }
    Ok(OsString::from_vec(shell_word(installed.as_bytes())))
}

/// A running remote `sh`.
struct Dialogue {
    host: String,
    shell: Child,
    output: BufReader<Take<ChildStdout>>,
}

impl Dialogue {
    async fn start(login: &Login) -> Result<Self, CliError> {
        let mut remote = RemoteShell::new(login)?;
        remote.read_configuration().await;
        let mut command = remote.command_for(&["sh".as_ref()]);
        let spawned = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut shell = spawned.map_err(|error| {
            CliError::system(Code::NoRemoteShell, &format!("run {}", remote.name()), &error)
        })?;
        let Some(output) = shell.stdout.take() else { unreachable!("the output is piped") };
        Ok(Self { host: remote.host(), shell, output: BufReader::new(output.take(OUTPUT_BYTES_MAX)) })
    }

    async fn send(&mut self, bytes: &[u8]) {
        if let Some(input) = &mut self.shell.stdin {
            // If the far end has stopped reading, its next answer or its exit status says why.
            drop(input.write_all(bytes).await);
        }
    }

    /// The script's next line. Other lines come from the start-up files of the login shell.
    async fn answer(&mut self) -> Result<String, CliError> {
        let mut line = Vec::new();
        while let Ok(byte) = self.output.read_u8().await {
            line.push(byte);
            // A forced command has started a node instead, which would wait for its first message forever.
            if byte == 0 && line.ends_with(format!("{SUBCOMMAND}\0").as_bytes()) {
                return Err(self.failure("its forced command runs DWCP already; omit --install-remote"));
            }
            if byte != b'\n' {
                continue;
            }
            match String::from_utf8_lossy(&line).trim_end().split_once(MARK) {
                Some((_, answer)) if answer.starts_with("failed ") => return Err(self.failure(answer)),
                Some((_, answer)) => return Ok(answer.to_owned()),
                None => line.clear(),
            }
        }
        drop(self.shell.stdin.take());
        let status = tokio::time::timeout(EXIT_TIMEOUT, self.shell.wait()).await;
        // ssh(1) exits with 255 after its own errors.
        Err(match status.ok().and_then(Result::ok).and_then(|status| status.code()) {
            Some(255) => CliError::new(Code::LoginFailed, format!("cannot log in to {}", self.host)),
            _ => self.failure("the account does not run `sh`"),
        })
    }

    fn failure(&self, answer: &str) -> CliError {
        let reason = plain(answer.trim_start_matches("failed "));
        CliError::general(format!("cannot install the far end's program on {}: {reason}", self.host))
    }
}

/// The program for the system and architecture that uname(1) has printed at the far end.
fn local_program(machine: &str) -> Result<PathBuf, CliError> {
    let architecture = match machine {
        "Linux x86_64" => "x86_64",
        "Linux aarch64" | "Linux arm64" => "aarch64",
        _ => {
            return Err(CliError::general(format!(
                "DWCP has no program for the far end, which is {}",
                plain(machine)
            ))
            .with_hint(
                "it runs on Linux for x86-64 and aarch64; --rsync-fallback uses rsync on other hosts",
            ));
        }
    };
    let name = format!("dwcp-remote-{architecture}");
    let own =
        std::env::current_exe().map_err(|error| CliError::general(format!("cannot find {name}: {error}")))?;
    // The tarball has the program beside the command, and an installation has it in its prefix.
    let places = ["", "../libexec/dwcp", "/usr/libexec/dwcp"].map(|place| own.with_file_name("").join(place));
    let static_program = places.iter().map(|place| place.join(&name)).find(|path| path.is_file());
    // `cargo install` builds no static program. This one can be the far end too, but is larger and needs glibc there.
    let substitute = (architecture == std::env::consts::ARCH).then_some(own);
    static_program.or(substitute).ok_or_else(|| {
        CliError::general(format!("cannot find {name} in {}", places[0].display()))
            .with_hint("the package and the tarball contain it, and `cargo xtask dist` builds it")
    })
}

/// The digest as sha256sum(1) prints it.
fn sha256(bytes: &[u8]) -> String {
    hex::encode(Fingerprint::of_certificate(bytes).0)
}

/// The local note that a host has the program, which saves later runs a failed login.
pub(super) struct Record(Option<PathBuf>);

impl Record {
    pub(super) fn of(login: &Login) -> Self {
        let configured =
            std::env::var_os("XDG_CACHE_HOME").map(PathBuf::from).filter(|path| path.is_absolute());
        let cache = configured.or_else(|| Some(std::env::home_dir()?.join(".cache")));
        let account = [login.user.as_deref().unwrap_or_default(), &login.host].join(OsStr::new("@"));
        // A host name is not necessarily a valid file name.
        Self(cache.map(|cache| cache.join("dwcp/hosts").join(sha256(account.as_bytes()))))
    }

    /// The result of [`run`].
    pub(super) fn read(&self) -> Option<OsString> {
        fs::read_to_string(self.0.as_ref()?).ok().filter(|path| !path.is_empty()).map(OsString::from)
    }

    pub(super) fn write(&self, context: &Context, installed: &OsStr) {
        let Some(path) = &self.0 else { return };
        let created = fs::create_dir_all(path.parent().unwrap_or(Path::new("/")));
        if let Err(error) = created.and_then(|()| fs::write(path, installed.as_bytes())) {
            context.note(&format!(
                "dwcp: note: later runs need a second login, because {}: {error}",
                path.display()
            ));
        }
    }

    pub(super) fn remove(&self) {
        // A record that stays costs later runs only a login.
        drop(self.0.as_ref().map(fs::remove_file));
    }
}

/// The program's place at the far end, for the remote shell to expand.
pub(super) const CACHED: &str = "~/.cache/dwcp/dwcp-remote";
const MARK: &str = "dwcp-install: ";
const OUTPUT_BYTES_MAX: u64 = 64 << 10;
const EXIT_TIMEOUT: Duration = Duration::from_secs(5);

/// The braces make the shell read all of it before it runs anything, so the rest of the input is left for `read` and
/// `cat`. The program gets its name only after it has the right digest, has started once, and is on disk.
const SCRIPT: &str = r#"{
say() { echo "dwcp-install: $*"; }
fail() { say "failed $*"; exit 1; }
has_digest() { [ -f "$1" ] && [ "$(sha256sum < "$1")" = "$digest  -" ]; }
say "machine $(uname -s) $(uname -m)"
read -r digest || exit 1
command -v sha256sum > /dev/null || fail "it has no sha256sum to verify the copy"
directory=$HOME/.cache/dwcp
program=$directory/dwcp-remote
if has_digest "$program" && [ -x "$program" ]; then say "installed $program"; exit 0; fi
umask 022
mkdir -p "$directory" || fail "$directory cannot be created"
copy=$directory/incomplete.$$
trap 'rm -f "$copy"' EXIT
trap 'exit 1' HUP INT PIPE TERM
say send
cat > "$copy" || fail "$directory cannot be written; its disk may be full"
has_digest "$copy" || fail "the copy has another SHA-256 than the original"
chmod 755 "$copy" && "$copy" --version > /dev/null ||
    fail "the program does not start; $directory may be mounted noexec, or the host may need the static program of the package"
sync "$copy" 2> /dev/null || sync
mv -f "$copy" "$program" || fail "$program cannot be replaced"
say "installed $program"
exit 0
}
"#;
