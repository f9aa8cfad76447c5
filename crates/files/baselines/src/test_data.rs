//! Data for unit tests.

/// An unnamed file with this content.
pub(crate) fn file_with(content: &[u8]) -> std::os::fd::OwnedFd {
    let mut file = tempfile::tempfile().unwrap();
    std::io::Write::write_all(&mut file, content).unwrap();
    file.into()
}
