//! Tests of the rules of releases: examples, and a seeded model that checks the invariants.
mod examples;
mod model;
mod oracle;
mod site;
mod world;
