//! Tests of the sample that estimates a source's size on the wire.
use super::*;
use crate::estimate_all;

fn ratio_after(world: &World, paths: &[&str], done: f64) -> f64 {
    let trees: Vec<Tree> = paths.iter().map(|path| world.tree(path)).collect();
    estimate_all(&trees, Some(Choice::LZ4), false, || false).unwrap().sample.ratio_after(done, None).expected
}

#[test]
fn the_sample_covers_every_source_in_the_order_of_sending() {
    let world = World::new();
    world.write("source/text", &b"pattern ".repeat(1 << 18));
    world.write("source/random", &random(2 << 20, 1));
    let ratios = [0.0, 0.5].map(|done| ratio_after(&world, &["text", "random"], done));
    assert!((0.48..0.53).contains(&ratios[0]) && ratios[1] > 0.99, "{ratios:?}");
}

#[test]
fn data_that_repeats_a_pattern_does_not_mislead_the_sample() {
    let world = World::new();
    // Places at a fixed distance of 128 KiB would all hit the text.
    world.write("source/striped", &[b"pattern ".repeat(1 << 13), random(64 << 10, 1)].concat().repeat(160));
    let ratio = ratio_after(&world, &["striped"], 0.0);
    assert!((0.4..0.6).contains(&ratio), "{ratio}");
}

#[test]
fn small_files_are_compressed_together_as_in_a_pack() {
    let world = World::new();
    let content = random(2000, 1);
    (0..100).for_each(|number| world.write(&format!("source/tree/{number}"), &content));
    assert!(ratio_after(&world, &["tree"], 0.0) < 0.2);
}
