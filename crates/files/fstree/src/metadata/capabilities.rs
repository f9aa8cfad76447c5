//! The capabilities(7) of this process that decide which metadata it can read and set.

/// A capability, by its number in linux/capability.h.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Capability {
    /// Changes the mode and times of other users' files.
    Fowner = 3,
    /// Reads and sets `trusted.*` attributes.
    SysAdmin = 21,
    /// Creates device nodes.
    Mknod = 27,
    /// Sets `security.capability`.
    Setfcap = 31,
}

impl Capability {
    /// Whether the calling thread has the capability.
    pub(crate) fn is_held(self) -> bool {
        let effective = dwcp_sys::process::effective_capabilities().unwrap_or(0);
        // The kernel checks access to `trusted.*` against the initial user namespace.
        effective >> self as u32 & 1 == 1 && (!matches!(self, Self::SysAdmin) || is_initial_namespace())
    }
}

/// The initial user namespace maps every ID to itself. A kernel without user namespaces has no such file.
fn is_initial_namespace() -> bool {
    let map = std::fs::read_to_string("/proc/self/uid_map").ok();
    map.is_none_or(|map| map.split_whitespace().eq(["0", "0", "4294967295"]))
}
