//! Predicts and counts changes, for dry runs and for jobs that report them.
pub(crate) mod directories_before;
pub(crate) mod dry_run;
pub(crate) mod forecast;
pub(crate) mod tally;
