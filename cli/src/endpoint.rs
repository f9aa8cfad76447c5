//! Finds the daemon's endpoint: the one in the options, or else the first default socket that answers. Also loads the
//! trust anchor and credentials for HTTPS.
use std::ffi::OsString;
use std::io::ErrorKind;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};

use dwcp_api::client::{Endpoint, Https, Login, Trust};
use dwcp_config::Identity;

use crate::exit::CliError;

/// Endpoint options from the arguments and the environment.
#[derive(Debug, Clone, Default)]
pub(crate) struct EndpointOptions {
    /// `--socket`, or else the result of [`named_socket`].
    pub(crate) socket: Option<PathBuf>,
    /// `--addr`.
    pub(crate) address: Option<String>,
    /// `--trust`: a fingerprint, or a file.
    pub(crate) trust: Option<String>,
    /// `--credentials`.
    pub(crate) credentials: Option<PathBuf>,
    /// `$RUNTIME_DIRECTORY`: one or several separated by colons (systemd.exec(5)). It may belong to another program's
    /// unit, so the default directories are searched too.
    pub(crate) runtime_directory: Option<PathBuf>,
}

/// The socket that the user has named with a variable. No other socket is tried, because a command for a stopped node
/// must not act on the host's default node.
pub(crate) fn named_socket(variable: impl Fn(&str) -> Option<OsString>) -> Option<PathBuf> {
    let in_directory =
        || variable("DWCP_RUNTIME_DIR").map(|directory| Path::new(&directory).join(SOCKET_NAME));
    variable("DWCP_SOCKET").map(PathBuf::from).or_else(in_directory)
}

/// Returns the first socket at which a daemon listens. If there is none, returns the first candidate, so that the
/// connection error shows that the node is not running. TCP ports are never probed, because another process could
/// impersonate a stopped node.
pub(crate) fn find(wanted: &EndpointOptions) -> Result<Endpoint, CliError> {
    if let Some(address) = &wanted.address {
        let (authority, is_secure) = parse_address(address)?;
        return if is_secure { https(authority, wanted) } else { Ok(Endpoint::Tcp(authority)) };
    }
    if let Some(socket) = &wanted.socket {
        return Ok(Endpoint::Unix(socket.clone()));
    }
    let mut sockets = usual_sockets(wanted.runtime_directory.as_deref());
    let served = sockets.iter().position(|socket| is_served(socket)).unwrap_or(0);
    Ok(Endpoint::Unix(sockets.swap_remove(served)))
}

/// The sockets to try without `--socket` and `--addr`, in order. Never empty.
pub(crate) fn usual_sockets(runtime_directory: Option<&Path>) -> Vec<PathBuf> {
    let mut sockets = Vec::new();
    if let Some(directories) = runtime_directory {
        sockets.extend(std::env::split_paths(directories).map(|directory| directory.join(SOCKET_NAME)));
    }
    for directory in RUNTIME_DIRECTORIES {
        sockets.push(Path::new(directory).join(SOCKET_NAME));
    }
    sockets
}

/// Whether a daemon listens at a socket. A permission error counts as yes, so that the user sees that error and its
/// hint.
pub(crate) fn is_served(socket: &Path) -> bool {
    match UnixStream::connect(socket) {
        Ok(_) => true,
        Err(error) => error.kind() == ErrorKind::PermissionDenied,
    }
}

fn https(authority: String, wanted: &EndpointOptions) -> Result<Endpoint, CliError> {
    let trust = wanted.trust.as_deref().map(trust).transpose()?;
    let login = wanted.credentials.as_deref().map(login).transpose()?;
    Ok(Endpoint::Https(Box::new(Https { authority, trust, login })))
}

fn trust(text: &str) -> Result<Trust, CliError> {
    match text.parse::<Identity>() {
        Ok(Identity(bytes)) => Ok(Trust::Fingerprint(bytes)),
        Err(_) if text.to_ascii_lowercase().starts_with("sha256:") => Err(CliError::usage(
            "--trust: expected sha256: and 64 hexadecimal digits, as `dwcp cert show` prints them",
        )),
        Err(_) => read("--trust", Path::new(text)).map(Trust::Signers),
    }
}

fn login(file: &Path) -> Result<Login, CliError> {
    let bytes = read("--credentials", file)?;
    if bytes.windows(PEM_HEAD.len()).any(|window| window == PEM_HEAD) {
        return Ok(Login::Certificate(bytes));
    }
    let word = String::from_utf8_lossy(bytes.trim_ascii());
    if word.is_empty() || !word.chars().all(|c| c.is_ascii_graphic()) {
        let file = file.display();
        return Err(CliError::usage(format!("--credentials: {file} holds no key, token or certificate")));
    }
    Ok(Login::Bearer(word.into_owned()))
}

fn read(option: &str, file: &Path) -> Result<Vec<u8>, CliError> {
    std::fs::read(file).map_err(|error| CliError::usage(format!("{option}: {}: {error}", file.display())))
}

/// Parses `host:port`, with an optional `http://` or `https://` prefix and trailing `/`. The flag is true for HTTPS.
fn parse_address(text: &str) -> Result<(String, bool), CliError> {
    let (rest, is_secure) = match text.strip_prefix("https://") {
        Some(rest) => (rest, true),
        None => (text.strip_prefix("http://").unwrap_or(text), false),
    };
    let authority = rest.trim_end_matches('/');
    let (host, port) = authority.rsplit_once(':').unwrap_or(("", ""));
    let bracketed = host.starts_with('[') && host.ends_with(']');
    if host.is_empty()
        || port.parse::<u16>().is_err()
        || (host.contains(':') && !bracketed)
        || host.contains('/')
    {
        return Err(CliError::usage(format!(
            "--addr: '{text}' is not http://HOST:PORT or https://HOST:PORT"
        )));
    }
    Ok((authority.to_owned(), is_secure))
}

/// Directories in which control creates its socket, in its own search order.
pub(crate) const RUNTIME_DIRECTORIES: [&str; 2] = ["/run/dwcp", "/var/lib/dwcp/run"];
pub(crate) const SOCKET_NAME: &str = "control.sock";
const PEM_HEAD: &[u8] = b"-----BEGIN ";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses() {
        for (text, authority) in [
            ("http://127.0.0.1:8080", "127.0.0.1:8080"),
            ("http://node-1:80/", "node-1:80"),
            ("https://node-1:8443/", "node-1:8443"),
            ("localhost:8080", "localhost:8080"),
            ("[::1]:8080", "[::1]:8080"),
        ] {
            assert_eq!(parse_address(text).unwrap(), (authority.to_owned(), text.starts_with("https")));
        }
        for text in ["", "node", "node:", "node:99999", "https://node", "::1:8080", "http://node:80/path"] {
            assert!(parse_address(text).is_err(), "{text}");
        }
    }

    #[test]
    fn trust_and_credentials_are_parsed() {
        let directory = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            let path = directory.path().join(name);
            std::fs::write(&path, text).unwrap();
            path
        };
        let (key, pem) = (file("key", "dwcp_1_2\n"), file("pem", "-----BEGIN CERTIFICATE-----\n"));
        let bytes = std::fs::read(&pem).unwrap();
        assert_eq!(trust(&format!("sha256:{}", "07".repeat(32))).unwrap(), Trust::Fingerprint([7; 32]));
        assert_eq!(trust(pem.to_str().unwrap()).unwrap(), Trust::Signers(bytes.clone()));
        assert!(trust("sha256:07").unwrap_err().message.contains("64 hexadecimal digits"));
        assert!(trust("/nonexistent").is_err());
        assert_eq!(login(&key).unwrap(), Login::Bearer("dwcp_1_2".into()));
        assert_eq!(login(&pem).unwrap(), Login::Certificate(bytes));
        for text in ["", "two words", "two\nlines"] {
            assert!(login(&file("wrong", text)).is_err(), "{text}");
        }
    }

    #[test]
    fn arguments_win_and_the_rest_is_searched() {
        let wanted = EndpointOptions { socket: Some("/x".into()), ..EndpointOptions::default() };
        assert_eq!(find(&wanted).unwrap(), Endpoint::Unix("/x".into()));
        let sockets = usual_sockets(Some(Path::new("/run/a:/run/b")));
        let expected = [
            "/run/a/control.sock",
            "/run/b/control.sock",
            "/run/dwcp/control.sock",
            "/var/lib/dwcp/run/control.sock",
        ];
        assert_eq!(sockets, expected.map(PathBuf::from));
    }

    #[test]
    fn a_node_that_a_variable_names_is_the_only_candidate() {
        let named =
            |names: &[&str]| named_socket(|name| names.contains(&name).then(|| format!("/{name}").into()));
        assert_eq!(named(&["DWCP_RUNTIME_DIR"]), Some("/DWCP_RUNTIME_DIR/control.sock".into()));
        assert_eq!(named(&["DWCP_RUNTIME_DIR", "DWCP_SOCKET"]), Some("/DWCP_SOCKET".into()));
        assert_eq!(named(&["RUNTIME_DIRECTORY"]), None);
    }

    /// Any process can listen on a port while the node is down.
    #[test]
    fn ports_are_never_probed() {
        let options =
            EndpointOptions { runtime_directory: Some("/nonexistent".into()), ..EndpointOptions::default() };
        let found = find(&options).unwrap();
        // An installed node may be running on this host.
        assert!(matches!(found, Endpoint::Unix(_)), "{found}");
    }
}
