//! Judges releases by the sites' disks alone. It enforces three rules:
//!
//! 1. At any time, a site's release is one complete version, and never an older one than before.
//! 2. After a round, each site has the latest version that was ordered for it, and no other.
//! 3. By then, the site's hook has run with that version in place.
use std::fs::{self, File};
use std::os::fd::AsRawFd as _;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};

use super::plan::CHANGING_FILE;
use super::tree::Tree;

/// The export of releases, which is also its directory in a site's home.
pub(super) const RELEASES: &str = "releases";
/// The current release in that export.
pub(super) const LIVE: &str = "live";
/// The file in a site's home to which its hook copies the current release's [`CHANGING_FILE`].
pub(super) const SEEN_BY_HOOK: &str = "seen";

pub(super) struct ReleaseOracle {
    sites: Vec<Site>,
    /// Oldest first. The first is the empty tree of a site without a release.
    versions: Vec<Tree>,
}

struct Site {
    home: PathBuf,
    /// Indices into `versions`.
    found: usize,
    expected: usize,
}

impl ReleaseOracle {
    pub(super) fn new(homes: &[PathBuf]) -> Self {
        let sites = homes.iter().map(|home| Site { home: home.clone(), found: 0, expected: 0 }).collect();
        Self { sites, versions: vec![Tree::default()] }
    }

    /// Notes a version before it is ordered for these sites.
    pub(super) fn handle_version(&mut self, tree: Tree, receivers: &[usize]) {
        self.versions.push(tree);
        receivers.iter().for_each(|&site| self.handle_selected(site));
    }

    /// Notes that a site must get the latest version.
    pub(super) fn handle_selected(&mut self, site: usize) {
        self.sites[site].expected = self.versions.len() - 1;
    }

    /// Checks rule 1. Returns the sites that do not satisfy the other rules yet.
    pub(super) fn check(&mut self) -> Result<Vec<String>, String> {
        let mut pending = Vec::new();
        for site in &mut self.sites {
            let live = site.home.join(RELEASES).join(LIVE);
            let tree = read_release(&live);
            let Some(found) = self.versions.iter().position(|version| *version == tree) else {
                let differences = tree.differences(&self.versions[site.expected]);
                return Err(format!("{} is not a complete version: {differences:?}", live.display()));
            };
            if !(site.found..=site.expected).contains(&found) {
                let Site { found: before, expected, .. } = site;
                return Err(format!(
                    "{} has version {found} after {before}; {expected} is ordered",
                    live.display()
                ));
            }
            site.found = found;
            if found < site.expected {
                pending.push(format!("{} has version {found} of {}", live.display(), site.expected));
            } else if fs::read(site.home.join(SEEN_BY_HOOK)).ok() != fs::read(live.join(CHANGING_FILE)).ok() {
                pending.push(format!("the hook has not seen {}", live.display()));
            }
        }
        Ok(pending)
    }
}

/// Reads a release through one open directory, as a program that runs in it does.
fn read_release(live: &Path) -> Tree {
    loop {
        let Ok(directory) = File::open(live) else { return Tree::default() };
        let tree = Tree::read(Path::new(&format!("/proc/self/fd/{}", directory.as_raw_fd())));
        // A release that was replaced meanwhile may be removed by the next switch.
        if fs::metadata(live).is_ok_and(|current| current.ino() == directory.metadata().unwrap().ino()) {
            return tree;
        }
    }
}
