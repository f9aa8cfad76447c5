//! Splits sources into directories and the paths below them, for `--relative` and `--files-from`.
use dwcp_api::{LongList, PathText};
use dwcp_terminal::exit::CliError;
use dwcp_terminal::output::plain;

/// Sources as directories, each with the paths below it that are sent.
#[derive(Debug, Clone)]
pub(crate) struct Selections {
    /// Each ends with a slash.
    pub(crate) directories: Vec<Vec<u8>>,
    pub(crate) paths: Paths,
}

/// The paths below each directory.
#[derive(Debug, Clone)]
pub(crate) enum Paths {
    Short(Vec<Vec<PathText>>),
    Long(LongList),
}

/// Where the preserved part of a path begins if the path has no `/./`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// At the root or the working directory.
    FileSystem,
    /// After the name of the export, as after the name of an rsync module.
    Export,
}

impl Selections {
    /// For `--relative`.
    pub(crate) fn of_relative(sources: &[Vec<u8>], origin: Origin) -> Result<Self, CliError> {
        let mut directories: Vec<Vec<u8>> = Vec::new();
        let mut lists: Vec<Vec<PathText>> = Vec::new();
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
            let path = checked_path(path)?;
            match directories.iter().rposition(|known| known.strip_suffix(b"/") == Some(directory)) {
                Some(index) => lists[index].push(path),
                None => {
                    directories.push([directory, b"/"].concat());
                    lists.push(vec![path]);
                }
            }
        }
        Ok(Self { directories, paths: Paths::Short(lists) })
    }

    /// For `--files-from`: puts the directories of a list below the source.
    pub(crate) fn below(mut self, sources: &[Vec<u8>]) -> Result<Self, CliError> {
        let [source] = sources else {
            return Err(CliError::usage(
                "--files-from needs exactly one source, the directory at which its paths start",
            ));
        };
        let source = source.strip_suffix(b"/").unwrap_or(source);
        for directory in &mut self.directories {
            let end: &[u8] = if directory.is_empty() { b"" } else { b"/" };
            *directory = [source, b"/", directory, end].concat();
        }
        Ok(self)
    }
}

/// The empty path means the directory itself.
pub(super) fn checked_path(path: &[u8]) -> Result<PathText, CliError> {
    PathText::new(if path.is_empty() { b"." } else { path })
        .map_err(|error| CliError::usage(format!("'{}': {error}", plain(&String::from_utf8_lossy(path)))))
}

/// Splits a path at its first `/./`.
pub fn split_at_marker(path: &[u8]) -> Option<(&[u8], &[u8])> {
    let at = path.windows(3).position(|window| window == b"/./")?;
    Some((&path[..at], &path[at + 3..]))
}
