//! A source that loses a file system during its order. An empty directory stands for the bare mount point.
use std::fs;

use dwcp_abi::wire::ErrorCode;
use dwcp_outcome::Cause;

use super::World;
use crate::{Encoding, Error, Holder as _, Origin};

#[test]
fn a_source_reports_no_file_as_missing_while_its_check_fails() {
    // The file system disappears before the scan, before the hashing, or before the pieces are served.
    let moments: [fn(&Origin) -> bool; 3] =
        [|_| true, |origin| origin.status().segments > 0, |origin| origin.status().is_final];
    for has_come in moments {
        let world = World::new();
        world.write("source/tree/mount/file", b"content");
        let open = || {
            let file = world.path("source/tree/mount/file");
            let verify = move || if file.exists() { Ok(()) } else { Err(unmounted()) };
            Origin::open(world.origin_spec("tree")).unwrap().with_source_check(verify)
        };
        let origin = open();
        while !has_come(&origin) {
            origin.step().unwrap();
        }
        fs::rename(world.path("source/tree/mount/file"), world.path("aside")).unwrap();
        assert_eq!(first_block(&origin), Err(unmounted()));
        drop(origin);

        fs::rename(world.path("aside"), world.path("source/tree/mount/file")).unwrap();
        let block = first_block(&open()).unwrap();
        assert!(block.windows(7).any(|bytes| bytes == b"content"), "{block:?}");
    }
}

fn first_block(origin: &Origin) -> Result<Vec<u8>, Error> {
    while !origin.step()?.is_final {}
    Ok(origin.read_block(0, Encoding::Delta)?.to_vec())
}

fn unmounted() -> Error {
    Error::Failed(Cause::new(ErrorCode::Again, "unmounted"))
}
