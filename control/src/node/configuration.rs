//! Reloads and changes the active configuration, and passes it to the components that use it.
use std::sync::{Arc, MutexGuard};

use dwcp_config::{Changes, Diagnostics, Overrides};

use crate::mesh::{Membership, Mesh};
use crate::node::Node;
use crate::settings::{self, Persist, SetError, Settings};

impl Node {
    /// The active configuration.
    pub(crate) fn settings(&self) -> Arc<Settings> {
        self.config.settings()
    }

    /// The active configuration together with the cluster's members. It is replaced whenever either changes.
    pub(crate) fn mesh(&self) -> Arc<Mesh> {
        self.mesh.current()
    }

    /// Makes these members the data peers and stores them. It blocks on disk.
    pub(crate) fn apply_membership(self: &Arc<Self>, membership: Membership) {
        let _one_at_a_time = self.config.begin_change();
        if let Err(error) = self.mesh.save(&membership) {
            tracing::error!(component = "cluster", %error, "cannot store the list of members");
        }
        self.apply_mesh(Mesh::new(&self.settings().config, membership));
        self.ipc.resend_config();
    }

    fn apply_mesh(self: &Arc<Self>, mesh: Mesh) {
        self.change(|state, now| state.handle_config(&mesh.config, now));
        self.mesh.replace(mesh);
        self.publish_peer_names();
    }

    /// Stores the names of the peers for the commands that cannot ask this node. It blocks on disk.
    pub(crate) fn publish_peer_names(&self) {
        let Some(roots) = &self.files.roots else { return };
        let mesh = self.mesh();
        let names = Vec::from_iter(mesh.config.peers.iter().map(|peer| peer.name.as_str()));
        // A command may know only the socket, a reboot empties the runtime directory, and both are closed to most users.
        let public = std::env::var_os("CACHE_DIRECTORY").map(std::path::PathBuf::from);
        for directory in [&roots.runtime, &roots.state].into_iter().chain(&public) {
            if let Err(error) = dwcp_sys::peer_names::publish(directory, &names) {
                tracing::warn!(component = "control", ?directory, %error, "cannot publish the names of the peers");
            }
        }
    }

    /// Reloads and applies the configuration.
    ///
    /// # Errors
    /// All validation errors. The active configuration is then unchanged.
    pub(crate) fn reload(self: &Arc<Self>) -> Result<dwcp_api::ConfigChange, Diagnostics> {
        let _one_at_a_time = self.config.begin_change();
        match settings::load(self.config.sources()) {
            Ok(settings) => {
                settings.log_warnings();
                let change = self.apply_settings(settings);
                let restart_required = change.restart_required.join(", ");
                tracing::info!(component = "control", restart_required, "configuration reloaded");
                Ok(change)
            }
            Err(diagnostics) => {
                self.lock().faults.set_config_error(Some(settings::explain(&diagnostics)));
                self.note_error("control", "configuration", &diagnostics.to_string());
                tracing::error!(component = "control", findings = %diagnostics, "configuration is invalid; keeping the previous one");
                self.condition.note_change();
                Err(diagnostics)
            }
        }
    }

    /// Waits for other changes of the configuration, and excludes them until the result is dropped.
    pub(crate) fn edit_config(self: &Arc<Self>) -> ConfigEdit<'_> {
        ConfigEdit { node: self, _one_at_a_time: self.config.begin_change() }
    }

    /// Stores and applies new cluster-wide settings.
    pub(crate) fn apply_cluster_settings(self: &Arc<Self>, common: Overrides) {
        if self.settings().common == common {
            return;
        }
        if let Err(error) = settings::save_cluster_settings(self.config.sources(), &common) {
            tracing::error!(component = "control", %error, "cannot store the cluster settings");
            return self.note_error("control", "configuration", &error.to_string());
        }
        // `reload` logs its own errors.
        drop(self.reload());
    }

    /// Takes the rollout's settings back without reading the files, which are invalid.
    pub(crate) fn drop_rollout_layer(self: &Arc<Self>) {
        let _one_at_a_time = self.config.begin_change();
        if let Some(settings) = self.settings().without_rollout.clone() {
            let error = self.lock().faults.config_error().map(str::to_owned);
            self.apply_settings(*settings);
            self.lock().faults.set_config_error(error);
        }
    }

    /// Makes `settings` the active configuration.
    fn apply_settings(self: &Arc<Self>, settings: Settings) -> dwcp_api::ConfigChange {
        let restart_required = self.config.restart_required(&settings.config);
        let change = settings.change_from(&self.settings(), Persist::Yes, restart_required);
        self.config.set_log_level(settings.config.monitoring.log_level);
        self.apply_mesh(Mesh::new(&settings.config, self.mesh().membership().clone()));
        self.lock().faults.set_config_error(None);
        (self.subscribers.reconfigured)(&settings.config);
        self.config.replace(settings);
        self.ipc.resend_config();
        self.condition.note_change();
        change
    }
}

/// The exclusive right to change the configuration and the invitations. A change that is derived from either is derived
/// and applied under one of these, so that concurrent changes all succeed. Its methods block on disk.
pub(crate) struct ConfigEdit<'a> {
    node: &'a Arc<Node>,
    _one_at_a_time: MutexGuard<'a, ()>,
}

impl ConfigEdit<'_> {
    pub(crate) fn node(&self) -> &Node {
        self.node
    }

    /// The settings to which [`Self::set`] applies its changes.
    pub(crate) fn stored(&self) -> Settings {
        settings::stored(self.node.config.sources(), &self.node.settings())
    }

    /// The settings that these changes would lead to.
    ///
    /// # Errors
    /// The changes are invalid.
    pub(crate) fn preview(&self, changes: &Changes) -> Result<Settings, SetError> {
        settings::set(self.node.config.sources(), changes, Persist::No)
    }

    /// Sets and unsets keys permanently.
    ///
    /// # Errors
    /// The changes are invalid or cannot be stored. Nothing has changed then.
    pub(crate) fn set(
        &self,
        changes: &Changes,
        persist: Persist,
    ) -> Result<dwcp_api::ConfigChange, SetError> {
        let (node, current) = (self.node, self.node.settings());
        let settings = settings::set(node.config.sources(), changes, persist)?;
        let warnings = settings.warnings_about(changes, &current);
        let change = match persist {
            Persist::Yes => node.apply_settings(settings),
            Persist::No => {
                settings.change_from(&current, persist, node.config.restart_required(&settings.config))
            }
        };
        Ok(dwcp_api::ConfigChange { warnings, ..change })
    }
}
