//! Runs several scenarios at a time, if their links are so slow that each needs little CPU time.
use std::collections::BTreeMap;
use std::sync::mpsc;
use std::thread;

/// Runs `work` for each item while the costs of the running ones add up to at most `budget`. An item above the budget
/// runs alone. The results are in the order of the items.
pub(crate) fn concurrently<I: Sync, T: Send>(
    items: &[I],
    budget: u64,
    cost: impl Fn(&I) -> u64,
    work: impl Fn(&I) -> T + Sync,
) -> Vec<T> {
    let budget = budget.max(1);
    let cost = |index: usize| cost(&items[index]).min(budget);
    let mut waiting: Vec<usize> = (0..items.len()).collect();
    let mut free = budget;
    let mut results = BTreeMap::new();
    let (sender, finished) = mpsc::channel();
    // A panic is passed on, because the loop would otherwise wait for that result forever.
    let run = &|index| {
        sender.send((index, std::panic::catch_unwind(std::panic::AssertUnwindSafe(|| work(&items[index])))))
    };
    thread::scope(|scope| {
        while results.len() < items.len() {
            if let Some(position) = waiting.iter().position(|&index| cost(index) <= free) {
                let index = waiting.remove(position);
                free -= cost(index);
                scope.spawn(move || run(index));
            } else if let Ok((index, result)) = finished.recv() {
                free += cost(index);
                results.insert(index, result.unwrap_or_else(|panic| std::panic::resume_unwind(panic)));
            }
        }
    });
    results.into_values().collect()
}
