//! Lists the node's own files for the dataplane, and keeps an invitation from opening them. A peer that could read them
//! would have the node's identity, and one that could write them would have its configuration.
use std::path::{Component, Path, PathBuf};

use dwcp_config::{Config, PostgresUrl};

use crate::node::Node;

/// A file of the configuration, or one that the configuration names. It need not exist.
pub(crate) struct OwnFile {
    pub(crate) path: PathBuf,
    /// Otherwise a job may read it.
    pub(crate) is_secret: bool,
}

impl Node {
    /// The own files beside the state and runtime directories, which the dataplane knows itself.
    pub(crate) fn own_files(&self) -> Vec<OwnFile> {
        let settings = self.settings();
        let Config { security, state, api, rollout, tracing, .. } = &settings.config;
        let mut secret = dwcp_config::possible_files(settings.source.as_deref());
        // `dwcp cert renew` writes the new key, and keeps the previous one, under these names.
        secret.extend(["new", "old"].map(|ending| security.key_file.with_added_extension(ending)));
        secret.extend([&security.key_file, &state.postgres_password_file].map(PathBuf::clone));
        // Instead of a URL, these keys may name a file with the URL and its credentials.
        let targets = [&rollout.webhook.0, &tracing.endpoint.0].map(|target| Path::new(target.expose()));
        secret.extend(targets.into_iter().filter(|target| target.is_absolute()).map(Path::to_owned));
        if let Ok(PostgresUrl { client_certificate: Some(client), .. }) =
            PostgresUrl::parse(&state.postgres_url)
        {
            secret.push(client.key);
        }
        let read_only = [&security.certificate_file, &security.ca_file, &state.postgres_ca_file, &api.socket];
        // An empty path is a key that is not set, and has no absolute form.
        let own = |path: &Path, is_secret| Some(OwnFile { path: std::path::absolute(path).ok()?, is_secret });
        let secret = secret.iter().filter_map(|path| own(path, true));
        secret.chain(read_only.into_iter().filter_map(|path| own(path, false))).collect()
    }

    /// Refuses a directory that contains the node's state, sockets or configuration, or that lies among them. It blocks
    /// on disk.
    pub(crate) fn check_apart_from_own_files(&self, directory: &Path) -> Result<(), String> {
        if directory.components().any(|component| component == Component::ParentDir) {
            return Err("the path must not contain `..`".to_owned());
        }
        let settings = self.settings();
        let runtime = self.files.roots.as_ref().map(|roots| &roots.runtime);
        let mut own = std::iter::once(&self.files.state_dir).chain(runtime).chain(&settings.files);
        own.find(|own| overlaps(directory, own)).map_or(Ok(()), |own| {
            Err(format!(
                "that would open this node's own files ({}); choose another directory",
                own.display()
            ))
        })
    }
}

/// Whether one path is the other or lies below it, as they are written or as they resolve.
pub(crate) fn overlaps(one: &Path, other: &Path) -> bool {
    contains(one, other) || contains(other, one)
}

/// Whether `inner` is `outer` or lies below it, as they are written or as they resolve.
pub(crate) fn contains(outer: &Path, inner: &Path) -> bool {
    inner.starts_with(outer) || resolved(inner).starts_with(resolved(outer))
}

/// Control's sandbox may hide a path that the dataplane sees.
fn resolved(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.to_owned())
}
