//! Orders whose source is in memory, and has no descriptor.
use std::os::unix::fs::PermissionsExt as _;
use std::time::{Duration, UNIX_EPOCH};

use dwcp_baselines::SenderCache;
use dwcp_fstree::MemoryProvider;
use dwcp_testkit::until;

use super::versions::{edited, versioned_spec};
use super::*;

fn from_memory(mut spec: OriginSpec, memory: &Arc<MemoryProvider>) -> Origin {
    spec.tree.source.base = Base::Provided(Arc::clone(memory) as _);
    hashed(spec)
}

#[test]
fn a_provider_arrives_with_the_manifest_of_an_equal_file() {
    let segments = |origin: &Origin| -> Vec<_> {
        (0..origin.status().segments).map(|number| origin.segment(number).unwrap()).collect()
    };
    for size in [0, 100, 5 * PIECE + 5] {
        let world = World::new();
        let bytes = random(size, 1);
        let spec = OriginSpec { directory: world.path("state/memory"), ..world.origin_spec("disk") };
        let origin = from_memory(spec, &Arc::new(MemoryProvider::new(bytes.clone())));
        deliver_all(&origin, &world.sink("receiver", ""));

        world.write("source/disk", &bytes);
        let file = File::open(world.path("source/disk")).unwrap();
        file.set_permissions(fs::Permissions::from_mode(0o600)).unwrap();
        file.set_modified(UNIX_EPOCH + Duration::from_secs(1)).unwrap();
        world.assert_same("source", "receiver");
        assert!(segments(&origin) == segments(&world.origin("disk")), "{size} bytes");
    }
}

#[test]
fn the_holes_of_a_provider_stay_holes() {
    let world = World::new();
    let bytes = [random(PIECE, 1), vec![0; 70 << 20], random(9, 2)].concat();
    let origin = from_memory(world.origin_spec("disk"), &Arc::new(MemoryProvider::new(bytes.clone())));
    assert_eq!(deliver_all(&origin, &world.sink("receiver", "")).blocks, 2);
    assert!(world.read("receiver/disk") == bytes);
    assert!(fs::metadata(world.path("receiver/disk")).unwrap().blocks() * 512 < 8 << 20);
}

#[test]
fn the_next_version_of_a_provider_is_a_delta_with_and_without_a_stored_baseline() {
    for is_stored in [false, true] {
        let world = World::new();
        let baselines = Arc::new(SenderCache::open(&world.path("")).unwrap());
        let old = random(3 << 20, 1);
        let memory = Arc::new(MemoryProvider::new(old.clone()));
        let first = from_memory(versioned_spec(&world, "disk", &baselines), &memory);
        deliver_all(&first, &world.sink("receiver", ""));
        if is_stored {
            first.keep_baselines();
            until("the baseline to be stored", || baselines.stats().kept == 1);
        }
        let new = edited(&old, 5, 150);
        memory.replace(new.clone());
        let second = from_memory(versioned_spec(&world, "disk", &baselines), &memory);
        let traffic = deliver_all(&second, &world.sink("receiver", ""));
        assert!(world.read("receiver/disk") == new);
        assert!(traffic.block_bytes < new.len() / 50, "{traffic:?}");
        assert_eq!(baselines.stats().found, u64::from(is_stored));
    }
}

#[test]
fn a_provider_that_changes_during_the_order_is_withdrawn() {
    let world = World::new();
    let memory = Arc::new(MemoryProvider::new(random(5 * PIECE, 1)));
    let origin = from_memory(world.origin_spec("disk"), &memory);
    memory.replace(random(5 * PIECE, 2));
    assert_eq!(deliver(&origin, &world.sink("receiver", "")).0.failed, 1);
    assert!(world.names("receiver").is_empty());
}
