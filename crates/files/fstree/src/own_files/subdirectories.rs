//! Keeps other accounts out of the node's subdirectories, whose manifests and records name files. A node creates its state
//! directory with the mode 0700, but an operator's own directory may be open, and may have other uses.
use std::fs::{self, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use super::snapshot::NODE_SUBDIRECTORIES;

/// If other accounts may enter `state`, creates the node's subdirectories and takes all of their rights there.
///
/// # Errors
/// A subdirectory cannot be created or changed. The others are closed all the same.
pub fn close_to_other_users(state: &Path) -> io::Result<()> {
    if fs::metadata(state)?.permissions().mode() & OTHERS_SEARCH == 0 {
        return Ok(());
    }
    let mut result = Ok(());
    // Clients read the certificate, and its key has a mode of its own.
    for name in NODE_SUBDIRECTORIES.into_iter().filter(|name| *name != "certs") {
        if let Err(error) = close(&state.join(name)) {
            result = Err(io::Error::new(error.kind(), format!("{name}: {error}")));
        }
    }
    result
}

fn close(directory: &Path) -> io::Result<()> {
    if let Err(error) = fs::create_dir(directory)
        && error.kind() != ErrorKind::AlreadyExists
    {
        return Err(error);
    }
    let mode = fs::metadata(directory)?.permissions().mode();
    fs::set_permissions(directory, Permissions::from_mode(mode & !OTHERS))
}

const OTHERS: u32 = 0o007;
const OTHERS_SEARCH: u32 = 0o001;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_subdirectories_of_the_node_are_closed() {
        let state = tempfile::tempdir().unwrap();
        let mode = |name: &str| fs::metadata(state.path().join(name)).unwrap().permissions().mode() & 0o777;
        for name in ["orders", "data", ""] {
            fs::create_dir_all(state.path().join(name)).unwrap();
            fs::set_permissions(state.path().join(name), Permissions::from_mode(0o755)).unwrap();
        }
        close_to_other_users(state.path()).unwrap();
        assert_eq!(
            [mode("orders"), mode("swarms") & OTHERS, mode("data"), mode("")],
            [0o750, 0, 0o755, 0o755]
        );
    }
}
