//! Decides whether a symbolic link may lead out of the transferred tree, for `--safe-links` and `--copy-unsafe-links`.
use std::os::fd::AsFd;
use std::os::unix::ffi::OsStrExt as _;

use nix::fcntl::readlinkat;

/// Whether the link at `path` below the root of a transfer is *unsafe* in the sense of rsync(1), "SYMBOLIC LINKS". Only
/// the text of `target` counts.
pub(crate) fn is_unsafe(path: &[u8], target: &[u8]) -> bool {
    if target.is_empty() || target.starts_with(b"/") {
        return true;
    }
    let depth = path.iter().filter(|byte| **byte == b'/').count();
    let components = || target.split(|byte| *byte == b'/').filter(|component| !component.is_empty());
    let is_up = |component: &&[u8]| *component == b"..";
    let levels_up = components().take_while(is_up).count();
    // After another component, `..` may start at the target of a further link. As in rsync, a target that ends with
    // `/..` is unsafe even if it has no other component.
    levels_up > depth || components().skip(levels_up).any(|name| is_up(&name)) || target.ends_with(b"/..")
}

/// Whether `leaf` in `parent`, which has this `path`, is an unsafe symbolic link.
pub(crate) fn is_unsafe_at(parent: impl AsFd, leaf: &[u8], path: &[u8]) -> bool {
    readlinkat(parent, leaf).is_ok_and(|target| is_unsafe(path, target.as_bytes()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_link_is_safe_if_its_text_stays_in_the_tree() {
        for (path, target) in
            [("l", "a/b"), ("l", "."), ("d/l", "../a"), ("d/l", ".."), ("d/e/l", "..//../..a")]
        {
            assert!(!is_unsafe(path.as_bytes(), target.as_bytes()), "{path} {target}");
        }
        for (path, target) in
            [("l", "/a"), ("l", ".."), ("d/l", "../../a"), ("d/l", "a/../b"), ("d/l", "./../a")]
        {
            assert!(is_unsafe(path.as_bytes(), target.as_bytes()), "{path} {target}");
        }
    }
}
