//! The command line of the remote shell. As with rsync, it is `SHELL [-l USER] HOST PROGRAM temporary-node`. It holds
//! no path of the transfer.
use std::ffi::{OsStr, OsString};
use std::io::IsTerminal as _;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use dwcp_sync_node::{HOME_OPTION, SUBCOMMAND};
use nix::sys::signal::Signal;
use tokio::process::{Child, Command};
use tokio::time::timeout;

use super::held_errors::{HeldErrors, Hold};
use super::login_failure::{ErrorLog, Exit};
use crate::exit::CliError;
use crate::output::plain;

/// How to reach the far end.
#[derive(Debug, Clone, Default)]
pub(crate) struct Login {
    pub(crate) user: Option<OsString>,
    /// A name, an alias from ssh_config(5), or an address. An IPv6 address may be in brackets.
    pub(crate) host: OsString,
    /// The value of `--rsh`. The default is `$RSYNC_RSH`, or else `ssh`.
    pub(crate) shell: Option<OsString>,
    /// The value of `--dwcp-path`, which the remote shell interprets. The default is `dwcp`.
    pub(crate) program: Option<OsString>,
    /// `-4` or `-6`. As in rsync, it is passed only to a program named `ssh`.
    pub(crate) family: Option<&'static str>,
    /// The login shell passes its home directory to the far end.
    pub(crate) passes_home: bool,
    /// rsync or another login takes over if the far end starts no node.
    pub(crate) has_fallback: bool,
    /// Several programs are tried, so the login shell's complaint about a missing one may not matter.
    pub(crate) has_other_programs: bool,
    /// This process becomes another user after the login, so it can neither log in again nor remove a directory.
    pub(crate) changes_user: bool,
}

/// A checked [`Login`].
#[derive(Debug, Clone)]
pub(crate) struct RemoteShell {
    /// The local program and its options.
    words: Vec<OsString>,
    host: OsString,
    program: OsString,
    pub(super) login: Login,
    /// The host name behind an alias, if OpenSSH has reported one.
    host_name: Option<String>,
    /// OpenSSH reaches the host through `ProxyJump` or `ProxyCommand`.
    pub(super) has_proxy: bool,
    /// The options for a further connection, if the program is OpenSSH.
    unattended_options: Option<Vec<OsString>>,
    error_log: ErrorLog,
    /// The program must not reach the user's terminal or display.
    is_unattended: bool,
    /// The command decides when the connection ends after Ctrl-C.
    pub(super) outlives_interrupt: bool,
}

impl RemoteShell {
    pub(crate) fn new(login: &Login) -> Result<Self, CliError> {
        let host = login.host.as_bytes();
        let host = host.strip_prefix(b"[").and_then(|host| host.strip_suffix(b"]")).unwrap_or(host);
        // In `-e 'ssh HOST' :PATH`, the remote shell's own arguments name the host.
        if !host.is_empty() || login.shell.as_ref().is_none_or(|shell| shell == "ssh") {
            check_name("host", host)?;
        }
        let from_environment = || std::env::var_os("RSYNC_RSH").filter(|value| !value.is_empty());
        let shell = login.shell.clone().or_else(from_environment).unwrap_or_else(|| "ssh".into());
        let mut words = split(&shell)?;
        words.extend(login.family.filter(|_| is_openssh(&words[0])).map(OsString::from));
        if let Some(user) = &login.user {
            check_name("user", user.as_bytes())?;
            words.extend(["-l".into(), user.clone()]);
        }
        let program = login.program.clone().unwrap_or_else(|| "dwcp".into());
        Ok(Self {
            words,
            host: OsStr::from_bytes(host).to_owned(),
            program,
            login: login.clone(),
            host_name: None,
            has_proxy: false,
            unattended_options: None,
            error_log: ErrorLog::Unknown,
            is_unattended: false,
            outlives_interrupt: false,
        })
    }

    /// The local program's name, for messages.
    pub(crate) fn name(&self) -> String {
        plain(&self.words[0].to_string_lossy())
    }

    pub(crate) fn host(&self) -> String {
        plain(&self.host.to_string_lossy())
    }

    /// `[USER@]HOST`, for a command that the user is to run.
    pub(super) fn account(&self) -> String {
        let user = self.login.user.as_ref().map(|user| format!("{}@", plain(&user.to_string_lossy())));
        user.unwrap_or_default() + &self.host()
    }

    /// How the error output is held back until the far end has answered, if it is.
    fn hold(&self) -> Option<Hold> {
        if self.is_unattended {
            return None;
        }
        // A user at a terminal must see the login's messages soon, because they may ask for an action.
        if self.login.has_fallback && !std::io::stderr().is_terminal() {
            return Some(Hold::UntilAnswer);
        }
        (self.login.has_fallback || self.login.has_other_programs).then_some(Hold::Briefly)
    }

    /// The setting for a command's standard error that [`Self::hold_errors`] needs.
    pub(crate) fn error_stream(&self) -> Stdio {
        match self.hold() {
            Some(_) => Stdio::piped(),
            None if self.is_unattended => Stdio::null(),
            None => Stdio::inherit(),
        }
    }

    /// Starts to read a command's error output, if another program may take over after its failure.
    pub(crate) fn hold_errors(&self, child: &mut Child) -> Option<HeldErrors> {
        Some(HeldErrors::new(child.stderr.take()?, self.hold()?))
    }

    /// Whether the remote shell itself has failed, and not the command that it has run.
    pub(crate) fn has_failed_to_log_in(&self, exit: Exit<'_>) -> bool {
        exit.is_failed_login(self.error_log)
    }

    /// The remote program's name, for messages.
    pub(super) fn program(&self) -> String {
        plain(&self.program.to_string_lossy())
    }

    /// The command that starts the far node. It stays in this process group, so that it can ask for a password.
    pub(super) fn command(&self) -> Command {
        let mut command = self.command_for(&[&self.program, SUBCOMMAND.as_ref()]);
        command.stderr(self.error_stream());
        if self.login.passes_home {
            command.args([HOME_OPTION, "~"]);
        }
        command
    }

    /// The command that runs these words at the far end.
    pub(crate) fn command_for(&self, words: &[&OsStr]) -> Command {
        let mut command = self.local_command();
        command.arg(&self.host).args(words);
        command
    }

    /// The shell for a further TCP connection to the same host, which fails instead of asking the user for anything.
    /// Only OpenSSH is known to allow that.
    pub(super) fn without_prompts(&self) -> Option<Self> {
        let mut shell = Self { is_unattended: true, ..self.clone() };
        // ssh takes the first value of an option.
        shell.words.splice(1..1, self.unattended_options.clone().filter(|_| !self.login.changes_user)?);
        Some(shell)
    }

    /// The host name behind an alias.
    pub(super) fn host_name(&self) -> String {
        self.host_name.clone().unwrap_or_else(|| self.host())
    }

    /// Adapts to the configuration that OpenSSH's `-G` prints for the host. Other programs may not know that option.
    pub(crate) async fn read_configuration(&mut self) {
        if !is_openssh(&self.words[0]) {
            return;
        }
        let mut command = self.local_command();
        command.arg("-G").arg(&self.host).stdin(Stdio::null()).kill_on_drop(true);
        // If ssh cannot read its configuration, the login fails too and reports the reason.
        if let Ok(Ok(output)) = timeout(CONFIGURATION_TIMEOUT, command.output()).await {
            self.adapt(&String::from_utf8_lossy(&output.stdout));
        }
    }

    /// Overrides the settings of ssh_config(5) that do not suit a temporary node.
    fn adapt(&mut self, configuration: &str) {
        let value =
            |key: &str| configuration.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix(' '));
        let is_on = |key: &str| value(key).is_some_and(|value| !["no", "false", "none"].contains(&value));
        self.host_name = value("hostname").map(str::to_owned);
        self.has_proxy = is_on("proxyjump") || is_on("proxycommand");
        self.error_log = if self.words.iter().any(|word| word == "-y" || word.as_bytes().starts_with(b"-E")) {
            ErrorLog::Elsewhere
        } else if value("loglevel").is_some_and(|level| !["QUIET", "SILENT", "FATAL"].contains(&level)) {
            ErrorLog::StandardError
        } else {
            ErrorLog::Unknown
        };
        // The option got its present name in OpenSSH 8.5.
        self.unattended_options = ["pubkeyacceptedalgorithms", "pubkeyacceptedkeytypes"]
            .into_iter()
            .find_map(|key| Some(unattended_options(key, value(key)?)));
        // Without `ControlPersist`, this ssh process would become the master of the user's later sessions, and they
        // would end with it. It still uses an existing master. ssh takes the first value of an option.
        if is_on("controlmaster") && !is_on("controlpersist") {
            self.words.insert(1, "-oControlMaster=no".into());
        }
        // A terminal would echo and alter the bytes of the link. ssh takes the last of `-t` and `-T`.
        if is_on("requesttty") && value("requesttty") != Some("auto") {
            self.words.push("-T".into());
        }
    }

    fn local_command(&self) -> Command {
        let mut command = Command::new(&self.words[0]);
        command.args(&self.words[1..]);
        if self.is_unattended {
            // The ssh of a jump host does not inherit `BatchMode`.
            dwcp_sys::process::detach_from_terminal(command.as_std_mut());
            command.env("SSH_ASKPASS_REQUIRE", "never").env_remove("DISPLAY").stderr(Stdio::null());
        }
        if self.outlives_interrupt {
            dwcp_sys::process::ignore_interrupts(command.as_std_mut());
        }
        // SIGTERM lets ssh restore the terminal if it is asking for a password.
        dwcp_sys::process::end_with_this_thread(command.as_std_mut(), Signal::SIGTERM);
        command
    }
}

/// The options with which OpenSSH opens its own TCP connection, without prompts or side effects. `algorithms` is the
/// value of `key`, the option that lists the permitted types of keys.
fn unattended_options(key: &str, algorithms: &str) -> Vec<OsString> {
    // A FIDO key would ask for a touch even in batch mode.
    let algorithms: Vec<_> = algorithms.split(',').filter(|name| !name.contains("sk-")).collect();
    let fixed = ["BatchMode=yes", "ControlPath=none", "ClearAllForwardings=yes", "PermitLocalCommand=no"];
    let options = fixed.map(str::to_owned).into_iter().chain([format!("{key}={}", algorithms.join(","))]);
    options.map(|option| format!("-o{option}").into()).collect()
}

/// Quotes a word for the login shell, which may also be csh or fish. Inside single quotes, csh still expands `!` and fish
/// still interprets a backslash, but a backslash before punctuation means the same in all shells.
pub(crate) fn shell_word(word: &[u8]) -> Vec<u8> {
    let mut quoted = Vec::new();
    for &byte in word {
        if byte.is_ascii_control() {
            // A backslash before a newline would only continue the line.
            quoted.extend([b'\'', byte, b'\'']);
        } else if byte.is_ascii() && !byte.is_ascii_alphanumeric() && !b"._-/".contains(&byte) {
            quoted.extend([b'\\', byte]);
        } else {
            quoted.push(byte);
        }
    }
    if quoted.is_empty() { b"''".to_vec() } else { quoted }
}

fn is_openssh(program: &OsStr) -> bool {
    Path::new(program).file_name() == Some(OsStr::new("ssh"))
}

/// Refuses a name that the remote shell would take for an option, such as `-oProxyCommand=…`.
fn check_name(what: &str, name: &[u8]) -> Result<(), CliError> {
    let shown = plain(&String::from_utf8_lossy(name));
    match name.first() {
        None => Err(CliError::usage(format!("the {what} name is empty"))
            .with_hint("write ./NAME for a local name with a colon")),
        Some(b'-') => Err(CliError::usage(format!("the {what} name '{shown}' must not start with '-'"))),
        Some(_) => Ok(()),
    }
}

/// Splits the value of `--rsh` as rsync(1) does: spaces separate words, single or double quotes group them, a doubled
/// quote inside quotes is a literal one, and a backslash is an ordinary character.
fn split(shell: &OsStr) -> Result<Vec<OsString>, CliError> {
    let (mut words, mut word, mut quote) = (Vec::new(), None::<Vec<u8>>, None);
    let mut bytes = shell.as_bytes().iter().copied().peekable();
    while let Some(byte) = bytes.next() {
        match quote {
            None if byte == b' ' => words.extend(word.take()),
            None if byte == b'\'' || byte == b'"' => {
                quote = Some(byte);
                word.get_or_insert_default();
            }
            Some(open) if byte == open && bytes.next_if_eq(&open).is_none() => quote = None,
            _ => word.get_or_insert_default().push(byte),
        }
    }
    words.extend(word);
    if quote.is_some() || words.is_empty() {
        let problem = if words.is_empty() { "names no program" } else { "has an unclosed quote" };
        let shown = plain(&shell.to_string_lossy());
        return Err(CliError::usage(format!("the remote shell command '{shown}' {problem}"))
            .with_hint("check -e, --rsh and RSYNC_RSH"));
    }
    Ok(words.into_iter().map(OsString::from_vec).collect())
}

const CONFIGURATION_TIMEOUT: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    fn command_line(user: Option<&str>, host: &str, shell: &str) -> Result<Vec<String>, String> {
        let login = Login {
            user: user.map(Into::into),
            host: host.into(),
            shell: Some(shell.into()),
            ..Login::default()
        };
        let command = RemoteShell::new(&login).map_err(|error| error.message)?.command();
        let words = [command.as_std().get_program()].into_iter().chain(command.as_std().get_args());
        Ok(words.map(|word| word.to_string_lossy().into_owned()).collect())
    }

    #[test]
    fn the_command_line_follows_rsync() {
        assert_eq!(
            command_line(Some("ann"), "[::1]", r#"ssh  -o "A=b c" 'it''s' '' a\b"#).unwrap(),
            ["ssh", "-o", "A=b c", "it's", "", r"a\b", "-l", "ann", "::1", "dwcp", "temporary-node"]
        );
    }

    #[test]
    fn only_ssh_gets_the_address_family() {
        for (shell, expected) in [("/bin/ssh -v", "/bin/ssh -v -6"), ("rsh", "rsh")] {
            let login =
                Login { host: "h".into(), shell: Some(shell.into()), family: Some("-6"), ..Login::default() };
            assert_eq!(RemoteShell::new(&login).unwrap().words.join(" ".as_ref()), expected);
        }
    }

    #[test]
    fn only_unsuitable_settings_of_openssh_are_overridden() {
        for (configuration, expected) in [
            ("controlmaster false\ncontrolpersist no\nrequesttty auto", "ssh -v"),
            ("controlmaster auto\ncontrolpersist 600\nrequesttty false", "ssh -v"),
            ("controlmaster auto\ncontrolpersist no", "ssh -oControlMaster=no -v"),
            ("requesttty force", "ssh -v -T"),
        ] {
            let login = Login { host: "host".into(), shell: Some("ssh -v".into()), ..Login::default() };
            let mut shell = RemoteShell::new(&login).unwrap();
            shell.adapt(configuration);
            assert_eq!(shell.words.join(" ".as_ref()), expected);
        }
    }

    #[test]
    fn only_openssh_gets_further_connections_and_they_cannot_prompt() {
        let login = Login { host: "host".into(), shell: Some("ssh -v".into()), ..Login::default() };
        let mut shell = RemoteShell::new(&login).unwrap();
        assert!(shell.without_prompts().is_none());
        shell.adapt("pubkeyacceptedalgorithms ssh-ed25519,sk-ssh-ed25519@openssh.com,rsa-sha2-512");
        let words = shell.without_prompts().unwrap().words.join(" ".as_ref()).into_string().unwrap();
        assert!(words.starts_with("ssh -oBatchMode=yes -oControlPath=none "), "{words}");
        assert!(words.ends_with(" -opubkeyacceptedalgorithms=ssh-ed25519,rsa-sha2-512 -v"), "{words}");
    }

    #[test]
    fn names_that_look_like_options_and_broken_commands_are_refused() {
        for (user, host, shell, expected) in [
            (None, "-oProxyCommand=x", "ssh", "must not start with '-'"),
            (None, "[-v]", "ssh", "must not start with '-'"),
            (Some("-v"), "host", "ssh", "must not start with '-'"),
            (None, "", "ssh", "is empty"),
            (None, "host", " ", "names no program"),
            (None, "host", "ssh 'a", "unclosed quote"),
        ] {
            assert!(command_line(user, host, shell).unwrap_err().contains(expected), "{host} {shell}");
        }
    }
}
