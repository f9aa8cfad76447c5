//! Finds and layers the files, then what an operator set, then the environment. Called by the binaries; all findings are
//! collected, a syntax error ends only its own file.
use std::collections::BTreeMap;
use std::fmt;
use std::io::Read;
use std::path::{Path, PathBuf};

use crate::finding::{Finding, Findings};
use crate::loader::Loader;
use crate::model::{Config, Environment};
use crate::overrides::Overrides;
use crate::value::Value;
use crate::yaml::Position;

/// A configuration and where it came from.
#[derive(Debug, Clone, PartialEq)]
pub struct Loaded {
    /// The values.
    pub config: Config,
    /// The files, base first; empty where only defaults and the environment count.
    pub files: Vec<PathBuf>,
    /// What is odd but accepted.
    pub warnings: Vec<Finding>,
    /// Where each key that is not at its default was given.
    pub origins: BTreeMap<String, Origin>,
    /// Whether every key has its canonical name; [`crate::migrate()`] rewrites the others.
    pub is_canonical: bool,
}

/// Where a value comes from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Origin {
    /// The file, or `environment`.
    pub file: String,
    /// Where in it.
    pub at: Option<Position>,
}

impl fmt::Display for Origin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.file)?;
        self.at.map_or(Ok(()), |at| write!(f, ":{}", at.line))
    }
}

/// The file to load: `explicit`, else `$DWCP_CONFIG`, else the first of the usual places that exists.
#[must_use]
pub fn locate(explicit: Option<&Path>, environment: Option<PathBuf>) -> Option<PathBuf> {
    if let Some(path) = explicit {
        return Some(path.to_owned());
    }
    environment.filter(|path| !path.as_os_str().is_empty()).or_else(|| usual(Path::new("/etc/dwcp")))
}

/// The first of the usual places that exists. Where this user may not look into the folder, the one that an
/// installation makes: opening it says so.
fn usual(folder: &Path) -> Option<PathBuf> {
    let mut places = ["v3/config.yaml", INSTALLED, "dwcp.yaml"].iter().map(|name| folder.join(name));
    places.find(|path| path.exists()).or_else(|| Some(folder.join(INSTALLED)).filter(|path| may_exist(path)))
}

/// Whether it exists, or cannot be looked for.
fn may_exist(path: &Path) -> bool {
    path.try_exists().unwrap_or(true)
}

/// Whether this user may not read `path`, or a file that belongs to it.
#[must_use]
pub fn is_closed(path: &Path) -> bool {
    let is_denied = |error: std::io::Error| error.kind() == std::io::ErrorKind::PermissionDenied;
    layers(path).iter().any(|file| std::fs::File::open(file).is_err_and(is_denied))
}

/// Loads `path` with the files that belong to it, then the variables of `environment` that mean a key. Without a
/// path, defaults and environment.
///
/// # Errors
/// Every mistake found.
pub fn load(
    path: Option<&Path>,
    environment: impl IntoIterator<Item = (String, String)>,
) -> Result<Loaded, Findings> {
    load_with(path, &[], environment)
}

/// Values that lie above the files.
#[derive(Debug, Clone, Copy)]
pub struct Layer<'a> {
    /// The values.
    pub values: &'a Overrides,
    /// Where they come from, for findings and origins.
    pub name: &'a str,
}

/// Reads what an operator set from its file; one that is not there sets nothing.
///
/// # Errors
/// What is wrong with the file; values are judged by the loader.
pub fn read_overrides(path: &Path) -> Result<Overrides, Findings> {
    if !may_exist(path) {
        return Ok(Overrides::default());
    }
    let file = path.display().to_string();
    match read_bounded(path) {
        Ok(text) => Overrides::parse(&text, &file),
        Err(message) => Err(Findings(vec![Finding { file, at: None, key: String::new(), message }])),
    }
}

/// As [`load`], with layers between the files and the environment, the last on top: what an operator set, what a
/// cluster agreed on. What is switched off below stays off: `enabled: true` counts only where the files say so too.
///
/// # Errors
/// Every mistake found.
pub fn load_with(
    path: Option<&Path>,
    above: &[Layer<'_>],
    environment: impl IntoIterator<Item = (String, String)>,
) -> Result<Loaded, Findings> {
    let files = path.map(layers).unwrap_or_default();
    let mut loader = Loader::new();
    if let Some(environment) = path.and_then(environment_of_name) {
        loader.config.environment = environment;
    }
    for file in &files {
        loader.file = file.display().to_string();
        match read_bounded(file) {
            Ok(text) => loader.text(&text),
            Err(message) => loader.complain(None, "", message),
        }
    }
    if let Some(path) = path {
        loader.warn_of_unread_files(path, &files);
    }
    loader.is_for_this_host = true;
    above.iter().for_each(|layer| loader.overrides(layer.values, layer.name));
    loader.environment(environment);
    loader.loaded(files)
}

/// As [`load`] without an environment; keys and values that this version does not know are left out, and told.
pub(crate) fn load_lenient(path: &Path) -> Result<(Loaded, Vec<Finding>), Findings> {
    let files = layers(path);
    let mut loader = Loader::new();
    loader.config.environment = environment_of_name(path).unwrap_or(loader.config.environment);
    for file in &files {
        loader.file = file.display().to_string();
        let text = read_bounded(file).map_err(|message| {
            Findings(vec![Finding { file: loader.file.clone(), at: None, key: String::new(), message }])
        })?;
        loader.text(&text);
    }
    let dropped = loader.take_unknown()?;
    Ok((loader.loaded(files)?, dropped))
}

/// Reads one text as the whole configuration; `name` stands in the findings.
///
/// # Errors
/// Every mistake found.
pub fn parse(text: &str, name: &str) -> Result<Config, Findings> {
    parse_with_warnings(text, name).map(|loaded| loaded.config)
}

/// As [`parse`], with the warnings and origins.
///
/// # Errors
/// Every mistake found.
pub fn parse_with_warnings(text: &str, name: &str) -> Result<Loaded, Findings> {
    let mut loader = Loader::new();
    loader.file = name.to_owned();
    loader.text(text);
    loader.loaded(Vec::new())
}

/// As [`parse`], of a text that a newer version may have written: what this one does not know is left out, and told.
/// So is every export that has any of it: it may have been open to fewer.
///
/// # Errors
/// What cannot be read at all, and rules between keys that are broken.
pub fn parse_known(text: &str, name: &str) -> Result<(Config, Vec<Finding>), Findings> {
    let mut loader = Loader::new();
    loader.file = name.to_owned();
    loader.text(text);
    let unknown = loader.take_unknown()?;
    let mut number = 0;
    loader.config.exports.retain(|_| {
        let entry = format!("exports[{number}]");
        number += 1;
        !unknown.iter().any(|finding| finding.key.starts_with(&entry))
    });
    loader.loaded(Vec::new()).map(|loaded| (loaded.config, unknown))
}

/// The base file of an overlay, the siblings of a directory of files, or the file alone.
fn layers(path: &Path) -> Vec<PathBuf> {
    let parent = path.parent().unwrap_or(Path::new(""));
    let mut files = Vec::new();
    if environment_of_name(path).is_some() {
        files.extend(Some(parent.join("dwcp.yaml")).filter(|base| may_exist(base)));
    }
    files.push(path.to_owned());
    if path.ends_with("v3/config.yaml") {
        let siblings = ["resources.yaml", "security.yaml"].map(|name| parent.join(name));
        files.extend(siblings.into_iter().filter(|sibling| may_exist(sibling)));
    }
    files
}

fn environment_of_name(path: &Path) -> Option<Environment> {
    let name = path.file_name()?.to_str()?;
    Environment::parse(name.strip_prefix("dwcp.")?.strip_suffix(".yaml")?).ok()
}

fn read_bounded(path: &Path) -> Result<String, String> {
    let file = std::fs::File::open(path).map_err(|error| why_closed(&error))?;
    let mut text = String::new();
    let read = file.take(FILE_BYTES_MAX + 1).read_to_string(&mut text);
    read.map_err(|error| format!("cannot be read: {error}"))?;
    if text.len() as u64 > FILE_BYTES_MAX {
        return Err(format!("is larger than {FILE_BYTES_MAX} bytes"));
    }
    Ok(text)
}

fn why_closed(error: &std::io::Error) -> String {
    let way_out = match error.kind() {
        std::io::ErrorKind::PermissionDenied => {
            "; put sudo in front, join the group that may read it, or name a file of your own with --config"
        }
        _ => "",
    };
    format!("cannot be opened: {error}{way_out}")
}

const INSTALLED: &str = "config.yaml";
/// A larger file is not read.
pub const FILE_BYTES_MAX: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_file_that_cannot_be_looked_for_is_not_taken_for_none() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(usual(directory.path()), None);
        let installed = directory.path().join("config.yaml");
        std::fs::write(&installed, "").unwrap();
        assert_eq!(usual(directory.path()), Some(installed.clone()));
        // Nobody can look into a file, not even root.
        assert_eq!(usual(&installed), Some(installed.join("config.yaml")));
        let denied = why_closed(&std::io::ErrorKind::PermissionDenied.into());
        assert!(denied.starts_with("cannot be opened: ") && denied.contains("sudo"), "{denied}");
    }
}
