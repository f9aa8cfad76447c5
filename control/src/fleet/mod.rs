//! This node's part in the fleet: the rights of authors, orders, releases, deadlines and placement.
pub(crate) mod deadlines;
pub(crate) mod orders;
pub(crate) mod placement;
pub(crate) mod releases;
pub(crate) mod rights;
pub(crate) mod routes;
pub(crate) mod state;
pub(crate) mod tasks;
pub(crate) mod view;
