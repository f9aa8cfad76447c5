//! Warnings that depend on this host: configuration files that exist but are not read, missing certificates, and a
//! listen address that the host does not have. They are not errors, because a file may be validated for another host.
use std::io::ErrorKind;
use std::net::{SocketAddr, UdpSocket};
use std::path::{Path, PathBuf};

use super::Loader;
use super::implied::ENABLE_MTLS;

impl Loader {
    /// Names the files at the usual locations around `path` that are not among `files`, the ones that were read.
    pub(crate) fn warn_of_unread_files(&mut self, path: &Path, files: &[PathBuf]) {
        let is_v3 = path.ends_with("v3/config.yaml");
        if !is_v3 && !path.ends_with("config.yaml") && !path.ends_with("dwcp.yaml") {
            return;
        }
        let Some(directory) = path.ancestors().nth(if is_v3 { 2 } else { 1 }) else { return };
        let candidates = USUAL_FILES.iter().map(|name| directory.join(name));
        for unread in candidates.filter(|file| !files.contains(file) && file.is_file()) {
            let message = format!(
                "is not read because the configuration is {}; move its settings there",
                path.display()
            );
            self.file = unread.display().to_string();
            self.warn(None, "", message);
        }
    }

    pub(super) fn warn_of_host(&mut self) {
        let security = &self.config.security;
        let needed = [&security.certificate_file, &security.key_file, &security.ca_file];
        let missing = needed.into_iter().find(|file| matches!(file.try_exists(), Ok(false)));
        if security.enable_mtls
            && let Some(file) = missing
        {
            let message = format!("HTTPS is not served until {} exists", file.display());
            self.warn_about(ENABLE_MTLS, message);
        }
        let mut address = self.config.peer_listen;
        address.set_port(0);
        if !address.ip().is_unspecified() && !is_local(address) {
            let message = format!(
                "{} is not an address of this host, so the dataplane cannot start here",
                address.ip()
            );
            self.warn_about("peer.listen", message);
        }
    }
}

/// Binding a socket asks the kernel without sending anything.
fn is_local(address: SocketAddr) -> bool {
    !UdpSocket::bind(address).is_err_and(|error| error.kind() == ErrorKind::AddrNotAvailable)
}

/// Relative to the configuration directory, usually `/etc/dwcp`.
const USUAL_FILES: [&str; 7] = [
    "config.yaml",
    "dwcp.yaml",
    "security.yaml",
    "resources.yaml",
    "v3/config.yaml",
    "v3/security.yaml",
    "v3/resources.yaml",
];
