//! Checks the clients' history of register reads and writes for linearizability (Herlihy and Wing, 1990). The check is
//! independent of replicas, positions and epochs.
//!
//! Every written value is unique, so no search is needed. In any linearization, all operations on one value are
//! contiguous. One value must precede another if an operation on the first finished before an operation on the second
//! started. A linearization exists exactly if there are no two values of which each must precede the other (Gibbons and
//! Korach, Testing Shared Memories, 1997).
use std::collections::BTreeMap;

use dwcp_consensus::{Time, TransactionId};

/// The registers of the simulated application, each with the value written last.
pub(crate) type Registers = [u64; 3];

/// Executes a transaction and returns the register's value. The transaction ID determines the operation: each client
/// alternates writes and reads, cycling through the registers.
pub(crate) fn execute(registers: &mut Registers, transaction: TransactionId) -> u64 {
    let register = &mut registers[register_of(transaction)];
    *register = written(transaction).unwrap_or(*register);
    *register
}

fn register_of(transaction: TransactionId) -> usize {
    (transaction.sequence / 2) as usize % Registers::default().len()
}

/// The value that a transaction writes, if it is a write. Values are unique and never 0.
fn written(transaction: TransactionId) -> Option<u64> {
    let TransactionId { client, sequence } = transaction;
    (client + sequence).is_multiple_of(2).then_some(client << 32 | sequence)
}

/// All client invocations and responses.
#[derive(Debug, Default)]
pub(crate) struct History {
    called: BTreeMap<TransactionId, Time>,
    operations: Vec<Operation>,
}

#[derive(Debug, Clone, Copy)]
struct Operation {
    register: usize,
    value: u64,
    writes: bool,
    called: Time,
    answered: Time,
}

/// All operations on one value.
#[derive(Debug, Clone, Copy)]
struct Use {
    /// When the write was invoked, or `None` if the value was never written.
    written: Option<Time>,
    first_answer: Time,
    last_call: Time,
}

impl History {
    /// Records an invocation. Retries are ignored.
    pub(crate) fn call(&mut self, transaction: TransactionId, now: Time) {
        self.called.entry(transaction).or_insert(now);
    }

    /// Records the earliest possible response.
    pub(crate) fn answer(&mut self, transaction: TransactionId, value: u64, now: Time) {
        let called = self.called[&transaction];
        let writes = written(transaction).is_some();
        let register = register_of(transaction);
        self.operations.push(Operation { register, value, writes, called, answered: now });
    }

    /// Describes a violation, if any: two values of a register that must each precede the other, or a value read before
    /// it was written.
    pub(crate) fn contradiction(&self) -> Option<String> {
        // The initial value counts as written at time 0.
        let first = Use { written: Some(0), first_answer: 0, last_call: 0 };
        let registers = 0..Registers::default().len();
        let mut uses: BTreeMap<(usize, u64), Use> =
            registers.map(|register| ((register, 0), first)).collect();
        for operation in &self.operations {
            let Operation { register, value, writes, called, answered } = *operation;
            let fresh = Use { written: None, first_answer: answered, last_call: called };
            let entry = uses.entry((register, value)).or_insert(fresh);
            entry.written = if writes { Some(called) } else { entry.written };
            entry.first_answer = entry.first_answer.min(answered);
            entry.last_call = entry.last_call.max(called);
        }
        let unwritten = |entry: &Use| entry.written.is_none_or(|written| entry.first_answer < written);
        if let Some((value, entry)) = uses.iter().find(|(_, entry)| unwritten(entry)) {
            return Some(format!("{value:?} was read before it was written: {entry:?}"));
        }
        let before = |one: &Use, other: &Use| one.first_answer < other.last_call;
        for (one, used) in &uses {
            let rest = uses.range(..*one).filter(|((register, _), _)| *register == one.0);
            let mut both = rest.filter(|(_, other)| before(used, other) && before(other, used));
            if let Some((other, _)) = both.next() {
                return Some(format!("{one:?} and {other:?} come before each other: {uses:?}"));
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    /// The reference implementation: searches all orders for a linearization (Wing and Gong, 1993).
    fn has_order(left: &[Operation], holds: u64) -> bool {
        let may_be_next = |operation: &Operation| {
            left.iter().all(|other| other.answered >= operation.called)
                && (operation.writes || operation.value == holds)
        };
        left.is_empty()
            || (0..left.len()).filter(|at| may_be_next(&left[*at])).any(|at| {
                let mut rest = left.to_vec();
                let next = rest.remove(at);
                has_order(&rest, next.value)
            })
    }

    #[test]
    fn fast_check_agrees_with_exhaustive_search() {
        let mut rng = Rng::new(1);
        let mut explained = 0;
        for _ in 0..20_000 {
            let writes = rng.between(1, 3);
            let operations: Vec<_> = (1..=rng.between(2, 6))
                .map(|number| {
                    let writes_it = number <= writes;
                    let value = if writes_it { number } else { rng.below(writes + 1) };
                    let called = rng.between(1, 12);
                    let answered = called + rng.between(1, 6);
                    Operation { register: 0, value, writes: writes_it, called, answered }
                })
                .collect();
            let history = History { operations, ..History::default() };
            let expected = has_order(&history.operations, 0);
            assert_eq!(history.contradiction().is_none(), expected, "{history:?}");
            explained += u32::from(expected);
        }
        assert!((1000..19_000).contains(&explained), "too few valid or invalid histories: {explained}");
    }
}
