//! Types of the routes that concern the whole cluster.
pub(crate) mod candidates;
pub(crate) mod dataset_requests;
pub(crate) mod deadlines;
pub(crate) mod effects;
pub(crate) mod orders;
pub(crate) mod placement;
pub(crate) mod release_request;
pub(crate) mod releases;
pub(crate) mod view;
