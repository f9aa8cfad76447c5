//! Asks the kernel which of this host's uplinks lead to an address, and binds sockets to them. Lanes and the cluster's
//! connections both get their direct routes here, so they agree on what a standby uplink may carry.
mod bind;
mod direct_routes;
mod error;
mod interfaces;
mod uplinks;

pub use bind::bind_to;
pub use direct_routes::{Destination, DirectRoutes, usable_remotes};
pub use error::RouteError;
pub use uplinks::{Endpoints, Uplinks};
