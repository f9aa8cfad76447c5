//! Tests of the configuration through its public interface.
mod dialects;
mod findings;
mod forms;
mod learning;
mod postgres_url;
mod warnings;
