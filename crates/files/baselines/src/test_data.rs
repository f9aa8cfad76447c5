//! Data for unit tests.

/// Pseudo-random bytes. Different seeds give unrelated data.
pub(crate) fn random_bytes(length: usize, seed: u8) -> Vec<u8> {
    let mut bytes = vec![0; length];
    blake3::Hasher::new().update(&[seed]).finalize_xof().fill(&mut bytes);
    bytes
}

/// An unnamed file with this content.
pub(crate) fn file_with(content: &[u8]) -> std::os::fd::OwnedFd {
    let mut file = tempfile::tempfile().unwrap();
    std::io::Write::write_all(&mut file, content).unwrap();
    file.into()
}
