//! Prometheus metrics. [`families`] declares every name once. [`collector`] reads the monitor's latest snapshot at each
//! scrape, so a scrape adds no load to the dataplane. The other modules each add the samples of one area to a [`page`].
mod cluster;
mod collector;
mod dataplane;
mod deadlines;
mod families;
mod gossip;
mod incoming;
mod models;
mod node;
mod orders;
mod page;
mod paths;
mod placement;
mod prediction;
mod rollout;
mod scheduler;
mod selector;
mod swarm;

pub(crate) use collector::render;
