//! Tests of the scanner and the receiver: trees arrive intact, and hostile packs and failing file systems do no harm.
//! Each test uses its own temporary directories.
mod as_nobody;
mod attacks;
mod contents;
mod deleting;
mod destinations;
mod filtering;
#[path = "../fuse_support/mod.rs"]
mod fuse_support;
mod keeping;
mod kinds;
mod manifests;
mod merging;
mod mounts;
mod offering;
mod patching;
mod receiving;
mod rehearsing;
mod resuming;
mod round_trip;
mod safeguards;
mod scanning;
mod support;
mod symlinked_paths;
mod unprivileged;
mod write_only;
