//! Tests of the archive and of the files that survive a restart.
use dwcp_orchestration::order::{Location, Order, Outcome, Purpose, State, Terms};

use super::*;

const CLUSTER: Option<[u8; 32]> = Some([1; 32]);

fn ledger(id: OrderId, receiver: &str) -> (OrderId, Arc<Ledger>) {
    let order = Order {
        purpose: Purpose::Copy,
        sources: vec!["paris".into()],
        from: Location::Export("builds/a".into()),
        receivers: vec![receiver.into()],
        into: Location::Export("data/".into()),
        dataset: None,
        delete: false,
        safeguards: Default::default(),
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

async fn opened(directory: &Path, cluster: Option<[u8; 32]>) -> Orders {
    let orders = Orders::new(directory, WorkLog::default());
    orders.open(cluster).await;
    orders
}

#[tokio::test]
async fn own_parts_and_the_archive_survive_a_restart_but_not_a_new_cluster() {
    let directory = tempfile::tempdir().unwrap();
    let orders = opened(directory.path(), CLUSTER).await;
    let withdrawn = End::new(Outcome::Withdrawn, 7, "withdrawn");
    {
        let mut book = orders.lock();
        book.name = "lima".into();
        book.replace_ledgers([ledger(1, "lima")].into());
        book.replace_ledgers([ledger(2, "lima"), ledger(3, "oslo"), ledger(4, "lima")].into());
        book.own.ends.insert(4, withdrawn.clone());
    }
    orders.save().await;

    let orders = opened(directory.path(), CLUSTER).await;
    assert_eq!(orders.ledgers().keys().collect::<Vec<_>>(), [&2, &4]);
    assert_eq!(orders.ledger(1).unwrap().state(), State::Cancelled, "its record has gone");
    assert_eq!(orders.lock().own.ends[&4], withdrawn);
    assert!(orders.lock().stale_s().is_some());

    assert!(opened(directory.path(), Some([2; 32])).await.all().is_empty());
    assert!(!directory.path().join("orders").exists());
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

#[tokio::test]
async fn a_key_stays_in_doubt_across_a_restart_until_its_order_appears() {
    let directory = tempfile::tempdir().unwrap();
    let orders = opened(directory.path(), CLUSTER).await;
    orders.lock().name = "paris".into();
    assert!(!orders.lock().own.mark_in_doubt("2", 0));
    orders.save().await;

    let orders = opened(directory.path(), CLUSTER).await;
    let mut book = orders.lock();
    book.replace_ledgers([ledger(1, "lima")].into());
    assert!(book.own.is_in_doubt("2", 1) && !book.own.is_in_doubt("2", IN_DOUBT_MS_MAX));
    book.replace_ledgers([ledger(2, "lima")].into());
    assert!(!book.own.is_in_doubt("2", 1));
}
