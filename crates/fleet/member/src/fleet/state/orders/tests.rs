//! Tests of the archive and of the files that survive a restart.
use std::task::{Context, Waker};

use dwcp_orchestration::order::{Kind, Location, Order, Outcome, State, Terms};

use super::*;
use crate::ports::{FileChange, FileRequest, Output};

const CLUSTER: Option<[u8; 32]> = Some([1; 32]);

fn ledger(id: OrderId, receiver: &str) -> (OrderId, Arc<Ledger>) {
    let order = Order {
        kind: Kind::Copy(Default::default()),
        sources: vec!["paris".into()],
        from: Location::Export("builds/a".into()),
        receivers: vec![receiver.into()],
        into: Location::Export("data/".into()),
        options: Default::default(),
        bytes: 1,
        entries: 1,
        coded_thousandths: 1000,
        created_ms: 1,
        terms: Terms::default(),
    };
    let (author, key, terms) = ("paris".to_owned(), id.to_string(), order.terms);
    (
        id,
        Arc::new(Ledger {
            id,
            author,
            key,
            order,
            terms,
            revision: 0,
            delivered: None,
            ends: BTreeMap::new(),
        }),
    )
}

/// A state directory in memory.
#[derive(Default)]
struct Directory {
    outbox: Outbox,
    files: BTreeMap<String, Vec<u8>>,
}

impl Directory {
    fn open(&mut self, cluster: Option<[u8; 32]>) -> Orders {
        let orders = Orders::new(self.outbox.clone());
        self.serve(orders.open(cluster, Instant::now()));
        orders
    }

    fn serve(&mut self, future: impl Future) {
        let mut future = std::pin::pin!(future);
        while future.as_mut().poll(&mut Context::from_waker(Waker::noop())).is_pending() {
            let Some(Output::File(request)) = self.outbox.pop() else { panic!("no request") };
            let completion = match request {
                FileRequest::Read(path, reply) => reply.with(Ok(self.files.get(&path).cloned())),
                FileRequest::ReadDirectory(_, _, reply) => reply.with(self.files.clone()),
                FileRequest::Change(changes, reply) => {
                    changes.into_iter().for_each(|change| self.change(change));
                    reply.with(Ok(()))
                }
            };
            completion.deliver();
        }
    }

    fn change(&mut self, change: FileChange) {
        match change {
            FileChange::Replace(path, bytes) => drop(self.files.insert(path, bytes)),
            FileChange::Remove(path) => drop(self.files.remove(&path)),
            FileChange::RemoveDirectory(_) => self.files.clear(),
        }
    }
}

#[test]
fn own_parts_and_the_archive_survive_a_restart_but_not_a_new_cluster() {
    let mut directory = Directory::default();
    let orders = directory.open(CLUSTER);
    let withdrawn = End::new(Outcome::Withdrawn, 7, "withdrawn");
    {
        let mut book = orders.book_mut();
        book.name = "lima".into();
        book.replace_ledgers([ledger(1, "lima")].into());
        book.replace_ledgers([ledger(2, "lima"), ledger(3, "oslo"), ledger(4, "lima")].into());
        book.own.ends.insert(4, withdrawn.clone());
    }
    directory.serve(async { orders.save().await.unwrap() });

    let orders = directory.open(CLUSTER);
    assert_eq!(orders.ledgers().keys().collect::<Vec<_>>(), [&2, &4]);
    assert_eq!(orders.ledger(1).unwrap().state(), State::Cancelled, "its record has gone");
    assert_eq!(orders.book_mut().own.ends[&4], withdrawn);
    assert!(orders.book_mut().stale_since.is_some());

    assert!(directory.open(Some([2; 32])).all().is_empty());
    assert!(directory.files.is_empty());
}

#[test]
fn an_end_is_kept_until_it_is_recorded() {
    let mut book = Book { name: "lima".into(), ..Book::default() };
    let end = End::new(Outcome::Withdrawn, 7, "withdrawn");
    book.own.ends.insert(1, end.clone());
    book.replace_ledgers([ledger(1, "lima")].into());
    assert_eq!(book.own.ends.len(), 1);
    let mut recorded = Ledger::clone(&ledger(1, "lima").1);
    recorded.add_end("lima", end);
    book.replace_ledgers([(1, Arc::new(recorded))].into());
    assert!(book.own.ends.is_empty());
}

#[test]
fn the_archive_keeps_the_newest_orders() {
    let mut book = Book::default();
    book.replace_ledgers((1..=ARCHIVE_MAX as u64 + 5).map(|id| ledger(id, "lima")).collect());
    book.replace_ledgers(Ledgers::new());
    assert_eq!((book.archive.len(), book.archive.keys().next()), (ARCHIVE_MAX, Some(&6)));
}

#[test]
fn a_key_stays_in_doubt_across_a_restart_until_its_order_appears() {
    let mut directory = Directory::default();
    let orders = directory.open(CLUSTER);
    orders.book_mut().name = "paris".into();
    assert!(!orders.book_mut().own.mark_in_doubt("2", 0));
    directory.serve(async { orders.save().await.unwrap() });

    let orders = directory.open(CLUSTER);
    let mut book = orders.book_mut();
    book.replace_ledgers([ledger(1, "lima")].into());
    assert!(book.own.is_in_doubt("2", 1) && !book.own.is_in_doubt("2", own::IN_DOUBT_MS_MAX));
    book.replace_ledgers([ledger(2, "lima")].into());
    assert!(!book.own.is_in_doubt("2", 1));
}
