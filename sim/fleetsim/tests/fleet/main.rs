//! Tests of the members' production core in the simulator.
mod aborts;
mod deadlines;
mod effects;
mod full_disks;
mod journal;
mod placement;
mod records;
mod releases;
mod scale;
mod seeds;
mod shops;
mod upgrades;
