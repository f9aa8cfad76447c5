//! Tests of the scanner and the receiver: trees arrive intact, and hostile packs and failing file systems do no harm.
//! Each test uses its own temporary directories.
#![allow(clippy::result_large_err, reason = "the helpers pass on the receiver's error")]
mod as_nobody;
mod attacks;
mod bulk_io;
mod checksum;
mod deleting;
mod destinations;
mod dry_run;
mod exfat;
mod fetch_scope;
mod filtering;
mod flushing;
mod manifests;
mod merge_files;
mod merging;
mod mounts;
mod moving;
mod offering;
mod overwriting;
mod patching;
mod preserve;
mod receiving;
mod reordering;
mod resuming;
mod round_trip;
mod safeguards;
mod scanning;
mod slow_destination;
mod snapshots;
mod support;
mod symlinked_paths;
mod sync_options;
mod sync_support;
mod type_changes;
mod unprivileged;
mod write_only;
