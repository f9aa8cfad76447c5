//! The operands of `sync`, `ls` and `check`: which are remote, and how `--relative` and `--files-from` split a source
//! into a directory and the paths below it.
use std::ffi::{OsStr, OsString};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};

use dwcp_api::PathText;

use super::items::Flow;
use crate::exit::CliError;
use crate::output::plain;

/// `[USER@]HOST`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Host {
    pub(crate) user: Option<OsString>,
    pub(crate) name: OsString,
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

fn colon_after_host(operand: &[u8]) -> Option<usize> {
    let head = operand.split(|byte| *byte == b'/').next().unwrap_or_default();
    // An IPv6 address is in brackets.
    let bracket = head.windows(2).position(|pair| pair == b"]:").filter(|_| head.contains(&b'['));
    bracket.map(|at| at + 1).or_else(|| head.iter().position(|byte| *byte == b':'))
}

/// The sources and the destination of a command line.
#[derive(Debug)]
pub(crate) struct Operands {
    /// The host of all sources, or else of the destination.
    pub(crate) host: Option<Host>,
    pub(crate) is_pull: bool,
    pub(crate) sources: Vec<Vec<u8>>,
    pub(crate) destination: Vec<u8>,
}

impl Operands {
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

/// Sources as directories, each with the paths below it that are sent.
#[derive(Debug, Default)]
pub(crate) struct Selections {
    /// Each ends with a slash.
    pub(crate) directories: Vec<Vec<u8>>,
    pub(crate) paths: Vec<Vec<PathText>>,
}

/// Where the preserved part of a path begins if the path has no `/./`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Origin {
    /// At the root or the working directory.
    FileSystem,
    /// After the name of the export, as after the name of an rsync module.
    Export,
}

impl Selections {
    /// For `--relative`.
    pub(crate) fn of_relative(sources: &[Vec<u8>], origin: Origin) -> Result<Self, CliError> {
        let mut selections = Self::default();
        for source in sources {
            let (directory, path) = match (split_at_marker(source), source.first(), origin) {
                (Some(parts), ..) => parts,
                (None, Some(b'/'), Origin::FileSystem) => (&b""[..], &source[..]),
                (None, _, Origin::FileSystem) => (&b"."[..], &source[..]),
                (None, Some(b'/'), Origin::Export) => {
                    return Err(CliError::usage(
                        "--relative cannot keep the part of a path that lies above the peer's export",
                    )
                    .with_hint("write PEER:EXPORT/PATH, or put /./ where the kept part begins"));
                }
                (None, _, Origin::Export) => {
                    source.split_at(source.iter().position(|byte| *byte == b'/').unwrap_or(source.len()))
                }
            };
            selections.add(directory, path)?;
        }
        Ok(selections)
    }

    /// For `--files-from`.
    pub(crate) fn of_list(sources: &[Vec<u8>], listed: &[Vec<u8>]) -> Result<Self, CliError> {
        let [source] = sources else {
            return Err(CliError::usage(
                "--files-from needs exactly one source, the directory at which its paths start",
            ));
        };
        let source = source.strip_suffix(b"/").unwrap_or(source);
        let mut selections = Self::default();
        for line in listed {
            match split_at_marker(line).filter(|(directory, _)| !directory.is_empty()) {
                Some((directory, path)) => selections.add(&[source, b"/", directory].concat(), path)?,
                None => selections.add(source, line)?,
            }
        }
        if listed.is_empty() {
            selections = Self { directories: vec![[source, b"/"].concat()], paths: vec![Vec::new()] };
        }
        Ok(selections)
    }

    fn add(&mut self, directory: &[u8], path: &[u8]) -> Result<(), CliError> {
        let path = PathText::new(if path.is_empty() { b"." } else { path }).map_err(|error| {
            CliError::usage(format!("'{}': {error}", plain(&String::from_utf8_lossy(path))))
        })?;
        match self.directories.iter().rposition(|known| known.strip_suffix(b"/") == Some(directory)) {
            Some(index) => self.paths[index].push(path),
            None => {
                self.directories.push([directory, b"/"].concat());
                self.paths.push(vec![path]);
            }
        }
        Ok(())
    }
}

/// Splits a path at its first `/./`.
pub(super) fn split_at_marker(path: &[u8]) -> Option<(&[u8], &[u8])> {
    let at = path.windows(3).position(|window| window == b"/./")?;
    Some((&path[..at], &path[at + 3..]))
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
