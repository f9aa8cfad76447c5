//! Holds the active configuration, and the configurations that control and the dataplane were started with.
use std::sync::{Arc, Mutex, MutexGuard};

use dwcp_config::{Applies, Config, Diagnostics, Key};

use super::{Persist, Settings, Sources, StartupConfig};
use crate::monitoring::log::{self, LevelHandle};
use crate::util::lock;

/// The configuration that is in effect. `Node` passes each change on to the components that use it.
pub(crate) struct ActiveConfig {
    sources: Sources,
    log_level: LevelHandle,
    /// Serializes configuration changes.
    changing: Mutex<()>,
    settings: Mutex<Arc<Settings>>,
    /// Control's configuration at startup.
    control_startup: Config,
    /// The dataplane's configuration at startup, once one has attached.
    dataplane_startup: Mutex<Option<StartupConfig>>,
}

impl ActiveConfig {
    pub(crate) fn new(settings: Settings, sources: Sources, log_level: LevelHandle) -> Self {
        Self {
            sources,
            log_level,
            changing: Mutex::new(()),
            control_startup: settings.config.clone(),
            settings: Mutex::new(Arc::new(settings)),
            dataplane_startup: Mutex::default(),
        }
    }

    pub(crate) fn settings(&self) -> Arc<Settings> {
        Arc::clone(&lock(&self.settings))
    }

    pub(crate) fn sources(&self) -> &Sources {
        &self.sources
    }

    /// Excludes other configuration changes until the guard is dropped.
    pub(crate) fn begin_change(&self) -> MutexGuard<'_, ()> {
        lock(&self.changing)
    }

    pub(crate) fn set_log_level(&self, level: dwcp_config::LogLevel) {
        log::set_level(&self.log_level, level);
    }

    /// Makes `settings` active and saves them as the last good configuration.
    pub(crate) fn replace(&self, settings: Settings) {
        *lock(&self.settings) = Arc::new(settings);
        self.save_last_good();
    }

    /// Records the startup configuration of the attached dataplane.
    pub(crate) fn set_dataplane_startup(&self, startup: StartupConfig) {
        *lock(&self.dataplane_startup) = Some(startup);
    }

    /// Saves the active configuration as the last good one, so that the node can restart even if the files become
    /// invalid.
    pub(crate) fn save_last_good(&self) {
        let settings = self.settings();
        // Do not save a fallback configuration again. It came from that file, and may lack keys that a newer version
        // wrote there.
        if settings.load_error.is_none() {
            super::save_last_good(
                &self.sources,
                &settings.without_rollout.as_deref().unwrap_or(&settings).config,
            );
        }
    }

    /// Reports what a reload would change.
    ///
    /// # Errors
    /// All validation errors.
    pub(crate) fn reload_dry_run(&self) -> Result<dwcp_api::ConfigChange, Diagnostics> {
        let settings = super::load(&self.sources)?;
        let restart_required = self.restart_required(&settings.config);
        Ok(settings.change_from(&self.settings(), Persist::No, restart_required))
    }

    /// Keys whose values in `config` take effect only after control or the dataplane restarts.
    pub(crate) fn restart_required(&self, config: &Config) -> Vec<String> {
        let startup = lock(&self.dataplane_startup);
        let needs_restart = |key: &&Key<Config>| match key.applies {
            Applies::Reload => false,
            Applies::Restart => key.differs(&self.control_startup, config),
            Applies::DataplaneRestart => startup.as_ref().is_some_and(|startup| startup.differs(key, config)),
        };
        dwcp_config::KEYS.iter().filter(needs_restart).map(|key| key.name.to_owned()).collect()
    }

    /// Validates a cluster-wide setting.
    ///
    /// # Errors
    /// All validation errors.
    pub(crate) fn validate_cluster_settings(
        &self,
        key: &str,
        value: Option<&str>,
    ) -> Result<(), Diagnostics> {
        super::validate_cluster_settings(&self.sources, &self.settings(), key, value)
    }
}
