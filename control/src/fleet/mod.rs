//! This node's part in the fleet: the rights of authors, orders, deadlines and placement.
#[cfg_attr(not(test), expect(dead_code, reason = "orders will be the first caller"))]
pub(crate) mod rights;
