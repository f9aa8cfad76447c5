//! The data set in the directory `DWCP_BENCH_DATA`: version pairs and single objects. docs/benchmarks/delta.md
//! describes its manifest.
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, ensure};

use super::disk_image;

/// A target and the baseline that the other end has.
#[derive(Debug)]
pub struct Versions {
    /// The name in the manifest.
    pub name: String,
    /// The content to send.
    pub target: Vec<u8>,
    /// The receiver's content. Several baselines are concatenated.
    pub baseline: Vec<u8>,
}

/// Returns the pairs whose name contains `only`, or `None` if the data set is missing. If `DWCP_BENCH_PAIRS` is set, the
/// pairs are the files `NAME.a.EXT` (old) and `NAME.b.EXT` (new) in that directory.
pub fn pairs(only: &str) -> Result<Option<Vec<Versions>>> {
    if let Some(directory) = std::env::var_os("DWCP_BENCH_PAIRS") {
        return pairs_in(Path::new(&directory), only).map(Some);
    }
    let Some(set) = Set::open()? else { return Ok(None) };
    let mut pairs = Vec::new();
    for (name, baselines) in set.named(only, "target") {
        let mut baseline = Vec::new();
        for part in baselines.split(',') {
            baseline.extend(set.read(part)?);
        }
        pairs.push(Versions { target: set.read(&name)?, name, baseline });
    }
    if disk_image::NAME.contains(only)
        && let Some([target, baseline]) = disk_image::images(&set.directory)?
    {
        pairs.push(Versions { name: disk_image::NAME.to_owned(), target, baseline });
    }
    Ok(Some(pairs))
}

fn pairs_in(directory: &Path, only: &str) -> Result<Vec<Versions>> {
    let read = |name: &str| fs::read(directory.join(name)).with_context(|| format!("cannot read {name}"));
    let mut pairs = Vec::new();
    for entry in fs::read_dir(directory).with_context(|| format!("cannot list {}", directory.display()))? {
        let name = entry?.file_name().to_string_lossy().into_owned();
        if name.contains(".b.") && name.contains(only) {
            pairs.push(Versions {
                target: read(&name)?,
                baseline: read(&name.replacen(".b.", ".a.", 1))?,
                name,
            });
        }
    }
    ensure!(!pairs.is_empty(), "{} has no matching files NAME.a.EXT and NAME.b.EXT", directory.display());
    pairs.sort_by(|left, right| left.name.cmp(&right.name));
    Ok(pairs)
}

/// A name and its bytes.
pub type Object = (String, Vec<u8>);

/// Returns all targets and objects without a baseline, or `None` if the data set is missing.
pub fn objects(only: &str) -> Result<Option<Vec<Object>>> {
    of_roles(only, &["target", "plain"])
}

/// Returns the objects without a baseline, or `None` if the data set is missing.
pub fn singles(only: &str) -> Result<Option<Vec<Object>>> {
    of_roles(only, &["plain"])
}

fn of_roles(only: &str, roles: &[&str]) -> Result<Option<Vec<Object>>> {
    let Some(set) = Set::open()? else { return Ok(None) };
    let names = roles.iter().flat_map(|role| set.named(only, role));
    let objects: Result<_> = names.map(|(name, _)| Ok((name.clone(), set.read(&name)?))).collect();
    Ok(Some(objects?))
}

struct Set {
    directory: PathBuf,
    manifest: String,
}

impl Set {
    fn open() -> Result<Option<Self>> {
        let Some(directory) = std::env::var_os("DWCP_BENCH_DATA").map(PathBuf::from) else { return Ok(None) };
        let path = directory.join("MANIFEST.tsv");
        let manifest =
            fs::read_to_string(&path).with_context(|| format!("cannot read {}", path.display()))?;
        Ok(Some(Self { directory, manifest }))
    }

    /// Names and baselines of the files with a role.
    fn named(&self, only: &str, role: &str) -> Vec<(String, String)> {
        let fields = self.manifest.lines().skip(1).map(|line| line.split('\t').collect::<Vec<_>>());
        let wanted = fields.filter_map(|fields| match fields[..] {
            [name, _, its_role, baselines, ..] if its_role == role && name.contains(only) => {
                Some((name.to_owned(), baselines.to_owned()))
            }
            _ => None,
        });
        wanted.collect()
    }

    fn read(&self, name: &str) -> Result<Vec<u8>> {
        fs::read(self.directory.join(name)).with_context(|| format!("{name} is missing"))
    }
}
