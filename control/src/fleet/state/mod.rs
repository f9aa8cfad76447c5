//! The fleet's parts of the app. They do not use the app, unlike the rest of the fleet's code.
pub(crate) mod audience;
pub(crate) mod deadlines;
pub(crate) mod orders;
pub(crate) mod pools;
