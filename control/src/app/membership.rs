//! The addresses that this node publishes as a cluster member.
use super::App;

impl App {
    /// The `host:port` at which members reach the dataplane, if they reach control at `cluster_address`.
    pub(crate) fn data_address(&self, cluster_address: &str) -> String {
        let settings = self.settings();
        let (configured, listen) = (&settings.config.fleet.data_address, settings.config.peer_listen);
        if !configured.is_empty() {
            return configured.clone();
        }
        let host = cluster_address.rsplit_once(':').map_or(cluster_address, |(host, _)| host);
        format!("{host}:{}", listen.port())
    }
}
