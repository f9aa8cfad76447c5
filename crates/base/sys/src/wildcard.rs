//! Shell wildcard matching on names of any bytes, for the remote sources of `dwcp sync`.
#![expect(unsafe_code, reason = "nix does not wrap fnmatch")]
use std::ffi::CString;

/// Whether a name matches a pattern with `*`, `?`, `[…]` and backslash escapes. As in a shell, a wildcard does not
/// match a leading dot (fnmatch(3), `FNM_PERIOD`).
#[must_use]
pub fn matches(pattern: &[u8], name: &[u8]) -> bool {
    let (Ok(pattern), Ok(name)) = (CString::new(pattern), CString::new(name)) else { return false };
    // SAFETY: both pointers refer to NUL-terminated strings that outlive the call, which only reads them.
    unsafe { libc::fnmatch(pattern.as_ptr(), name.as_ptr(), libc::FNM_PERIOD) == 0 }
}
