//! Mutation testing: the simulation must detect each deliberate bug.
use std::panic::{catch_unwind, set_hook, take_hook};
use std::thread;

use dwcp_crdt::Mutation;

/// Seeds after which a bug counts as missed.
const SEEDS: u64 = 300;

#[test]
fn bugs_are_found() {
    const SILENT: &str = "mutant";
    let default_hook = take_hook();
    // Panics in threads with this name are expected, so they are not printed.
    set_hook(Box::new(move |panic| {
        if thread::current().name() != Some(SILENT) {
            default_hook(panic);
        }
    }));
    let mutations = [
        Mutation::TakesAgain,
        Mutation::KeepsTombstones,
        Mutation::KeepsRemoved,
        Mutation::ReplacesUnseen,
        Mutation::RemembersAll,
        Mutation::ClockAlone,
        Mutation::CutUnsaid,
        Mutation::NeverRelays,
        Mutation::SumsUncompared,
        Mutation::FutureTaken,
    ];
    let found = mutations.map(|mutation| {
        let finds = move |seed: &u64| catch_unwind(|| crate::run(*seed, Some(mutation))).is_err();
        let search = thread::Builder::new().name(SILENT.into()).spawn(move || (0..SEEDS).find(finds));
        (mutation, search.expect("a thread").join().expect("failures are caught"))
    });
    println!("seed that found the bug: {found:?}");
    let missed: Vec<_> = found.iter().filter(|(_, seed)| seed.is_none()).collect();
    assert!(missed.is_empty(), "not found: {missed:?}");
}
