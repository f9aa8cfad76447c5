//! This node's part in the fleet: the rights of authors, orders, deadlines and placement.
pub(crate) mod audience;
pub(crate) mod deadlines;
pub(crate) mod orders;
pub(crate) mod placement;
pub(crate) mod rights;
pub(crate) mod view;
