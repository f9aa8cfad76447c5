//! Collects the paths of `--files-from`. Those that fit a job's lists become part of the request, because every peer
//! takes them that way. More than that become a long list, in a temporary file.
use std::collections::HashMap;
use std::io;

use dwcp_abi::wire::JOB_SOURCES_MAX;
use dwcp_api::{LIST_RECORDS_MAX, LISTS_BYTES_MAX, LongList, PathText};
use dwcp_fstree::LongListBuilder;
use dwcp_terminal::exit::{CliError, Code};

use super::selections::{Paths, Selections, checked_path, split_at_marker};

/// The paths that have been read so far.
#[derive(Default)]
pub(crate) struct ListedPaths {
    /// The index of each directory that precedes a `/./`. The source itself is the empty one.
    directories: HashMap<Vec<u8>, u16>,
    /// The bytes of all paths, until there is a long list.
    text: Vec<u8>,
    /// The directory and the length of each path in `text`.
    entries: Vec<(u16, u16)>,
    long: Option<LongListBuilder>,
}

impl ListedPaths {
    pub(crate) fn add(&mut self, line: &[u8]) -> Result<(), CliError> {
        let (directory, path) =
            split_at_marker(line).filter(|(directory, _)| !directory.is_empty()).unwrap_or((b"", line));
        let source = self.index_of(directory)?;
        let path = checked_path(path)?;
        if let Some(long) = &mut self.long {
            return long.push(source, path.as_bytes()).map_err(not_stored);
        }
        self.text.extend_from_slice(path.as_bytes());
        // `PathText` bounds a path far below 64 KiB.
        self.entries.push((source, path.as_bytes().len() as u16));
        if self.entries.len() > LIST_RECORDS_MAX || self.text.len() > LISTS_BYTES_MAX {
            self.long = Some(builder_of(self.short_paths())?);
            self.text = Vec::new();
            self.entries = Vec::new();
        }
        Ok(())
    }

    /// The directories of the result are relative to the source, and have no trailing slash yet.
    pub(crate) fn finish(mut self) -> Result<Selections, CliError> {
        // An empty list selects nothing in the source itself.
        let mut directories = vec![Vec::new(); self.directories.len().max(1)];
        for (directory, index) in self.directories.drain() {
            directories[usize::from(index)] = directory;
        }
        if let Some(long) = self.long {
            return Ok(Selections { directories, paths: Paths::Long(finish(long)?) });
        }
        let mut lists = vec![Vec::new(); directories.len()];
        for (source, path) in self.short_paths() {
            lists[usize::from(source)].push(checked_path(path)?);
        }
        Ok(Selections { directories, paths: Paths::Short(lists) })
    }

    fn index_of(&mut self, directory: &[u8]) -> Result<u16, CliError> {
        if let Some(index) = self.directories.get(directory) {
            return Ok(*index);
        }
        if self.directories.len() == JOB_SOURCES_MAX {
            return Err(CliError::usage(format!(
                "--files-from: the paths start in more than {JOB_SOURCES_MAX} directories, which is the limit for sources"
            ))
            .with_hint("split the list over several transfers, or use neither /./ nor --no-relative"));
        }
        let index = self.directories.len() as u16;
        self.directories.insert(directory.to_vec(), index);
        Ok(index)
    }

    fn short_paths(&self) -> impl Iterator<Item = (u16, &[u8])> {
        let mut rest = &self.text[..];
        self.entries.iter().map(move |(source, length)| {
            let (path, later) = rest.split_at(usize::from(*length));
            rest = later;
            (*source, path)
        })
    }
}

/// The long list with these paths of each source.
pub(crate) fn long_list_of(lists: &[Vec<PathText>]) -> Result<LongList, CliError> {
    let sources = (0..=u16::MAX).zip(lists);
    finish(builder_of(
        sources.flat_map(|(source, paths)| paths.iter().map(move |path| (source, path.as_bytes()))),
    )?)
}

fn builder_of<'a>(mut paths: impl Iterator<Item = (u16, &'a [u8])>) -> Result<LongListBuilder, CliError> {
    let mut builder = LongListBuilder::default();
    paths.try_for_each(|(source, path)| builder.push(source, path)).map_err(not_stored)?;
    Ok(builder)
}

fn finish(builder: LongListBuilder) -> Result<LongList, CliError> {
    let (file, id) = builder.finish().map_err(not_stored)?;
    Ok(LongList::new(id, Some(file)))
}

fn not_stored(error: io::Error) -> CliError {
    if error.kind() == io::ErrorKind::InvalidInput {
        return CliError::usage(error.to_string());
    }
    CliError::new(Code::FileIo, format!("--files-from: cannot sort the list: {error}"))
        .with_hint("set TMPDIR to a directory with more free space")
}
