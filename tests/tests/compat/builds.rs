//! The trees that member `a` sends as atomic releases to the members with the label `tier=edge`.
use std::fs;

use dwcp_testkit::until;

use crate::compat::node::{Node, path, random_bytes, read, write};

/// One version of the tree at a destination.
#[derive(Clone, Copy)]
pub(crate) struct Build {
    /// The export and the directory at each site, such as `shared/live`.
    pub(crate) destination: &'static str,
    pub(crate) version: &'static str,
}

impl Build {
    /// Writes the tree at `a`, and returns the command that sends it as a standing release.
    pub(crate) fn prepare(self) -> String {
        let source = self.source();
        for (name, content) in self.files() {
            write(&format!("a/{source}/{name}"), content);
        }
        format!("replicate a:{source}/ --to tier=edge --into {}/ --atomic --keep", self.destination)
    }

    /// The export and the directory of the tree at `a`.
    pub(crate) fn source(self) -> String {
        format!("shared/builds/{}/{}", self.destination, self.version)
    }

    /// Waits until the site has switched to this version, and checks the whole tree.
    #[track_caller]
    pub(crate) fn wait_at(self, site: &Node) {
        let file = path(&format!("{}/{}/version", site.name, self.destination));
        until(&format!("{file} has {}", self.version), || {
            fs::read_to_string(&file).is_ok_and(|version| version == self.version)
        });
        self.assert_at(site);
    }

    /// Asserts that the site has every file of this version, and none of another.
    #[track_caller]
    pub(crate) fn assert_at(self, site: &Node) {
        let root = format!("{}/{}", site.name, self.destination);
        for (name, content) in self.files() {
            assert!(read(&format!("{root}/{name}")) == content, "{root}/{name} is not of {}", self.version);
        }
        assert_eq!(fs::read_dir(path(&format!("{root}/only"))).unwrap().count(), 1, "{root}/only");
    }

    /// The fixtures contain these files, so they must not change. The last one is too large to be packed, and its
    /// repetitions keep the archives small.
    fn files(self) -> [(String, Vec<u8>); 3] {
        let seed = format!("{}/{}", self.destination, self.version);
        [
            ("version".to_owned(), self.version.into()),
            (format!("only/{}", self.version), random_bytes(&seed, 100)),
            ("program".to_owned(), random_bytes(&seed, 500).repeat(400)),
        ]
    }
}
