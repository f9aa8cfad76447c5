//! Finds out whether a copy is the first one. Its sender need not offer each small file before it sends the content, which
//! saves an RTT, and a lookup at each end.
use std::io::ErrorKind;
use std::path::Path;
use std::sync::mpsc;
use std::time::Duration;

/// Whether a path is missing or an empty directory. It is false if the storage does not answer at once, because a
/// frozen mount must not keep the caller from handling signals and messages.
#[must_use]
pub fn is_empty_destination(path: &Path) -> bool {
    let path = path.to_owned();
    let (answer, answered) = mpsc::channel();
    // The send fails if the caller has stopped waiting.
    let examine = move || answer.send(is_empty(&path)).unwrap_or_default();
    dwcp_sys::threads::optional("examine", |builder| builder.spawn(examine)).is_ok()
        && answered.recv_timeout(ANSWER_TIMEOUT).unwrap_or(false)
}

fn is_empty(path: &Path) -> bool {
    match path.read_dir() {
        Ok(mut entries) => entries.next().is_none(),
        Err(error) => error.kind() == ErrorKind::NotFound,
    }
}

/// Enough for a rotating disk or a nearby file server.
const ANSWER_TIMEOUT: Duration = Duration::from_millis(100);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_or_a_directory_with_a_hidden_name_is_not_empty() {
        let space = tempfile::tempdir().unwrap();
        let file = space.path().join(".hidden");
        std::fs::write(&file, "").unwrap();
        assert!(!is_empty(space.path()) && !is_empty(&file));
        assert!(is_empty(&space.path().join("missing")));
        std::fs::remove_file(file).unwrap();
        assert!(is_empty(space.path()));
    }
}
