//! The scenarios of rates and deadlines.
pub(crate) mod campaign;
pub(crate) mod foresight;
pub(crate) mod star;
pub(crate) mod table;
pub(crate) mod workload;
pub(crate) mod world;
