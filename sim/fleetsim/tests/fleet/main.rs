//! Tests of the members' production core in the simulator.
mod records;
mod releases;
mod scale;
mod seeds;
mod shops;
