//! The systemd service protocol. Status and descriptors to store are sent to `$NOTIFY_SOCKET` (sd_notify(3)), and
//! stored descriptors are inherited at the next start (sd_listen_fds(3)). [`Notifier`] and [`inherited`] are the
//! service's side. [`Store`] is the manager's side, for `dwcp server` on hosts without systemd.
mod fd_store;
mod inherited;
mod notify;

pub use fd_store::{KEPT_MAX, Notification, Store};
pub use inherited::inherited;
pub use notify::Notifier;

/// Maximum length of a stored descriptor's name (sd_pid_notify_with_fds(3)).
pub const NAME_BYTES_MAX: usize = 255;

/// Whether systemd accepts the name: printable ASCII without a colon.
fn is_name(name: &str) -> bool {
    !name.is_empty()
        && name.len() <= NAME_BYTES_MAX
        && name.bytes().all(|byte| (b' '..=b'~').contains(&byte) && byte != b':')
}
