//! Resolves the named paths at the far end. A remote shell never sees them, so `~` and wildcards are expanded here.
//! The result is absolute. Symlinks, `.` components and trailing slashes are kept, because they have a meaning.
use std::ffi::OsStr;
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};

use dwcp_api::{PathText, SOURCES_MAX};
use dwcp_dataplane::sync_node::Confinement;
use nix::unistd::User;

use super::message::Prepare;
use crate::pattern::{self, has_wildcard, unescape};
use crate::{Failure, confinement};

/// The paths that a node serves.
#[derive(Debug, Default)]
pub struct NamedPaths {
    /// The sources.
    pub read: Vec<PathText>,
    /// The destination, and the other directories that the transfer uses there.
    pub write: Vec<PathText>,
    /// The paths in `read` are writable too.
    pub removes_sources: bool,
    /// If it is set, the paths start at its directory, and the peer may use all of that.
    pub confinement: Option<Confinement>,
}

impl NamedPaths {
    /// Relative paths start at the working directory, which is the home directory after an ssh login. `home` is
    /// the meaning of `~`.
    ///
    /// # Errors
    /// A path or the number of paths exceeds its limit, or a read-only key asks to write.
    pub fn resolve(
        request: &Prepare,
        confinement: Option<Confinement>,
        home: Option<&Path>,
    ) -> Result<Self, Failure> {
        let writes = !request.write.is_empty() || request.removes_sources;
        if writes && confinement.as_ref().is_some_and(|confinement| !confinement.is_writable) {
            return Err(Failure::general("this key may only read")
                .with_hint("its forced command in authorized_keys has --read-only"));
        }
        let view = confinement.as_ref();
        let split = |path| {
            if request.is_remote || view.is_some() {
                split_home(view, home, path)
            } else {
                split_working_directory(path)
            }
        };
        let mut named = Self {
            removes_sources: request.removes_sources,
            confinement: confinement.clone(),
            ..Self::default()
        };
        let destination = request.write.first().map_or(&[][..], PathText::as_bytes);
        let is_remote_push = request.is_remote && !request.write.is_empty();
        let matched = is_remote_push.then(|| remote_destination(view, home, destination)).transpose()?;
        for path in &request.write {
            let resolved = match matched.as_ref().zip(part_below(path.as_bytes(), destination)) {
                // A relative `--backup-dir` or `--link-dest` starts at the resolved destination, and is taken literally.
                Some((matched, below)) => [matched, below].concat(),
                None => {
                    let (base, rest) = split(path.as_bytes())?;
                    [&base, rest].concat()
                }
            };
            named.write.push(text(resolved)?);
        }
        for path in &request.read {
            let (base, rest) = split(path.as_bytes())?;
            let found = if request.is_remote {
                remote_sources(view, &base, rest)
            } else {
                vec![[&base, rest].concat()]
            };
            if named.read.len() + found.len() > MATCHES_MAX {
                return Err(Failure::usage(format!(
                    "{path}: the sources can match at most {MATCHES_MAX} paths"
                ))
                .with_hint("name the directory instead, and select files with --include and --exclude"));
            }
            for path in found {
                named.read.push(text(path)?);
            }
        }
        Ok(named)
    }

    /// The paths that the peer may read. If there are more than a command can name, the client may name their directories
    /// instead, with lists of the entries.
    pub(crate) fn served_sources(&self) -> Vec<Vec<u8>> {
        let paths = self.read.iter().map(PathText::as_bytes);
        if self.read.len() <= SOURCES_MAX {
            return paths.map(<[u8]>::to_vec).collect();
        }
        let directory = |path: &[u8]| {
            let name = path.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
            if matches!(name, b"." | b"..") {
                path.to_vec()
            } else {
                path[..path.len() - name.len()].to_vec()
            }
        };
        let mut directories: Vec<Vec<u8>> = paths.map(directory).collect();
        directories.dedup();
        directories
    }
}

/// The paths that a remote source matches. As in a shell, a pattern without matches stands for itself.
fn remote_sources(view: Option<&Confinement>, base: &[u8], typed: &[u8]) -> Vec<Vec<u8>> {
    let matches = expand(view, base, typed);
    if matches.is_empty() { vec![[base, &unescape(typed)].concat()] } else { matches }
}

/// The path that a remote destination's wildcards match, if there is exactly one and no entry has the literal name.
/// Otherwise it is that name.
fn remote_destination(
    view: Option<&Confinement>,
    home: Option<&Path>,
    typed: &[u8],
) -> Result<Vec<u8>, Failure> {
    let (base, rest) = split_home(view, home, typed)?;
    let literal = [&base[..], &unescape(rest)].concat();
    Ok(match &expand(view, &base, rest)[..] {
        [only] if !exists(view, &literal) => only.clone(),
        _ => literal,
    })
}

/// The text that follows `directory` in `path`, if `path` is that directory or lies below it.
fn part_below<'a>(path: &'a [u8], directory: &[u8]) -> Option<&'a [u8]> {
    let rest = path.strip_prefix(directory)?;
    (rest.is_empty() || rest.starts_with(b"/") || directory.ends_with(b"/")).then_some(rest)
}

/// Splits a path into the directory at which it starts and the typed rest, which are to be concatenated.
fn split_working_directory(path: &[u8]) -> Result<(Vec<u8>, &[u8]), Failure> {
    if path.starts_with(b"/") {
        return Ok((Vec::new(), path));
    }
    let directory = std::env::current_dir()
        .map_err(|error| Failure::general(format!("cannot determine the working directory: {error}")))?;
    Ok((directory.join("").into_os_string().into_vec(), path))
}

/// Like [`split_working_directory`], but `~` and `~USER` are home directories. For a confined client, both the
/// working directory and the home directory are `/`, and there are no other users.
fn split_home<'a>(
    view: Option<&Confinement>,
    home: Option<&Path>,
    path: &'a [u8],
) -> Result<(Vec<u8>, &'a [u8]), Failure> {
    let (first, rest) = path.split_at(path.iter().position(|&byte| byte == b'/').unwrap_or(path.len()));
    if view.is_some() {
        let rest = if first == b"~" { rest } else { path };
        return Ok((if rest.starts_with(b"/") { Vec::new() } else { b"/".to_vec() }, rest));
    }
    let home: Option<PathBuf> = match first.strip_prefix(b"~") {
        Some(b"") => home.map(Path::to_owned),
        Some(name) => {
            str::from_utf8(name).ok().and_then(|name| User::from_name(name).ok()?).map(|user| user.dir)
        }
        None => None,
    };
    match home.filter(|home| home.is_absolute()) {
        Some(home) => Ok((home.into_os_string().into_vec(), rest)),
        None => split_working_directory(path),
    }
}

/// The existing paths that match `typed` below `base`, in order. Empty if it has no wildcard.
fn expand(view: Option<&Confinement>, base: &[u8], typed: &[u8]) -> Vec<Vec<u8>> {
    if !has_wildcard(typed) {
        return Vec::new();
    }
    let mut paths = vec![base.to_vec()];
    for part in typed.split_inclusive(|&byte| byte == b'/') {
        let (component, slash) = part.split_at(part.len() - usize::from(part.ends_with(b"/")));
        if !has_wildcard(component) {
            paths.iter_mut().for_each(|path| path.extend(unescape(part)));
            continue;
        }
        let matches = |directory: &Vec<u8>| {
            let mut names = list(view, directory);
            names.retain(|name| pattern::matches(component, name));
            names.iter().map(|name| [directory, name, slash].concat()).collect::<Vec<_>>()
        };
        paths = paths.iter().flat_map(matches).collect();
    }
    // A trailing slash makes this fail for anything but a directory.
    paths.retain(|path| exists(view, path));
    paths.sort();
    paths
}

fn list(view: Option<&Confinement>, directory: &[u8]) -> Vec<Vec<u8>> {
    if let Some(view) = view {
        return confinement::list(view, directory);
    }
    let entries = as_path(directory).read_dir().into_iter().flatten().flatten();
    entries.map(|entry| entry.file_name().into_vec()).collect()
}

fn exists(view: Option<&Confinement>, path: &[u8]) -> bool {
    view.map_or_else(|| as_path(path).symlink_metadata().is_ok(), |view| confinement::exists(view, path))
}

fn as_path(bytes: &[u8]) -> &Path {
    Path::new(OsStr::from_bytes(bytes))
}

fn text(path: Vec<u8>) -> Result<PathText, Failure> {
    PathText::new(path).map_err(|error| Failure::usage(error.to_string()))
}

/// As many as a list can hold.
const MATCHES_MAX: usize = dwcp_api::LIST_RECORDS_MAX;

#[cfg(test)]
mod tests {
    use super::*;

    fn resolved(is_remote: bool, path: &[u8]) -> Result<Vec<Vec<u8>>, Failure> {
        let request = Prepare { is_remote, read: vec![PathText::new(path).unwrap()], ..Prepare::default() };
        Ok(NamedPaths::resolve(&request, None, Some("/home/ann".as_ref()))?
            .read
            .iter()
            .map(|path| path.as_bytes().to_vec())
            .collect())
    }

    #[test]
    fn wildcards_are_expanded_as_by_a_shell() {
        let space = tempfile::tempdir().unwrap();
        let at = |name: &[u8]| [space.path().as_os_str().as_bytes(), b"/", name].concat();
        std::fs::create_dir_all(space.path().join("d1/sub")).unwrap();
        for name in [&b"a.log"[..], b"\xff.log", b".hidden.log", b"d2", b"d1/x", b"b[1]"] {
            std::fs::write(as_path(&at(name)), "").unwrap();
        }
        let cases: [(&[u8], &[&[u8]]); 8] = [
            (b"*.log", &[b"a.log", b"\xff.log"]),
            (b".*", &[b".hidden.log"]),
            (b"d?/", &[b"d1/"]),
            (b"d[0-9]/./x", &[b"d1/./x"]),
            (b"*/*/.", &[b"d1/sub/."]),
            (b"b[1]", &[b"b[1]"]),
            (b"b\\[?]", &[b"b[1]"]),
            (b"none*/$(x);", &[b"none*/$(x);"]),
        ];
        for (pattern, expected) in cases {
            let expected: Vec<_> = expected.iter().map(|name| at(name)).collect();
            assert_eq!(resolved(true, &at(pattern)).unwrap(), expected, "{}", pattern.escape_ascii());
        }
        assert_eq!(resolved(false, &at(b"*.log")).unwrap(), [at(b"*.log")]);
    }

    #[test]
    fn a_tilde_is_a_home_directory_only_at_a_remote_end() {
        let below =
            |directory: PathBuf, rest: &str| [[directory.as_os_str().as_bytes(), rest.as_bytes()].concat()];
        let here = || std::env::current_dir().unwrap();
        let root = User::from_name("root").unwrap().unwrap().dir;
        assert_eq!(resolved(true, b"~/a/").unwrap(), below("/home/ann".into(), "/a/"));
        assert_eq!(resolved(true, b"~root").unwrap(), below(root, ""));
        assert_eq!(resolved(true, b"~no such user/a").unwrap(), below(here(), "/~no such user/a"));
        assert_eq!(resolved(false, b"~/a/.").unwrap(), below(here(), "/~/a/."));
    }
}
