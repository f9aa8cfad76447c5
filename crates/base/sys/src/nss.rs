//! Name lookups in a statically linked glibc. It would load the host's modules of nsswitch.conf(5), such as `systemd` or
//! `sss`. Those belong to another version of glibc, and can crash the program.
#![expect(unsafe_code, reason = "a function of glibc that libc does not declare")]

/// Makes a static glibc look up users, groups and hosts only in the files in `/etc`, whose code it contains since version
/// 2.34. It does nothing in other builds. Call it before any lookup.
pub fn use_only_files_if_static() {
    #[cfg(target_env = "gnu")]
    if cfg!(target_feature = "crt-static") {
        unsafe extern "C" {
            /// Declared in `nss.h`. It fails only for an unknown database or a malformed list of services.
            fn __nss_configure_lookup(
                database: *const libc::c_char,
                services: *const libc::c_char,
            ) -> libc::c_int;
        }
        for database in [c"passwd", c"group", c"hosts"] {
            // SAFETY: both pointers are static strings that end with NUL.
            unsafe { __nss_configure_lookup(database.as_ptr(), c"files".as_ptr()) };
        }
    }
}
