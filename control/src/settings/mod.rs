//! Loads the configuration from files, operator overrides, cluster settings and the environment. It is loaded at
//! startup and reloaded on SIGHUP or over HTTP; an invalid reload changes nothing. Overrides are written atomically.
mod active;
mod diff;
mod rollout;
mod startup_config;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use dwcp_api::{ConfigChange, ConfigDocument, ConfigurationStatus, KeyChange, PathText, Timestamp};
use dwcp_config::{
    Applies, Changes, Config, Diagnostic, Diagnostics, Layer, OVERRIDES_NAME, Overrides, PostgresUrl,
};
use dwcp_sys::fs::{Durability, PRIVATE, replace};

pub(crate) use active::ActiveConfig;
use rollout::ROLLOUT;
pub(crate) use rollout::{save_rollout, validate_rollout};
pub(crate) use startup_config::StartupConfig;

/// The configuration sources other than the environment.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sources {
    /// The configuration file; `None` selects the defaults.
    pub(crate) file: Option<PathBuf>,
    /// The operator's overrides; may not exist.
    pub(crate) overrides: Option<PathBuf>,
    /// The cluster-wide settings; may not exist.
    pub(crate) common: Option<PathBuf>,
    /// The settings of the running rollout; may not exist.
    pub(crate) rollout: Option<PathBuf>,
    /// A complete copy of the last valid configuration; may not exist.
    pub(crate) last_good: Option<PathBuf>,
}

impl Sources {
    /// Combines a configuration file with the files in the state directory.
    pub(crate) fn new(file: Option<PathBuf>, state: &Path) -> Self {
        let [overrides, common, last_good] =
            [OVERRIDES_NAME, COMMON_NAME, dwcp_config::LAST_GOOD_NAME].map(|name| Some(state.join(name)));
        Self { file, overrides, common, rollout: Some(state.join("rollout.yaml")), last_good }
    }
}

/// One loaded configuration.
#[derive(Debug, Clone)]
pub(crate) struct Settings {
    pub(crate) config: Config,
    /// The configuration file, even if the last good configuration is used instead.
    pub(crate) source: Option<PathBuf>,
    /// All configuration files that were read; empty for the last good configuration.
    pub(crate) files: Vec<PathBuf>,
    pub(crate) loaded_at: Timestamp,
    /// BLAKE3 of the files' contents in order, followed by the overrides.
    pub(crate) hash: String,
    pub(crate) warnings: Vec<String>,
    /// Those of `warnings` that come from the loader, with their keys.
    key_warnings: Vec<Diagnostic>,
    pub(crate) origins: BTreeMap<String, String>,
    pub(crate) overrides: Overrides,
    /// The cluster-wide settings.
    pub(crate) common: Overrides,
    /// The settings of the running rollout, if they are valid on this node.
    pub(crate) rollout: Overrides,
    /// The same configuration without those settings, if there are any.
    pub(crate) without_rollout: Option<Box<Self>>,
    /// Whether all keys use their canonical names.
    pub(crate) is_canonical: bool,
    /// The errors in the files, if this is the last good configuration used as a fallback.
    pub(crate) load_error: Option<Diagnostics>,
}

/// Why a change was rejected.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SetError {
    /// The resulting configuration would be invalid.
    #[error("{0}")]
    Invalid(Diagnostics),
    /// The overrides file cannot be written.
    #[error("{file} cannot be written: {error}")]
    Unwritable {
        /// The file's path.
        file: String,
        /// The I/O error.
        error: std::io::Error,
    },
    /// Control has no state directory for overrides.
    #[error("cannot store the change: dwcp-control was started without a state directory")]
    NoStateDirectory,
}

/// Reads files, overrides and environment.
///
/// # Errors
/// All validation errors.
pub(crate) fn load(sources: &Sources) -> Result<Settings, Diagnostics> {
    // Cluster settings must not prevent startup. A corrupt file is ignored and fetched from the cluster again.
    let common = read_overrides(sources.common.as_deref()).unwrap_or_default();
    let overrides = read_overrides(sources.overrides.as_deref())?;
    let loaded = candidate(sources, overrides.clone(), common);
    loaded.map_err(|diagnostics| with_hint(diagnostics, sources.overrides.as_deref(), &overrides))
}

/// The settings as they are stored now. If those are invalid, a change may be about to repair them, and it is derived from
/// the `active` configuration with the stored overrides.
pub(crate) fn stored(sources: &Sources, active: &Settings) -> Settings {
    load(sources).unwrap_or_else(|diagnostics| Settings {
        overrides: read_overrides(sources.overrides.as_deref()).unwrap_or_default(),
        load_error: Some(diagnostics),
        ..active.clone()
    })
}

/// Adds a hint to errors in the overrides file, which operators do not normally edit and a newer version may have
/// written.
fn with_hint(mut diagnostics: Diagnostics, file: Option<&Path>, overrides: &Overrides) -> Diagnostics {
    let file = file.map(|path| path.display().to_string());
    let set = diagnostics.0.iter_mut().filter(|finding| Some(&finding.file) == file.as_ref());
    for Diagnostic { key, message, .. } in set.filter(|finding| !finding.key.is_empty()) {
        // A list entry is set as a whole, but the error names one of its keys.
        let line = overrides.iter().map(|(line, _)| line).filter(|line| key.starts_with(*line)).last();
        let line = line.unwrap_or(key);
        message.push_str(&format!("; delete its line there, or `dwcp config unset {line}`"));
    }
    diagnostics
}

/// Loads the configuration with these overrides. If the cluster's settings make it invalid, they are ignored; this can
/// happen if the node that set them has another version or other files.
///
/// # Errors
/// All validation errors.
fn candidate(sources: &Sources, overrides: Overrides, common: Overrides) -> Result<Settings, Diagnostics> {
    let diagnostics = match load_layers(sources, &overrides, &common) {
        Err(diagnostics) if !common.is_empty() => diagnostics,
        result => return result,
    };
    let mut settings = load_layers(sources, &overrides, &Overrides::default())?;
    settings
        .warnings
        .push(format!("the cluster's settings are invalid on this node and are ignored: {diagnostics}"));
    Ok(Settings { common, ..settings })
}

/// Loads the layers with that of the running rollout, or without it if it is invalid here.
fn load_layers(
    sources: &Sources,
    overrides: &Overrides,
    common: &Overrides,
) -> Result<Settings, Diagnostics> {
    let rollout = read_overrides(sources.rollout.as_deref()).unwrap_or_default();
    let mut settings = load_all(sources, overrides, common, &Overrides::default())?;
    if rollout.is_empty() {
        return Ok(settings);
    }
    match load_all(sources, overrides, common, &rollout) {
        Ok(layered) => return Ok(Settings { without_rollout: Some(Box::new(settings)), ..layered }),
        Err(diagnostics) => {
            let warning =
                format!("the rollout's settings are invalid on this node and are ignored: {diagnostics}");
            settings.warnings.push(warning);
        }
    }
    Ok(settings)
}

fn load_all(
    sources: &Sources,
    overrides: &Overrides,
    common: &Overrides,
    rollout: &Overrides,
) -> Result<Settings, Diagnostics> {
    let path = sources.file.as_deref();
    let environment = std::env::vars_os().filter_map(|(name, value)| utf8(name, &value));
    let name = sources.overrides.as_deref().map_or_else(String::new, |path| path.display().to_string());
    // Other members wrote these two layers. They may run another version, or be Byzantine.
    let shared = common.filtered(dwcp_config::is_shareable_key);
    let rollout = rollout.filtered(dwcp_config::is_shareable_key);
    let layers = [
        Layer { values: overrides, name: &name },
        Layer { values: &shared, name: COMMON },
        Layer { values: &rollout, name: ROLLOUT },
    ];
    let loaded = dwcp_config::load_for_node(
        path,
        sources.overrides.as_deref().and_then(Path::parent),
        &layers,
        environment,
    )?;
    let mut hasher = blake3::Hasher::new();
    for file in &loaded.files {
        // The loader has just read it; a file that vanished since then counts as empty.
        hasher.update(&std::fs::read(file).unwrap_or_default());
    }
    for layer in layers.iter().filter(|layer| !layer.values.is_empty()) {
        hasher.update(layer.values.text().as_bytes());
    }
    let mut warnings: Vec<String> = loaded.warnings.iter().map(ToString::to_string).collect();
    let ignored = common.filtered(|key| !dwcp_config::is_shareable_key(key));
    warnings.extend(ignored.iter().take(IGNORED_KEYS_SHOWN_MAX).map(|(key, _)| {
        format!(
            "{key}: the cluster's value is ignored, because this is a per-node setting; set it on each node, and run \
             `dwcp config unset --cluster {key}`"
        )
    }));
    Ok(Settings {
        config: loaded.config,
        source: path.map(Path::to_owned),
        files: loaded.files,
        loaded_at: Timestamp::from(SystemTime::now()),
        hash: hasher.finalize().to_hex().to_string(),
        warnings,
        key_warnings: loaded.warnings,
        origins: loaded.origins.into_iter().map(|(key, origin)| (key, origin.to_string())).collect(),
        overrides: overrides.clone(),
        common: common.clone(),
        rollout,
        without_rollout: None,
        is_canonical: loaded.is_canonical,
        load_error: None,
    })
}

/// Loads the last good configuration as a fallback for invalid files; `None` if none was saved. Unknown keys written by
/// a newer version are ignored.
pub(crate) fn load_last_good(sources: &Sources, load_error: Diagnostics) -> Option<Settings> {
    let path = sources.last_good.as_deref()?;
    let text = std::fs::read_to_string(path).ok()?;
    let (config, unknown) = dwcp_config::parse_known(&text, &path.display().to_string()).ok()?;
    // The saved file lists every key, including those that had default values.
    let keys = dwcp_config::KEYS.iter().map(|key| key.name).chain(["peers", "exports", "schedules"]);
    Some(Settings {
        config,
        source: sources.file.clone(),
        files: Vec::new(),
        loaded_at: Timestamp::from(SystemTime::now()),
        hash: blake3::hash(text.as_bytes()).to_hex().to_string(),
        warnings: unknown.iter().map(|finding| format!("ignored: {finding}")).collect(),
        key_warnings: Vec::new(),
        origins: keys.map(|key| (key.to_owned(), LAST_GOOD.to_owned())).collect(),
        overrides: Overrides::default(),
        common: Overrides::default(),
        rollout: Overrides::default(),
        without_rollout: None,
        is_canonical: true,
        load_error: Some(load_error),
    })
}

/// Describes the errors for an operator. The fix comes first, because the health response truncates the text.
pub(crate) fn explain(diagnostics: &Diagnostics) -> String {
    let first = diagnostics.0.first().map(ToString::to_string).unwrap_or_default();
    let count = match diagnostics.0.len() {
        0 | 1 => String::new(),
        count => format!(" ({count} errors)"),
    };
    format!("fix the file{count}, then `dwcp config reload`; the last good one is in use: {first}")
}

/// Saves the active configuration, so that a later error in the files cannot prevent the next start.
pub(crate) fn save_last_good(sources: &Sources, config: &Config) {
    let Some(path) = &sources.last_good else { return };
    let text = dwcp_config::text(config);
    if std::fs::read_to_string(path).is_ok_and(|stored| stored == text) {
        return;
    }
    if let Err(error) = replace(path, text.as_bytes(), PRIVATE, Durability::Synced) {
        let file = path.display().to_string();
        tracing::warn!(component = "control", file, %error, "cannot save the last good configuration");
    }
}

/// Validates changes and, unless this is a dry run, stores them.
///
/// # Errors
/// They are invalid, or cannot be stored.
pub(crate) fn set(sources: &Sources, changes: &Changes, persist: Persist) -> Result<Settings, SetError> {
    let before = read_overrides(sources.overrides.as_deref()).map_err(SetError::Invalid)?;
    let common = read_overrides(sources.common.as_deref()).unwrap_or_default();
    before.expect_known(changes).map_err(SetError::Invalid)?;
    check_postgres_url(changes).map_err(SetError::Invalid)?;
    let overrides = before.with(changes);
    let shared = common.filtered(dwcp_config::is_shareable_key);
    let shadowed = changes.keys().filter(|key| shared.iter().any(|(name, _)| name == key.as_str()));
    let warnings: Vec<String> = shadowed
        .map(|key| {
            format!("{key}: the cluster's value takes precedence until it is unset (`dwcp config unset --cluster {key}`)")
        })
        .collect();
    // Reject a change that conflicts with cluster settings that were valid until now.
    let settings = match load_layers(sources, &before, &common) {
        Ok(_) => load_layers(sources, &overrides, &common),
        Err(_) => candidate(sources, overrides, common),
    };
    let mut settings = settings.map_err(SetError::Invalid)?;
    settings.warnings.extend(warnings);
    for key in changes.keys().map(|key| canonical(key)) {
        if settings.origins.get(&key).is_some_and(|origin| origin == "environment") {
            settings
                .warnings
                .push(format!("{key}: has no effect because a variable in control's environment sets it"));
        } else if settings.overriding_origin(&key) == Some(ROLLOUT) {
            settings
                .warnings
                .push(format!("{key}: has no effect while {ROLLOUT} sets it (`dwcp rollout rollback`)"));
        }
    }
    if persist == Persist::Yes {
        let path = sources.overrides.as_deref().ok_or(SetError::NoStateDirectory)?;
        let text = settings.overrides.text();
        // The loader would reject a larger file.
        let fits = text.len() as u64 <= dwcp_config::FILE_BYTES_MAX;
        let stored = if fits {
            replace(path, text.as_bytes(), PRIVATE, Durability::Synced)
        } else {
            Err(std::io::ErrorKind::FileTooLarge.into())
        };
        stored.map_err(|error| SetError::Unwritable { file: path.display().to_string(), error })?;
    }
    Ok(settings)
}

/// The loader tolerates an invalid URL while the backend is not `postgres`, but it must not be stored: it may contain
/// a password.
fn check_postgres_url(changes: &Changes) -> Result<(), Diagnostics> {
    let url = changes.get(PostgresUrl::KEY).and_then(Option::as_deref).filter(|url| !url.is_empty());
    let Some(Err(message)) = url.map(PostgresUrl::parse) else { return Ok(()) };
    Err(Diagnostics(vec![Diagnostic { file: "set".into(), at: None, key: PostgresUrl::KEY.into(), message }]))
}

fn canonical(key: &str) -> String {
    dwcp_config::canonical(key).unwrap_or_else(|| key.to_owned())
}

/// Stores the cluster-wide settings.
///
/// # Errors
/// The file cannot be written.
pub(crate) fn save_cluster_settings(sources: &Sources, common: &Overrides) -> std::io::Result<()> {
    sources
        .common
        .as_deref()
        .map_or(Ok(()), |path| replace(path, common.text().as_bytes(), PRIVATE, Durability::Synced))
}

/// Validates a cluster-wide setting. This is advice for the operator; each node filters the keys when it loads them.
///
/// # Errors
/// All validation errors.
pub(crate) fn validate_cluster_settings(
    sources: &Sources,
    current: &Settings,
    name: &str,
    value: Option<&str>,
) -> Result<(), Diagnostics> {
    if !dwcp_config::is_shareable_key(name) {
        // A misspelt key gets the message that suggests the right one.
        Overrides::default().expect_known(&Changes::from([(name.to_owned(), None)])).map_err(
            |mut unknown| {
                unknown.0.iter_mut().for_each(|finding| finding.file = COMMON.into());
                unknown
            },
        )?;
        let message = "is a per-node setting: set it on each node".into();
        let finding = Diagnostic { file: COMMON.into(), at: None, key: name.into(), message };
        return Err(Diagnostics(vec![finding]));
    }
    let changes = Changes::from([(name.to_owned(), value.map(str::to_owned))]);
    load_layers(sources, &current.overrides, &current.common.with(&changes)).map(drop)
}

/// Whether to store changes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Persist {
    /// Dry run.
    No,
    /// Store them.
    Yes,
}

fn read_overrides(path: Option<&Path>) -> Result<Overrides, Diagnostics> {
    path.map_or_else(|| Ok(Overrides::default()), dwcp_config::read_overrides)
}

fn utf8(name: std::ffi::OsString, value: &std::ffi::OsStr) -> Option<(String, String)> {
    Some((name.into_string().ok()?, value.to_string_lossy().into_owned()))
}

impl Settings {
    /// Writes every warning to the log.
    pub(crate) fn log_warnings(&self) {
        for warning in &self.warnings {
            tracing::warn!(component = "control", "{warning}");
        }
    }

    /// The warnings to include in the response to `changes`: those about the changed keys, and those that the changes
    /// caused.
    pub(crate) fn warnings_about(&self, changes: &Changes, before: &Self) -> Vec<String> {
        let keys: Vec<String> = changes.keys().map(|key| canonical(key)).collect();
        let is_changed = |name: &str| {
            keys.iter().any(|key| {
                name.strip_prefix(key).is_some_and(|rest| rest.is_empty() || rest.starts_with('.'))
            })
        };
        let unrelated = before.key_warnings.iter().filter(|warning| !is_changed(&warning.key));
        let unrelated: Vec<String> = unrelated.map(ToString::to_string).collect();
        self.warnings.iter().filter(|warning| !unrelated.contains(warning)).cloned().collect()
    }

    /// Describes the changes relative to `before`, for the API.
    pub(crate) fn change_from(
        &self,
        before: &Self,
        persist: Persist,
        restart_required: Vec<String>,
    ) -> ConfigChange {
        let changed: Vec<_> = dwcp_config::changed(&before.config, &self.config).collect();
        let one = |key: &&'static dwcp_config::Key<Config>| KeyChange {
            key: key.name.to_owned(),
            from: key.text(&before.config),
            to: key.text(&self.config),
        };
        let immediate = changed.iter().filter(|key| key.applies == Applies::Reload);
        let mut changes: Vec<KeyChange> = changed.iter().map(one).collect();
        changes.extend(diff::changes(&before.config, &self.config));
        let entries = changes[changed.len()..].iter().map(|change| change.key.clone());
        ConfigChange {
            schema: ConfigChange::SCHEMA,
            dry_run: persist == Persist::No,
            hash: self.hash.clone(),
            applied: immediate.map(|key| key.name.to_owned()).chain(entries).collect(),
            restart_required,
            warnings: self.warnings.clone(),
            changes,
        }
    }

    /// Whether the configuration uses canonical or legacy key names.
    pub(crate) fn dialect(&self) -> &'static str {
        if self.is_canonical { "canonical" } else { "former" }
    }

    fn source_text(&self) -> Option<PathText> {
        use std::os::unix::ffi::OsStrExt;
        PathText::new(self.source.as_ref()?.as_os_str().as_bytes()).ok()
    }

    /// For `GET /api/v1/dwcp/config`.
    pub(crate) fn document(&self, restart_required: Vec<String>) -> ConfigDocument {
        ConfigDocument {
            schema: ConfigDocument::SCHEMA,
            source: self.source_text(),
            loaded_at: self.loaded_at,
            hash: self.hash.clone(),
            warnings: self.warnings.clone(),
            restart_required,
            config: dwcp_config::effective(&self.config),
            origins: None,
        }
    }

    /// For `/health?verbose=true`.
    pub(crate) fn status(&self, restart_required: Vec<String>) -> ConfigurationStatus {
        ConfigurationStatus {
            source: self.source_text(),
            dialect: self.dialect().into(),
            loaded_at: self.loaded_at,
            hash: self.hash.clone(),
            warnings: self.warnings.clone(),
            restart_required,
        }
    }
}

/// A member can store thousands of keys, so only this many cause a warning.
const IGNORED_KEYS_SHOWN_MAX: usize = 16;
/// The file of cluster-wide settings in the state directory.
const COMMON_NAME: &str = "cluster.yaml";
/// The origin shown for cluster-wide settings.
const COMMON: &str = "cluster";
/// The origin shown while the last good configuration is in use.
const LAST_GOOD: &str = "last good configuration";

#[cfg(test)]
mod tests;
