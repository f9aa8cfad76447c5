//! The operands of `sync`, `ls` and `check`, and which of them are remote.
mod listed_paths;
pub(super) mod old_args;
mod selections;

use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};

use dwcp_api::Direction;
use dwcp_terminal::exit::CliError;
use dwcp_terminal::output::plain;

use crate::output::Flow;
pub(super) use listed_paths::{ListedPaths, long_list_of};
pub use selections::{Origin, split_at_marker};
pub(super) use selections::{Paths, Selections};

/// `[USER@]HOST`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Host {
    /// The account to log in to.
    pub user: Option<OsString>,
    /// A name or an address, without brackets.
    pub name: OsString,
}

/// An operand.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Place {
    /// `None` for a local path.
    pub(crate) host: Option<Host>,
    /// As typed; it may be empty at a host.
    pub(crate) path: Vec<u8>,
}

impl Place {
    /// As in rsync, an operand is remote if it has a colon before its first slash.
    pub(crate) fn parse(operand: &OsStr) -> Result<Self, CliError> {
        let (text, shown) = (operand.as_bytes(), plain(&operand.to_string_lossy()));
        let Some(colon) = colon_after_host(text) else {
            return match text {
                [] => Err(CliError::usage("a path must not be empty")),
                path => Ok(Self { host: None, path: path.to_vec() }),
            };
        };
        let (login, path) = (&text[..colon], &text[colon + 1..]);
        if Self::is_daemon(operand) {
            return Err(CliError::usage(format!(
                "'{shown}' names an rsync daemon, which DWCP does not talk to"
            ))
            .with_hint(
                "add --rsync-fallback to run rsync; otherwise write HOST:PATH for ssh, [ADDRESS]:PATH for IPv6, or \
                 PEER:EXPORT/PATH for a configured peer",
            ));
        }
        let at = login.iter().rposition(|byte| *byte == b'@');
        let name = &login[at.map_or(0, |at| at + 1)..];
        let name = name.strip_prefix(b"[").and_then(|name| name.strip_suffix(b"]")).unwrap_or(name);
        let owned = |bytes: &[u8]| OsString::from_vec(bytes.to_vec());
        let host = Host { user: at.map(|at| owned(&login[..at])), name: owned(name) };
        Ok(Self { host: Some(host), path: path.to_vec() })
    }

    /// Whether an operand is `HOST::MODULE` or `rsync://HOST/MODULE`.
    pub(crate) fn is_daemon(operand: &OsStr) -> bool {
        let text = operand.as_bytes();
        text.starts_with(b"rsync://")
            || colon_after_host(text).is_some_and(|colon| text[colon..].starts_with(b"::"))
    }
}

/// Whether an operand names a host.
pub fn is_remote(operand: &OsStr) -> Result<bool, CliError> {
    Place::parse(operand).map(|place| place.host.is_some())
}

fn colon_after_host(operand: &[u8]) -> Option<usize> {
    let head = operand.split(|byte| *byte == b'/').next().unwrap_or_default();
    // An IPv6 address is in brackets.
    let bracket = head.windows(2).position(|pair| pair == b"]:").filter(|_| head.contains(&b'['));
    bracket.map(|at| at + 1).or_else(|| head.iter().position(|byte| *byte == b':'))
}

/// The sources and the destination of a command line.
#[derive(Debug, Clone)]
pub struct Operands {
    /// The host of all sources, or else of the destination.
    pub(super) host: Option<Host>,
    pub(crate) is_pull: bool,
    /// The paths as typed, without their host.
    pub sources: Vec<Vec<u8>>,
    /// The path as typed, without its host.
    pub destination: Vec<u8>,
}

impl Operands {
    /// The operands of a job that only lists a place.
    pub(super) fn for_listing(place: Place) -> Self {
        // A listing does not look at its destination.
        Self { host: place.host, is_pull: true, sources: vec![place.path], destination: b"/".to_vec() }
    }

    /// Whether the near node sends or fetches.
    pub fn direction(&self) -> Direction {
        if self.is_pull { Direction::Fetch } else { Direction::Send }
    }

    pub(super) fn flow(&self) -> Flow {
        match self.host {
            Some(_) if self.is_pull => Flow::Pull,
            Some(_) => Flow::Push,
            None => Flow::Local,
        }
    }

    pub(crate) fn parse(operands: &[OsString]) -> Result<Self, CliError> {
        let mut places =
            operands.iter().map(|operand| Place::parse(operand)).collect::<Result<Vec<_>, _>>()?;
        let Some(destination) = places.pop().filter(|_| !places.is_empty()) else {
            return Err(
                CliError::usage("both SRC and DEST are needed").with_hint("`dwcp sync --help` explains them")
            );
        };
        let host = places[0].host.clone();
        // As in rsync, further sources at the same host may be written as `:PATH`.
        let is_same = |place: &Place| {
            place.host == host
                || host.is_some() && place.host.as_ref().is_some_and(|host| host.name.is_empty())
        };
        if !places.iter().all(is_same) {
            return Err(CliError::usage("all sources must be on the same host")
                .with_hint("write ./NAME for a local name with a colon"));
        }
        if host.is_some() && destination.host.is_some() {
            return Err(CliError::usage("the source and the destination cannot both be remote")
                .with_hint("`dwcp copy` transfers between two members of a cluster"));
        }
        let (is_pull, host) = (host.is_some(), host.or(destination.host));
        Ok(Self {
            host,
            is_pull,
            sources: places.into_iter().map(|place| place.path).collect(),
            destination: destination.path,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_colon_before_the_first_slash_names_a_host() {
        let parsed = |text: &str| {
            let Place { host, path } = Place::parse(text.as_ref()).map_err(|failure| failure.message)?;
            let host = host.map(|Host { user, name }| {
                format!("{}@{}", user.unwrap_or_default().display(), name.display())
            });
            Ok::<_, String>(format!("{} {}", host.unwrap_or_default(), path.escape_ascii()))
        };
        for (text, wanted) in [
            ("dir/a:b", " dir/a:b"),
            ("host:", "@host "),
            ("me@corp@host:a:b", "me@corp@host a:b"),
            ("me@[fe80::1]:/x", "me@fe80::1 /x"),
            ("host:a[1]/b", "@host a[1]/b"),
        ] {
            assert_eq!(parsed(text).as_deref(), Ok(wanted));
        }
        for text in ["host::module", "rsync://host/module"] {
            assert!(parsed(text).unwrap_err().contains("rsync daemon"));
        }
    }
}
