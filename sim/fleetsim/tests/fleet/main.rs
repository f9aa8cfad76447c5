//! Tests of the members' production core in the simulator.
mod seeds;
