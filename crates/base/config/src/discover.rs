//! Finds the configuration files and applies the layers: files, overrides, then the environment. All errors are
//! collected; a syntax error stops only the file that contains it.
use std::io::Read;
use std::path::{Path, PathBuf};

use crate::diagnostic::{Diagnostic, Diagnostics};
use crate::loaded::Loaded;
use crate::loader::Loader;
use crate::model::{Config, Environment};
use crate::overrides::Overrides;
use crate::value::Value;

/// The file to load: `explicit`, otherwise `$DWCP_CONFIG`, otherwise the first default location that exists.
#[must_use]
pub fn locate(explicit: Option<&Path>, environment: Option<PathBuf>) -> Option<PathBuf> {
    if let Some(path) = explicit {
        return Some(path.to_owned());
    }
    environment.filter(|path| !path.as_os_str().is_empty()).or_else(|| default_location(Path::new(DIRECTORY)))
}

/// The first default location that exists. If the directory cannot be searched, returns the installed path, so that
/// opening it reports the error.
fn default_location(directory: &Path) -> Option<PathBuf> {
    let mut places = DEFAULT_NAMES.iter().map(|name| directory.join(name));
    places
        .find(|path| path.exists())
        .or_else(|| Some(directory.join(INSTALLED)).filter(|path| may_exist(path)))
}

/// Whether a file is, or is an overlay of, one that a node finds without `--config`.
#[must_use]
pub fn is_default_location(path: &Path) -> bool {
    let is_default =
        |file: &PathBuf| DEFAULT_NAMES.iter().any(|name| *file == Path::new(DIRECTORY).join(name));
    possible_layers(&std::path::absolute(path).unwrap_or_default()).iter().any(is_default)
}

/// All files that a node with the configuration file `path` reads, or would read at its next start if they existed.
#[must_use]
pub fn possible_files(path: Option<&Path>) -> Vec<PathBuf> {
    let mut files = path.map(possible_layers).unwrap_or_default();
    if path.is_none_or(is_default_location) {
        files.extend(DEFAULT_NAMES.iter().flat_map(|name| possible_layers(&Path::new(DIRECTORY).join(name))));
    }
    files
}

/// Whether the path exists or its existence cannot be determined.
fn may_exist(path: &Path) -> bool {
    path.try_exists().unwrap_or(true)
}

/// Whether this user lacks permission to read `path` or one of its companion files.
#[must_use]
pub fn is_unreadable(path: &Path) -> bool {
    let is_denied = |error: std::io::Error| error.kind() == std::io::ErrorKind::PermissionDenied;
    layers(path).iter().any(|file| std::fs::File::open(file).is_err_and(is_denied))
}

/// Loads `path` and its companion files, then the variables of `environment` that set a key. Without a path, only
/// defaults and the environment apply.
///
/// # Errors
/// All errors in the configuration.
pub fn load(
    path: Option<&Path>,
    environment: impl IntoIterator<Item = (String, String)>,
) -> Result<Loaded, Diagnostics> {
    load_with(path, &[], environment)
}

/// Values that override the files.
#[derive(Debug, Clone, Copy)]
pub struct Layer<'a> {
    /// The values.
    pub values: &'a Overrides,
    /// The name of their source, for diagnostics and origins.
    pub name: &'a str,
}

/// Reads the overrides file. A missing file means no overrides.
///
/// # Errors
/// The file is unreadable or malformed. The loader validates the values.
pub fn read_overrides(path: &Path) -> Result<Overrides, Diagnostics> {
    if !may_exist(path) {
        return Ok(Overrides::default());
    }
    let file = path.display().to_string();
    match read_bounded(path) {
        Ok(text) => Overrides::parse(&text, &file),
        Err(error) => Err(Diagnostics(vec![error])),
    }
}

/// Like [`load`], with extra layers between the files and the environment, such as local and cluster overrides. Later
/// layers take precedence, but a layer cannot set `enabled: true` if an earlier one disables the node.
///
/// # Errors
/// All errors in the configuration.
pub fn load_with(
    path: Option<&Path>,
    above: &[Layer<'_>],
    environment: impl IntoIterator<Item = (String, String)>,
) -> Result<Loaded, Diagnostics> {
    load_for_node(path, None, above, environment)
}

/// Like [`load_with`], for the node with the state directory `state`. Unless it has the packaged node's state directory or
/// configuration, its certificates are in that directory by default, so that two nodes of one host never share them.
///
/// # Errors
/// All errors in the configuration.
pub fn load_for_node(
    path: Option<&Path>,
    state: Option<&Path>,
    above: &[Layer<'_>],
    environment: impl IntoIterator<Item = (String, String)>,
) -> Result<Loaded, Diagnostics> {
    let files = path.map(layers).unwrap_or_default();
    let mut loader = Loader::new();
    // Commands get these paths from the node, and have another working directory.
    let state = state.and_then(|state| std::path::absolute(state).ok());
    if let Some(state) =
        state.filter(|state| state != Path::new(PACKAGED_STATE) && !path.is_some_and(is_default_location))
    {
        let security = &mut loader.config.security;
        for file in [&mut security.certificate_file, &mut security.key_file, &mut security.ca_file] {
            *file = state.join("certs").join(file.file_name().unwrap_or_default());
        }
    }
    if let Some(environment) = path.and_then(environment_of_name) {
        loader.config.environment = environment;
    }
    for file in &files {
        loader.file = file.display().to_string();
        match read_bounded(file) {
            Ok(text) => loader.text(&text),
            Err(error) => loader.report_error(error.at, "", error.message),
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

/// Like [`load`] without an environment, but skips unknown keys and values and returns them separately.
pub(crate) fn load_lenient(path: &Path) -> Result<(Loaded, Vec<Diagnostic>), Diagnostics> {
    let files = layers(path);
    let mut loader = Loader::new();
    loader.config.environment = environment_of_name(path).unwrap_or(loader.config.environment);
    for file in &files {
        loader.file = file.display().to_string();
        let text = read_bounded(file).map_err(|error| Diagnostics(vec![error]))?;
        loader.text(&text);
    }
    let dropped = loader.take_unknown()?;
    Ok((loader.loaded(files)?, dropped))
}

/// Parses one text as the whole configuration. `name` is the file name in diagnostics.
///
/// # Errors
/// All errors in the configuration.
pub fn parse(text: &str, name: &str) -> Result<Config, Diagnostics> {
    parse_with_warnings(text, name).map(|loaded| loaded.config)
}

/// Like [`parse`], but also returns warnings and origins.
///
/// # Errors
/// All errors in the configuration.
pub fn parse_with_warnings(text: &str, name: &str) -> Result<Loaded, Diagnostics> {
    let mut loader = Loader::new();
    loader.file = name.to_owned();
    loader.text(text);
    loader.loaded(Vec::new())
}

/// Like [`parse`], for a text that a newer version may have written. Unknown keys and values are skipped and returned
/// separately. An export or a schedule with an unknown key or value is dropped entirely, because that setting may have
/// restricted what it does.
///
/// # Errors
/// The text cannot be parsed, or it violates a rule between keys.
pub fn parse_known(text: &str, name: &str) -> Result<(Config, Vec<Diagnostic>), Diagnostics> {
    let mut loader = Loader::new();
    loader.file = name.to_owned();
    loader.text(text);
    let unknown = loader.take_unknown()?;
    retain_understood("exports", &mut loader.config.exports, &unknown);
    retain_understood("schedules", &mut loader.config.schedules, &unknown);
    loader.loaded(Vec::new()).map(|loaded| (loaded.config, unknown))
}

fn retain_understood<T>(list: &str, entries: &mut Vec<T>, unknown: &[Diagnostic]) {
    let mut number = 0;
    entries.retain(|_| {
        let entry = format!("{list}[{number}]");
        number += 1;
        !unknown.iter().any(|finding| finding.key.starts_with(&entry))
    });
}

/// The files to read for `path`, in order: an overlay's base file, `path`, and the siblings of `v3/config.yaml`.
fn layers(path: &Path) -> Vec<PathBuf> {
    possible_layers(path).into_iter().filter(|file| file == path || may_exist(file)).collect()
}

/// Like [`layers`], including those that do not exist.
fn possible_layers(path: &Path) -> Vec<PathBuf> {
    let parent = path.parent().unwrap_or(Path::new(""));
    let mut files = Vec::new();
    if environment_of_name(path).is_some() {
        files.push(parent.join("dwcp.yaml"));
    }
    files.push(path.to_owned());
    if path.ends_with("v3/config.yaml") {
        files.extend(["resources.yaml", "security.yaml"].map(|name| parent.join(name)));
    }
    files
}

fn environment_of_name(path: &Path) -> Option<Environment> {
    let name = path.file_name()?.to_str()?;
    let word = name.strip_prefix("dwcp.")?.strip_suffix(".yaml")?;
    // Only the exact name selects an overlay: `dwcp.prod.yaml` is an ordinary file.
    Environment::parse(word).ok().filter(|environment| environment.as_str() == word)
}

fn read_bounded(path: &Path) -> Result<String, Diagnostic> {
    let error =
        |at, message| Diagnostic { file: path.display().to_string(), at, key: String::new(), message };
    let file = std::fs::File::open(path).map_err(|cause| error(None, open_error(&cause)))?;
    let mut bytes = Vec::new();
    let read = file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes);
    read.map_err(|cause| error(None, format!("cannot be read: {cause}")))?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        return Err(error(None, format!("is larger than {FILE_BYTES_MAX} bytes")));
    }
    crate::encoding::decode(&bytes).map_err(|cause| error(Some(cause.at), cause.message))
}

fn open_error(error: &std::io::Error) -> String {
    let hint = match error.kind() {
        std::io::ErrorKind::PermissionDenied => {
            "; use sudo, join the group that can read it (in a container: `docker run --user 10001:GID`), or select \
             another file with --config"
        }
        _ => "",
    };
    format!("cannot be opened: {error}{hint}")
}

const INSTALLED: &str = "config.yaml";
/// The directory of the default locations, and their names in the order in which they are tried.
const DIRECTORY: &str = "/etc/dwcp";
const DEFAULT_NAMES: [&str; 3] = ["v3/config.yaml", INSTALLED, "dwcp.yaml"];
/// The packaged node has its state in this directory.
const PACKAGED_STATE: &str = "/var/lib/dwcp/state";
/// Maximum size of a configuration file.
pub const FILE_BYTES_MAX: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_packaged_node_has_its_certificates_in_etc() {
        let key = |state: &str| {
            load_for_node(None, Some(Path::new(state)), &[], []).unwrap().config.security.key_file
        };
        assert_eq!(key("/var/lib/dwcp/state/"), Path::new("/etc/dwcp/certs/server.key"));
        assert_eq!(key("/srv/second"), Path::new("/srv/second/certs/server.key"));
        assert!(is_default_location(Path::new("/etc/dwcp/dwcp.production.yaml")));
        assert!(!is_default_location(Path::new("/etc/dwcp/second.yaml")));
    }

    #[test]
    fn files_that_would_take_precedence_are_possible_files() {
        let has = |path: Option<&str>, file: &str| possible_files(path.map(Path::new)).contains(&file.into());
        assert!(
            has(None, "/etc/dwcp/config.yaml")
                && has(Some("/etc/dwcp/config.yaml"), "/etc/dwcp/v3/security.yaml")
        );
        assert!(has(Some("/srv/dwcp.staging.yaml"), "/srv/dwcp.yaml"));
        assert!(!has(Some("/srv/config.yaml"), "/etc/dwcp/config.yaml"));
    }

    #[test]
    fn unsearchable_directory_is_not_treated_as_empty() {
        let directory = tempfile::tempdir().unwrap();
        assert_eq!(default_location(directory.path()), None);
        let installed = directory.path().join("config.yaml");
        std::fs::write(&installed, "").unwrap();
        assert_eq!(default_location(directory.path()), Some(installed.clone()));
        // A regular file cannot be searched as a directory, even by root.
        assert_eq!(default_location(&installed), Some(installed.join("config.yaml")));
        let denied = open_error(&std::io::ErrorKind::PermissionDenied.into());
        assert!(denied.starts_with("cannot be opened: ") && denied.contains("sudo"), "{denied}");
    }
}
