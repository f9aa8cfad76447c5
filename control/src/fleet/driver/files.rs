//! Performs the core's requests for files in the state directory. It blocks.
use std::collections::BTreeMap;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;

use dwcp_member::ports::{Completion, FileChange, FileRequest};
use dwcp_sys::fs::Durability;

pub(super) fn perform(state_dir: &Path, request: FileRequest) -> Completion {
    match request {
        FileRequest::Read(path, reply) => reply.with(unless_absent(fs::read(state_dir.join(path)))),
        FileRequest::ReadDirectory(path, limit, reply) => {
            reply.with(read_directory(&state_dir.join(path), limit))
        }
        FileRequest::Change(changes, reply) => {
            reply.with(changes.iter().try_for_each(|it| change(state_dir, it)))
        }
    }
}

fn read_directory(directory: &Path, limit: usize) -> BTreeMap<String, Vec<u8>> {
    let mut files = BTreeMap::new();
    for entry in fs::read_dir(directory).into_iter().flatten().flatten().take(limit) {
        let file = entry.file_name().to_string_lossy().into_owned();
        match fs::read(entry.path()) {
            Ok(bytes) => drop(files.insert(file, bytes)),
            Err(error) => tracing::warn!(component = "fleet", file, %error, "ignoring an unreadable file"),
        }
    }
    files
}

fn change(state_dir: &Path, change: &FileChange) -> io::Result<()> {
    match change {
        FileChange::Replace(path, bytes) => {
            let path = state_dir.join(path);
            fs::create_dir_all(path.parent().unwrap_or(state_dir))?;
            dwcp_sys::fs::replace(&path, bytes, 0o600, Durability::Synced)
        }
        FileChange::Remove(path) => unless_absent(fs::remove_file(state_dir.join(path))).map(drop),
        FileChange::RemoveDirectory(path) => {
            unless_absent(fs::remove_dir_all(state_dir.join(path))).map(drop)
        }
    }
}

fn unless_absent<T>(result: io::Result<T>) -> io::Result<Option<T>> {
    match result {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        result => result.map(Some),
    }
}
