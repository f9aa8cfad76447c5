//! Tests of the allocator through its public interface.

mod actor;
mod admission;
mod allocation;
mod queues;
mod simulator;
mod site;
mod steering;
