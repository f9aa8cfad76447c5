//! Lets a file with a similar name stand in for the old version of a new small file.
use std::collections::HashMap;
use std::fmt::Debug;

use dwcp_abi::wire::Entry;

use super::index::SIMILAR_BYTES_MIN;
use crate::destination::dir_cache::Directory;
use crate::receive::compare::quick_check::SmallFile;
use crate::receive::sync::copied_bytes;
use crate::receive::write::write_entry::Store;

/// The stand-ins by the paths of the new files. They stay in memory, because the job may replace them, and because a patch
/// can arrive twice.
#[derive(Debug, Default)]
pub(super) struct SimilarFiles {
    files: HashMap<Vec<u8>, SmallFile>,
    memory_bytes: usize,
}

impl Store<'_> {
    /// The file to send a signature of, for an offered file whose name is new.
    pub(crate) fn find_stand_in(
        &mut self,
        parent: &Directory,
        leaf: &[u8],
        entry: &Entry<'_>,
    ) -> Option<SmallFile> {
        // A signature would keep the sender from offering a hard link again when its other names are known.
        if !self.plan.reuse.patches || self.plan.metadata.hard_links || entry.header.size < SIMILAR_BYTES_MIN
        {
            return None;
        }
        let wanted = self.wanted(parent, leaf, entry).filter(|wanted| !wanted.replaces_file)?;
        let SimilarFiles { files, memory_bytes } = &mut self.reuse.similar;
        if !files.contains_key(entry.name) && *memory_bytes < MEMORY_MAX {
            let found = self.reuse.search.find_similar(wanted)?;
            let file = SmallFile::of(found.file, &found.stat)?.load()?;
            *memory_bytes += file.size + entry.name.len();
            files.insert(entry.name.to_vec(), file);
        }
        files.get(entry.name).cloned()
    }

    /// Returns the file that a patch refers to, and counts what the patch saves.
    pub(crate) fn patched_file(
        &mut self,
        parent: &Directory,
        leaf: &[u8],
        entry: &Entry<'_>,
    ) -> Option<SmallFile> {
        let saved = copied_bytes(entry.content);
        let Some(stand_in) = self.reuse.similar.files.get(entry.name) else {
            self.savings.matched += saved;
            return SmallFile::examined(self.examined, parent, leaf);
        };
        self.savings.reused += saved;
        self.reuse.search.credit_match();
        Some(stand_in.clone())
    }
}

const MEMORY_MAX: usize = 16 << 20;
