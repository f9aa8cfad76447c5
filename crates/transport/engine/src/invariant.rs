//! Distinguishes a broken invariant from a stale event, both of which make a lookup fail.

/// A lookup that only a bug in the engine or its driver can make fail.
pub(crate) trait Invariant {
    /// Panics in a debug build if the value is absent, so that the simulator and the tests find the bug. A release build
    /// continues, because a panic would interrupt every job of the node.
    ///
    /// Do not use it if a late event or a peer's input can explain the absence.
    fn asserted(self) -> Self;
}

impl<T> Invariant for Option<T> {
    #[track_caller]
    fn asserted(self) -> Self {
        debug_assert!(self.is_some(), "an invariant of the engine is broken");
        self
    }
}
