//! Reloads and changes the active configuration, and passes it to the components that use it.
use std::sync::{Arc, PoisonError};

use dwcp_config::{Applies, Changes, Config, Diagnostics, Key, Overrides};

use super::App;
use crate::settings::{self, Persist, SetError, Settings};

impl App {
    /// The active configuration.
    pub(crate) fn settings(&self) -> Arc<Settings> {
        self.settings.read().unwrap_or_else(PoisonError::into_inner).clone()
    }

    /// Saves the active configuration as the last good one, so that the node can restart even if the files become
    /// invalid.
    pub(crate) fn save_last_good(&self) {
        let settings = self.settings();
        // A fallback configuration is already saved, and may lack keys that a newer version wrote to that file.
        if settings.trouble.is_none() {
            settings::save_last_good(&self.sources, &settings.config);
        }
    }

    /// Reloads and applies the configuration.
    ///
    /// # Errors
    /// All validation errors. The active configuration is then unchanged.
    pub(crate) fn reload(self: &Arc<Self>) -> Result<dwcp_api::ConfigChange, Diagnostics> {
        let _one_at_a_time = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        match settings::load(&self.sources) {
            Ok(settings) => {
                settings.log_warnings();
                let change = self.use_settings(settings);
                let restart_required = change.restart_required.join(", ");
                tracing::info!(component = "control", restart_required, "configuration reloaded");
                Ok(change)
            }
            Err(findings) => {
                self.lock().config_error = Some(settings::explain(&findings));
                self.note_error("control", "configuration", &findings.to_string());
                tracing::error!(component = "control", %findings, "configuration is invalid; keeping the previous one");
                crate::health::check(self, crate::health::Round::Changed);
                Err(findings)
            }
        }
    }

    /// Reports what a reload would change.
    ///
    /// # Errors
    /// All validation errors.
    pub(crate) fn reload_dry(&self) -> Result<dwcp_api::ConfigChange, Diagnostics> {
        let settings = settings::load(&self.sources)?;
        let restart_required = self.restart_required(&settings.config);
        Ok(settings.change_from(&self.settings(), Persist::No, restart_required))
    }

    /// Sets and unsets keys permanently.
    ///
    /// # Errors
    /// The changes are invalid, conflict with a concurrent change, or cannot be stored. Nothing has changed then.
    pub(crate) fn set(
        self: &Arc<Self>,
        changes: &Changes,
        expected_hash: Option<&str>,
        keep: Persist,
    ) -> Result<dwcp_api::ConfigChange, SetError> {
        let _one_at_a_time = self.changing.lock().unwrap_or_else(PoisonError::into_inner);
        let current = self.settings();
        if expected_hash.is_some_and(|hash| hash != current.hash) {
            return Err(SetError::Stale);
        }
        let settings = settings::set(&self.sources, changes, keep)?;
        let warnings = settings.warnings_about(changes, &current);
        let change = match keep {
            Persist::Yes => self.use_settings(settings),
            Persist::No => settings.change_from(&current, keep, self.restart_required(&settings.config)),
        };
        Ok(dwcp_api::ConfigChange { warnings, ..change })
    }

    /// Keys whose values in `config` take effect only after control or the dataplane restarts.
    pub(crate) fn restart_required(&self, config: &Config) -> Vec<String> {
        let made = self.dataplane_startup.lock().unwrap_or_else(PoisonError::into_inner);
        let waits = |key: &&Key<Config>| match key.applies {
            Applies::Reload => false,
            Applies::Restart => key.text(&self.start_config) != key.text(config),
            Applies::DataplaneRestart => made.as_ref().is_some_and(|made| made.differs(key, config)),
        };
        dwcp_config::KEYS.iter().filter(waits).map(|key| key.name.to_owned()).collect()
    }

    /// Stores and applies new cluster-wide settings.
    pub(crate) fn use_common(self: &Arc<Self>, common: Overrides) {
        if self.settings().common == common {
            return;
        }
        if let Err(error) = settings::save_common(&self.sources, &common) {
            tracing::error!(component = "control", %error, "cannot store the cluster settings");
            return self.note_error("control", "configuration", &error.to_string());
        }
        // `reload` logs its own errors.
        drop(self.reload());
    }

    /// Validates a cluster-wide setting.
    ///
    /// # Errors
    /// All validation errors.
    pub(crate) fn judge_common(&self, key: &str, value: Option<&str>) -> Result<(), Diagnostics> {
        settings::validate_common(&self.sources, &self.settings(), key, value)
    }

    /// Makes `settings` the active configuration.
    fn use_settings(self: &Arc<Self>, settings: Settings) -> dwcp_api::ConfigChange {
        let restart_required = self.restart_required(&settings.config);
        let change = settings.change_from(&self.settings(), Persist::Yes, restart_required);
        crate::log::set_level(&self.level, settings.config.monitoring.log_level);
        self.change(|shared, now| {
            shared.peers.handle_config(&settings.config);
            shared.tunnels.handle_config(&settings.config);
            shared.jobs.handle_config(&settings.config, now);
            shared.recoveries.handle_config(&settings.config);
            shared.limiter.set_rate(settings.config.security.rate_limit);
            shared.anonymous_limiter.set_rate(settings.config.security.rate_limit);
            shared.config_error = None;
        });
        *self.settings.write().unwrap_or_else(PoisonError::into_inner) = Arc::new(settings);
        self.save_last_good();
        self.renew_plan();
        crate::health::check(self, crate::health::Round::Changed);
        change
    }
}
