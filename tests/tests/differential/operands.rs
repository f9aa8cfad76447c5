//! Chooses the sources of a case: a whole tree, some of its entries, or paths that may lie inside each other.
use std::ffi::OsString;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use dwcp_transfersim::Rng;

use crate::differential::case::Case;
use crate::differential::tree::{Kind, Tree};

impl Case {
    /// Returns the sources, and the directory that corresponds to `src` after the transfer.
    pub(crate) fn choose_sources(&mut self, rng: &mut Rng, source: &Tree) -> (Vec<PathBuf>, &'static str) {
        // A remote shell would expand or split unusual names, so only lists contain them.
        let is_plain = |path: &&PathBuf| path.to_str().is_some_and(|text| !text.contains(' '));
        let mut some = |count, filter: &dyn Fn(&&PathBuf) -> bool| {
            let mut paths: Vec<_> = source.0.keys().filter(filter).cloned().collect();
            rng.shuffle(&mut paths);
            paths.truncate(count);
            paths
        };
        let named = some(2, &is_plain);
        let listed = some(5, &|_| true);
        let top = some(3, &|path| is_plain(path) && path.parent() == Some(Path::new("")));
        let is_file = |path: &PathBuf| matches!(source.0[path].kind, Kind::File { .. });
        match rng.below(14) {
            0 | 1 => (vec!["src".into()], "dst/src"),
            2..=4 => {
                self.arguments.push("-R".into());
                let (prefix, place) = rng.pick(&[("src", "dst/src"), ("src/.", "dst")]);
                (self.select(rng, source, named, prefix), place)
            }
            5 | 6 => {
                let prefix = rng.pick(&["", "", "."]);
                let lines = self.select(rng, source, listed, prefix);
                self.lists.push((
                    "files",
                    lines.iter().flat_map(|path| [path.as_os_str().as_bytes(), b"\0"].concat()).collect(),
                ));
                self.arguments.extend(["--files-from=files", "--from0"].map(OsString::from));
                self.arguments.extend(rng.chance(500).then(|| "-r".into()));
                (vec!["src".into()], "dst")
            }
            7 if top.len() > 1 || top.iter().any(is_file) => {
                (top.iter().map(|path| Path::new("src").join(path)).collect(), "dst")
            }
            8 if rng.chance(300) => (vec!["src/".into(), "missing".into()], "dst"),
            _ => (vec!["src/".into()], "dst"),
        }
    }

    pub(crate) fn has_nested_paths(&self) -> bool {
        self.selected.windows(2).any(|pair| pair[1].starts_with(&pair[0]))
    }

    /// Adds some of the paths' ancestors, and returns all of them as they are typed. Some get a trailing slash.
    fn select(
        &mut self,
        rng: &mut Rng,
        source: &Tree,
        mut paths: Vec<PathBuf>,
        prefix: &str,
    ) -> Vec<PathBuf> {
        let ancestors = paths.iter().flat_map(|path| path.ancestors().skip(1));
        let outer: Vec<_> = ancestors.filter(|_| rng.chance(150)).map(Path::to_owned).collect();
        paths.extend(outer);
        paths.sort();
        paths.dedup();
        self.selected = paths;
        if self.has_nested_paths() {
            // rsync fails to prune some of the directories that it finds twice.
            self.arguments.retain(|argument| argument != "-m");
        }
        let typed = |path: &PathBuf| {
            let typed = Path::new(prefix).join(path);
            if typed.as_os_str().is_empty() {
                return "./".into();
            }
            if source.0[path].kind == Kind::Directory && rng.chance(400) { typed.join("") } else { typed }
        };
        self.selected.iter().map(typed).collect()
    }
}
