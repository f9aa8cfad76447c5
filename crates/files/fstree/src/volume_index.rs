//! Identifies one of the file systems that a receiver writes to.

/// Index into the receiver's `Volumes`; the root's is 0.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct VolumeIndex(pub(crate) u8);

impl VolumeIndex {
    /// Whether this is the destination's own file system.
    pub(crate) fn is_root(self) -> bool {
        self.0 == 0
    }
}
