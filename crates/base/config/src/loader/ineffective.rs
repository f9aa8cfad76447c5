//! Warnings about valid settings that do not have their intended effect, usually because another key disables them. The
//! loader adds them after the last layer. They are not errors, because the node runs with them.
use super::Loader;
use super::implied::{CERT_REQUIRED, ENABLE_MTLS, ENABLE_RDMA, MECHANISM, RDMA_DEVICE};
use crate::access::Mechanism;
use crate::keys::KEYS;
use crate::model::{Config, Cores, StateBackend, Workers};
use crate::postgres::{PostgresUrl, SslMode};
use crate::schedule::Schedule;
use crate::validate::overlap;
use crate::value::WORKERS_RUNNING_MAX;

impl Loader {
    pub(super) fn warn_of_ineffective(&mut self) {
        let config = self.config.clone();
        let defaults = Config::default();
        let changed: Vec<&str> = crate::reference::changed(&config, &defaults).map(|key| key.name).collect();
        for key in changed {
            // The default paths of the certificates follow the state directory, so they can differ without being set.
            if key.starts_with("security.tls.") && !self.is_given(key) {
                continue;
            }
            if let Some(reason) = disabled_by(key, &config) {
                self.warn_about(key, format!("has no effect because {reason}"));
            }
        }
        for key in KEYS.iter().filter(|key| (key.stored)(&config).contains("${")) {
            self.warn_about(key.name, "is used literally: environment variables are not expanded");
        }
        for (number, peer) in config.peers.iter().enumerate() {
            if !config.transport.enable_pacing && peer.bandwidth_limit != Schedule::default() {
                let key = format!("peers[{number}].bandwidth_limit");
                self.warn_about(&key, format!("has no effect because {PACING_OFF}"));
            }
        }
        let has_limit =
            config.transport.uplinks.iter().any(|uplink| uplink.bandwidth_limit != Schedule::default());
        if has_limit && !config.transport.enable_pacing {
            self.warn_about(
                "transport.uplinks",
                format!("`bandwidth_limit` has no effect because {PACING_OFF}"),
            );
        }
        if !config.transport.enable_rdma && !config.transport.rdma_device.is_empty() {
            self.warn_unless_switched_off_beside(RDMA_DEVICE, ENABLE_RDMA);
        }
        self.warn_of_authentication(&config);
        self.warn_of_postgres(&config);
        self.warn_of_dataplane(&config);
    }

    /// Warns that `key` has no effect because `switch` is false, unless the same file sets both. The sample
    /// configuration does that, and it is not a mistake.
    fn warn_unless_switched_off_beside(&mut self, key: &str, switch: &str) {
        let file = |key: &str| self.locations.get(key).map(|(file, _)| file);
        if self.is_given(key) && (file(key) != file(switch) || self.in_other_dialect.contains(key)) {
            self.warn_about(key, format!("has no effect because `{switch}` is false"));
        }
    }

    fn warn_of_authentication(&mut self, config: &Config) {
        let security = &config.security;
        if !security.enable_mtls && security.client_cert_required {
            self.warn_unless_switched_off_beside(CERT_REQUIRED, ENABLE_MTLS);
        }
        if security.mechanisms.0.iter().any(|mechanism| *mechanism != Mechanism::MutualTls) {
            return;
        }
        let reason = if !security.enable_mtls {
            "`security.enable_mtls` is false"
        } else if security.allowed_subjects.0.is_empty() {
            "`security.authentication.allowed_subjects` is empty"
        } else {
            return;
        };
        let message =
            format!("no client can authenticate over HTTPS: only mutual_tls is allowed, but {reason}");
        self.warn_about(MECHANISM, message);
    }

    fn warn_of_postgres(&mut self, config: &Config) {
        let state = &config.state;
        if state.backend != StateBackend::Postgres {
            return;
        }
        let Ok(url) = PostgresUrl::parse(&state.postgres_url) else { return };
        let Ok(tls) = url.tls(state) else { return };
        for name in &url.ignored {
            self.warn_about(PostgresUrl::KEY, format!("`{name}` has no effect because dwcp-control sets it"));
        }
        let message = match (url.ssl_mode, tls.mode) {
            (Some(SslMode::Disable | SslMode::Allow | SslMode::Prefer), SslMode::VerifyFull) => {
                "`sslmode` has no effect because `state.postgres_ca_file` requires verified TLS"
            }
            (_, SslMode::Require) if tls.roots.is_none() => {
                "`sslmode=require` encrypts but does not verify the server; use `sslmode=verify-full` with `sslrootcert`"
            }
            (_, SslMode::Allow | SslMode::Prefer) if tls.roots.is_some() => {
                "`sslrootcert` does not prevent an unencrypted connection; add `sslmode=verify-full`"
            }
            _ => return,
        };
        self.warn_about(PostgresUrl::KEY, message);
    }

    fn warn_of_dataplane(&mut self, config: &Config) {
        if let Workers::Count(count) = config.dataplane.workers {
            if count > WORKERS_RUNNING_MAX {
                self.warn_about(
                    "dataplane.workers",
                    format!("only {WORKERS_RUNNING_MAX} workers are started"),
                );
            }
            if matches!(&config.dataplane.cores, Cores::List(cores) if cores.len() != usize::from(count)) {
                let message = format!("does not list one core for each of the {count} `dataplane.workers`");
                self.warn_about("dataplane.cores", message);
            }
        }
        // These listeners open only if there is a certificate or a cluster, so a shared port is not always fatal.
        for (key, address) in
            [("api.tls_listen", config.api.tls_listen), ("consensus.listen", config.consensus.listen)]
        {
            if overlap(config.peer_listen, address) {
                self.warn_about(
                    "peer.listen",
                    format!("has the same port as `{key}`; only one of them can listen"),
                );
            }
        }
    }
}

/// Why a key that differs from its default has no effect, if it has none.
fn disabled_by(key: &str, config: &Config) -> Option<&'static str> {
    let security = &config.security;
    let is_for_kernel = key.starts_with("guard.") || key.starts_with("classes.") || key == "ebpf.cgroup";
    Some(match key {
        "transport.pacing_rate" | "transport.bandwidth_limit" if !config.transport.enable_pacing => {
            PACING_OFF
        }
        "security.tls.ca_file" | SUBJECTS if !security.enable_mtls => "`security.enable_mtls` is false",
        SUBJECTS if !security.mechanisms.0.contains(&Mechanism::MutualTls) => {
            "`security.authentication.mechanism` does not list mutual_tls"
        }
        "fleet.data_addresses" if config.fleet.dial_out => "`fleet.dial_out` is true",
        "ml.compression.mode" if !config.compression.ml_enabled => "`compression.ml_enabled` is false",
        "ml.predictor.mode" if !config.prediction.enabled => "`prediction.enabled` is false",
        "security.loopback_role" if !security.trust_loopback => "`security.trust_loopback` is false",
        "monitoring.metrics_port" if config.monitoring.metrics_port == 0 => return None,
        "monitoring.metrics_port" if config.monitoring.metrics_port == config.peer_listen.port() => {
            "`peer.listen` uses that port"
        }
        // The lanes enforce this rate without eBPF.
        "classes.bulk.flow_rate" => return None,
        _ if is_for_kernel && !config.ebpf.enabled => "`ebpf.enabled` is false",
        _ if key.starts_with("state.postgres_") && config.state.backend != StateBackend::Postgres => {
            "`state.backend` is not postgres"
        }
        _ => return None,
    })
}

const PACING_OFF: &str = "`transport.enable_pacing` is false";
const SUBJECTS: &str = "security.authentication.allowed_subjects";
