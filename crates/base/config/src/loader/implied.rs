//! Values that follow from other keys. The loader applies them after the last layer and before it validates the result.
//! A key that was given explicitly is never overridden.
use super::Loader;
use crate::access::Mechanism;
use crate::address::{PEER_PORT, with_default_port};
use crate::model::{Mode, StateBackend};
use crate::postgres::PostgresUrl;

impl Loader {
    pub(super) fn apply_implied(&mut self) {
        if !self.is_given("monitoring.health_check_interval") {
            self.config.monitoring.health_check_interval = self.config.environment.health_check_interval();
        }
        if !self.is_given("transport.initial_streams") {
            // Clamp the default to the configured bounds, so that no error names a key that the operator did not write.
            let transport = &mut self.config.transport;
            let first = transport.initial_streams.max(transport.min_streams);
            transport.initial_streams = first.min(transport.max_streams);
        }
        if self.is_given("selector.listen") && !self.is_given("selector.enabled") {
            self.config.selector.enabled = true;
            self.inherit_origin("selector.enabled", "selector.listen");
        }
        self.imply_first_addresses();
        self.imply_ports();
        self.imply_mutual_tls();
        self.imply_rdma();
        self.drop_unused_postgres_url();
    }

    /// If a peer has only `addresses`, the first of them is its `address`.
    fn imply_first_addresses(&mut self) {
        for peer in &mut self.config.peers {
            if peer.address.is_empty() && !peer.addresses.0.is_empty() {
                peer.address = peer.addresses.0.remove(0);
            }
        }
    }

    /// An address that this node advertises gets the port of its listener, and a peer's address the usual one.
    fn imply_ports(&mut self) {
        let config = &mut self.config;
        let own = [
            (&mut config.fleet.data_address, config.peer_listen.port()),
            (&mut config.consensus.address, config.consensus.listen.port()),
        ];
        let further =
            config.fleet.data_addresses.0.iter_mut().map(|address| (address, config.peer_listen.port()));
        let peers =
            config.peers.iter_mut().flat_map(|peer| peer.addresses.0.iter_mut().chain([&mut peer.address]));
        for (address, port) in peers.map(|address| (address, PEER_PORT)).chain(own).chain(further) {
            *address = with_default_port(address, port);
        }
    }

    /// Turns on `enable_mtls` in two cases. The dialect with a top-level `authentication:` section lacks that key, and
    /// asks for mutual TLS through the keys of that section. And in any dialect, `mutual_tls` as the only mechanism
    /// cannot work without `enable_mtls`.
    fn imply_mutual_tls(&mut self) {
        if self.is_given(ENABLE_MTLS) {
            return;
        }
        let security = &self.config.security;
        let is_listed = security.mechanisms.0.contains(&Mechanism::MutualTls);
        let is_only = is_listed && security.mechanisms.0.iter().all(|one| *one == Mechanism::MutualTls);
        let cause = if security.client_cert_required && self.in_other_dialect.contains(CERT_REQUIRED) {
            CERT_REQUIRED
        } else if is_only || (is_listed && self.in_other_dialect.contains(MECHANISM)) {
            MECHANISM
        } else {
            return;
        };
        self.config.security.enable_mtls = true;
        self.inherit_origin(ENABLE_MTLS, cause);
        self.warn_about(cause, format!("turns on `{ENABLE_MTLS}`"));
        if !is_only && !self.is_given(CERT_REQUIRED) {
            // The other listed mechanisms remain usable without a certificate.
            self.config.security.client_cert_required = false;
            self.inherit_origin(CERT_REQUIRED, cause);
        }
    }

    /// The dialect with a top-level `authentication:` section also has no `enable_rdma`. Its datacenter configuration
    /// only names the device.
    fn imply_rdma(&mut self) {
        let names_device = !self.config.transport.rdma_device.is_empty();
        if names_device && self.config.mode == Mode::Datacenter && !self.is_given(ENABLE_RDMA) {
            self.config.transport.enable_rdma = true;
            self.inherit_origin(ENABLE_RDMA, RDMA_DEVICE);
            self.warn_about(RDMA_DEVICE, format!("turns on `{ENABLE_RDMA}`"));
        }
    }

    /// Drops an invalid PostgreSQL URL if the node does not use PostgreSQL, so that the node can still start. The URL
    /// may contain a password, so it must not stay in the configuration, which is shown and saved.
    fn drop_unused_postgres_url(&mut self) {
        let state = &self.config.state;
        if state.backend == StateBackend::Postgres || state.postgres_url.is_empty() {
            return;
        }
        if let Err(message) = PostgresUrl::parse(&state.postgres_url) {
            self.warn_about(PostgresUrl::KEY, format!("is ignored: {message}"));
            self.config.state.postgres_url.clear();
            self.locations.remove(PostgresUrl::KEY);
        }
    }

    /// Records an implied key as given, so that `config migrate` writes it and `config show --origin` explains it.
    fn inherit_origin(&mut self, key: &str, cause: &str) {
        if let Some(place) = self.locations.get(cause).cloned() {
            self.locations.insert(key.to_owned(), place);
        }
    }
}

pub(super) const ENABLE_MTLS: &str = "security.enable_mtls";
pub(super) const CERT_REQUIRED: &str = "security.authentication.client_cert_required";
pub(super) const MECHANISM: &str = "security.authentication.mechanism";
pub(super) const ENABLE_RDMA: &str = "transport.enable_rdma";
pub(super) const RDMA_DEVICE: &str = "transport.rdma_device";
