//! `PEER:PATH` arguments. Paths are bytes. The peer is a name from the configuration, never an address.
use std::ffi::{OsStr, OsString};
use std::net::Ipv6Addr;
use std::os::unix::ffi::{OsStrExt, OsStringExt};

use dwcp_api::PathText;

use crate::exit::CliError;

/// A path on a peer.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Remote {
    /// Name in the configuration.
    pub(crate) peer: String,
    /// An absolute path inside an export, or `EXPORT/subdir`.
    pub(crate) path: PathText,
}

impl Remote {
    /// Splits at the first colon.
    pub(crate) fn parse(argument: &OsStr) -> Result<Self, CliError> {
        let shown = argument.to_string_lossy();
        let bytes = argument.as_bytes();
        let Some(colon) = bytes.iter().position(|&byte| byte == b':') else {
            return Err(without_colon(&shown));
        };
        if looks_like_ipv6(bytes) {
            return Err(CliError::usage(format!("'{shown}' looks like an IPv6 address"))
                .with_hint("use the peer's configured name; `dwcp peers` lists them"));
        }
        let (name, path) = (&bytes[..colon], &bytes[colon + 1..]);
        if name.is_empty() {
            return Err(CliError::usage(format!("'{shown}' has no peer name before the colon")));
        }
        if name.contains(&b'/') {
            return Err(CliError::usage(format!(
                "'{shown}' is a local path: its first '/' is before its first ':'"
            ))
            .with_hint(WRITE_PEER));
        }
        let Ok(peer) = String::from_utf8(name.to_vec()) else {
            return Err(CliError::usage(format!("the peer name in '{shown}' is not UTF-8")));
        };
        if path.is_empty() {
            return Err(CliError::usage(format!("'{shown}' names no path at the peer"))
                .with_hint(format!("write {peer}:EXPORT, {peer}:EXPORT/subdir or {peer}:/absolute/path")));
        }
        let path = PathText::new(path).map_err(|error| CliError::usage(format!("'{shown}': {error}")))?;
        Ok(Self { peer, path })
    }
}

/// A single word may be a peer whose path was forgotten. Anything else is a local path.
fn without_colon(shown: &str) -> CliError {
    if shown.is_empty() || shown.contains('/') || shown.starts_with(['.', '-']) {
        return CliError::usage(format!("'{shown}' is a local path, not PEER:PATH")).with_hint(WRITE_PEER);
    }
    CliError::usage(format!("'{shown}' is not PEER:PATH: the colon and the path are missing")).with_hint(format!(
        "write {shown}:EXPORT/PATH (`dwcp ls {shown}:` lists its exports); `dwcp sync -a SRC DEST` copies local paths"
    ))
}

/// Makes a local path absolute, because the daemon has a different working directory. Symlinks are not resolved.
pub(crate) fn local(argument: &OsStr) -> Result<PathText, CliError> {
    let shown = argument.to_string_lossy();
    let absolute = std::path::absolute(argument)
        .map_err(|error| CliError::usage(format!("'{shown}' cannot be made absolute: {error}")))?;
    let mut bytes = OsString::from(absolute).into_vec();
    let given = argument.as_encoded_bytes();
    if (given == b"." || given.ends_with(b"/.")) && !bytes.ends_with(b"/") {
        // `dir/.` means the directory's contents, like a trailing slash.
        bytes.push(b'/');
    }
    PathText::new(bytes).map_err(|error| CliError::usage(format!("'{shown}': {error}")))
}

/// Whether an argument starts with `[` or has colons as in `fe80::1:/path`.
fn looks_like_ipv6(bytes: &[u8]) -> bool {
    if bytes.starts_with(b"[") || bytes.starts_with(b"::") {
        return true;
    }
    let Some(last) = bytes.iter().rposition(|&byte| byte == b':') else {
        return false;
    };
    let candidates = [&bytes[..last], bytes];
    candidates.iter().any(|text| std::str::from_utf8(text).is_ok_and(|text| text.parse::<Ipv6Addr>().is_ok()))
}

const WRITE_PEER: &str =
    "write PEER:PATH, such as berlin:/srv/data; `dwcp sync -a SRC DEST` copies local paths";

#[cfg(test)]
mod tests {
    use super::*;

    fn parsed(argument: &[u8]) -> Result<(String, Vec<u8>), String> {
        match Remote::parse(OsStr::from_bytes(argument)) {
            Ok(remote) => Ok((remote.peer, remote.path.as_bytes().to_vec())),
            Err(failure) => Err(failure.message),
        }
    }

    #[test]
    fn the_first_colon_separates_peer_and_path() {
        for (argument, peer, path) in [
            (&b"berlin:/srv/data"[..], "berlin", &b"/srv/data"[..]),
            (b"berlin:export/below", "berlin", b"export/below"),
            (b"berlin:/a:b", "berlin", b"/a:b"),
            (b"berlin::odd", "berlin", b":odd"),
            (b"node-1.example:x y", "node-1.example", b"x y"),
            (b"10.0.0.1:/srv", "10.0.0.1", b"/srv"),
            ("köln:/дані".as_bytes(), "köln", "/дані".as_bytes()),
            (b"berlin:/\xff", "berlin", b"/\xff"),
            (b"berlin:-x", "berlin", b"-x"),
        ] {
            assert_eq!(parsed(argument), Ok((peer.to_owned(), path.to_vec())));
        }
    }

    #[test]
    fn invalid_arguments_are_explained() {
        for (argument, part) in [
            (&b"/srv/data"[..], "is a local path"),
            (b"", "is a local path"),
            (b"berlin", "the path are missing"),
            (b"./a:b", "is a local path"),
            (b"/srv:x", "is a local path"),
            (b":/srv", "no peer name"),
            (b"berlin:", "names no path"),
            (b"[::1]:/srv", "IPv6"),
            (b"::1", "IPv6"),
            (b"fe80::1:/srv", "IPv6"),
            (b"2001:db8::7:/srv", "IPv6"),
            (b"2001:db8::7", "IPv6"),
            (b"\xff:/srv", "not UTF-8"),
        ] {
            let message = parsed(argument).unwrap_err();
            assert!(message.contains(part), "{message}");
        }
    }

    #[test]
    fn local_paths_become_absolute() {
        let here = std::env::current_dir().unwrap();
        assert_eq!(local(OsStr::new("a/b")).unwrap().as_path(), here.join("a/b"));
        for (argument, path) in [("/a/", "/a/"), ("/a/.", "/a/"), ("/a/b", "/a/b"), ("/a/.b", "/a/.b")] {
            assert_eq!(local(OsStr::new(argument)).unwrap().as_bytes(), path.as_bytes(), "{argument}");
        }
        assert!(local(OsStr::new(".")).unwrap().as_bytes().ends_with(b"/"));
        assert!(local(OsStr::new("")).is_err());
    }
}
