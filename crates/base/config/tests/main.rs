//! Tests of the configuration through its public interface.
mod dialects;
mod findings;
mod forms;
mod learning;
mod paths;
mod postgres_url;
mod warnings;
