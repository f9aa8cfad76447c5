//! The option `--map`, which translates the source's paths into the destination's.
use std::path::{Component, Path, PathBuf};
use std::str::FromStr;

/// One replacement of a file, a device or a directory.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PathMap {
    from: PathBuf,
    to: PathBuf,
}

impl FromStr for PathMap {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let expected = || "expected two absolute paths without `..`, as in /srv/vm=/data/vm".to_owned();
        // Either path may contain `=`, so the separator is the one before a slash.
        let (from, to) = text.split_at(text.find("=/").ok_or_else(expected)?);
        let [from, to] = [from, &to[1..]].map(|path| Path::new(path).components().collect::<PathBuf>());
        let climbs = from.components().chain(to.components()).any(|part| part == Component::ParentDir);
        (from.is_absolute() && !climbs).then_some(Self { from, to }).ok_or_else(expected)
    }
}

impl PathMap {
    /// The map's first path, if it applies to none of these paths.
    pub(super) fn unused<'a>(&self, mut paths: impl Iterator<Item = &'a String>) -> Option<String> {
        (!paths.any(|path| Path::new(path).starts_with(&self.from))).then(|| self.from.display().to_string())
    }

    /// Whether a map names this very file, and not only a directory above it.
    pub(super) fn names(maps: &[Self], path: &str) -> bool {
        maps.iter().any(|map| map.from == Path::new(path))
    }

    /// Applies the map with the longest matching prefix. Only whole components match.
    pub(super) fn apply(maps: &[Self], path: &str) -> String {
        let matches =
            maps.iter().filter_map(|map| Some((map, Path::new(path).strip_prefix(&map.from).ok()?)));
        let Some((map, rest)) = matches.min_by_key(|(_, rest)| rest.components().count()) else {
            return path.to_owned();
        };
        map.to.components().chain(rest.components()).collect::<PathBuf>().display().to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_longest_prefix_of_whole_components_applies() {
        let maps = ["/srv/vm/=/data//x/", "/srv/vm/a=b.raw=/dev/vg/a"].map(|text| text.parse().unwrap());
        for (path, expected) in
            [("/srv/vm/c", "/data/x/c"), ("/srv/vm/a=b.raw", "/dev/vg/a"), ("/srv/vms/c", "/srv/vms/c")]
        {
            assert_eq!(PathMap::apply(&maps, path), expected);
        }
    }

    #[test]
    fn both_paths_must_be_absolute() {
        for text in ["", "/a", "/a=", "a=/b", "/a=b", "=/b", "/a=/b/../c"] {
            assert!(text.parse::<PathMap>().is_err(), "{text}");
        }
    }
}
