//! Finds the binaries of the two daemons. It searches next to this command, in its prefix's `libexec`, in the packaged
//! location, and in `PATH`.
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use crate::exit::CliError;

/// The first executable file called `name`.
pub(crate) fn program(name: &str, own_path: &Path) -> Result<PathBuf, CliError> {
    let search_path = std::env::var_os("PATH").unwrap_or_default();
    let directories = directories(own_path, std::env::split_paths(&search_path));
    let found = directories.iter().map(|directory| directory.join(name)).find(|path| is_executable(path));
    found.ok_or_else(|| {
        let own_directory = own_path.parent().unwrap_or(Path::new("/")).display();
        CliError::general(format!("cannot find {name}")).with_hint(format!(
            "searched in {own_directory}, {own_directory}/../libexec/dwcp, {PACKAGED} and PATH"
        ))
    })
}

fn directories(own_path: &Path, search_path: impl Iterator<Item = PathBuf>) -> Vec<PathBuf> {
    let own_directory = own_path.parent().map(Path::to_owned);
    // With relative entries, the working directory would decide which binary runs with privileges.
    let absolute = search_path.filter(|directory| directory.is_absolute());
    // `cargo xtask install --prefix` puts the command in PREFIX/bin and the daemons here.
    let prefix = own_path.parent().and_then(Path::parent).map(|prefix| prefix.join("libexec/dwcp"));
    own_directory.into_iter().chain(prefix).chain([PathBuf::from(PACKAGED)]).chain(absolute).collect()
}

fn is_executable(path: &Path) -> bool {
    path.metadata().is_ok_and(|metadata| metadata.is_file() && metadata.permissions().mode() & 0o111 != 0)
}

const PACKAGED: &str = "/usr/libexec/dwcp";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_order_ends_with_absolute_path_entries() {
        let search_path = ["/usr/bin", "", "bin"].map(PathBuf::from);
        let found = directories(Path::new("/opt/dwcp/bin/dwcp"), search_path.into_iter());
        let expected = ["/opt/dwcp/bin", "/opt/dwcp/libexec/dwcp", "/usr/libexec/dwcp", "/usr/bin"];
        assert_eq!(found, expected.map(PathBuf::from));
    }
}
