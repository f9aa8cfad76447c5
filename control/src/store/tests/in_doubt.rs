//! Tests of in-doubt inserts: the connection drops after the server has committed and before it responds.
use std::path::Path;
use std::sync::mpsc;

use super::job;
use crate::store::database::{Database, Fault, Row, Value};
use crate::store::in_doubt::InDoubt;
use crate::store::open::{DatabaseHandle, Location};
use crate::store::sqlite::Sqlite;
use crate::store::{Change, PageQuery, Store, writer};

/// A database that performs every commit but reports some as failed.
struct LostAcks {
    database: Sqlite,
    /// Whether each of the next commits is acknowledged. All later ones are.
    answers: std::vec::IntoIter<bool>,
}

impl Database for LostAcks {
    fn execute(&mut self, sql: &str, values: &[Value]) -> Result<u64, Fault> {
        self.database.execute(sql, values)
    }

    fn query(&mut self, sql: &str, values: &[Value]) -> Result<Vec<Row>, Fault> {
        self.database.query(sql, values)
    }

    fn begin(&mut self) -> Result<(), Fault> {
        self.database.begin()
    }

    fn commit(&mut self) -> Result<(), Fault> {
        self.database.commit()?;
        if self.answers.next().unwrap_or(true) {
            Ok(())
        } else {
            Err(Fault::Unreachable("reset by peer".into()))
        }
    }

    fn rollback(&mut self) {
        self.database.rollback();
    }

    fn schema_version(&mut self) -> Result<i64, Fault> {
        self.database.schema_version()
    }

    fn migrate(&mut self, step: &str, number: usize) -> Result<(), Fault> {
        self.database.migrate(step, number)
    }

    fn probe(&mut self) -> Result<(), Fault> {
        self.database.probe()
    }

    fn backup(&mut self, target: &Path) -> Result<(), Fault> {
        self.database.backup(target)
    }

    fn sync_sequences(&mut self) -> Result<(), Fault> {
        self.database.sync_sequences()
    }
}

/// A store on such a database.
fn store(directory: &Path, answers: Vec<bool>) -> Store {
    let (mut handle, _) = DatabaseHandle::new(Location::File(directory.join("control.db"))).unwrap();
    let database = Sqlite::open(&directory.join("server.db")).unwrap();
    handle.database = Box::new(LostAcks { database, answers: answers.into_iter() });
    let (requests, inbox) = mpsc::channel();
    std::thread::spawn(move || writer::run(handle, inbox));
    Store { requests, trims: Default::default() }
}

/// Inserts a job, and returns whether the write succeeded.
fn insert_job(store: &Store, id: u64) -> bool {
    let (sender, receiver) = mpsc::channel();
    store.write(job(id, None), Change::Insert, move |result| sender.send(result.is_ok()).unwrap());
    receiver.recv().unwrap()
}

#[tokio::test]
async fn in_doubt_job_is_deleted_when_the_server_returns() {
    let directory = tempfile::tempdir().unwrap();
    // The three commits are the first insert, the second insert, and the first attempt to delete the second job.
    let store = store(directory.path(), vec![true, false, false]);
    assert!(insert_job(&store, 1));
    assert!(!insert_job(&store, 2));
    let query = PageQuery { state: None, peer: None, below: None, limit: 10 };
    let refused = store.page(query.clone()).await.unwrap_err();
    assert!(
        refused.to_string().contains("reset by peer"),
        "reads must fail while a job is in doubt: {refused}"
    );
    let ids: Vec<u64> = store.page(query).await.unwrap().iter().map(|job| job.id).collect();
    assert_eq!(ids, [1]);
    assert!(insert_job(&store, 3));
}

#[test]
fn job_of_another_control_with_the_same_id_is_kept() {
    let directory = tempfile::tempdir().unwrap();
    let mut database = Sqlite::open(&directory.path().join("server.db")).unwrap();
    super::insert(&mut database, 1..3).unwrap();
    let mut in_doubt = InDoubt::new(&directory.path().join("control.db"));
    let mut ours = job(2, None);
    ours.created_ms += 1;
    in_doubt.handle_refused(
        &[(ours, Change::Insert), (job(1, None), Change::Update)],
        &Fault::Unreachable("".into()),
    );
    in_doubt.resolve(&mut database).unwrap();
    assert_eq!(super::ids(&mut database), [1, 2]);
}

#[test]
fn next_control_deletes_in_doubt_jobs() {
    let directory = tempfile::tempdir().unwrap();
    let (store_path, file) = (directory.path().join("control.db"), directory.path().join("control.doubts"));
    let mut database = Sqlite::open(&directory.path().join("server.db")).unwrap();
    super::insert(&mut database, 1..4).unwrap();
    InDoubt::new(&store_path)
        .handle_refused(&[(job(2, None), Change::Insert)], &Fault::Unreachable("".into()));
    InDoubt::load(&store_path).resolve(&mut database).unwrap();
    assert_eq!(super::ids(&mut database), [1, 3]);
    assert!(!file.exists(), "the list is removed");
    for invalid in ["", "[[1,1", "[[-1,1]]", "{}"] {
        std::fs::write(&file, invalid).unwrap();
        InDoubt::load(&store_path).resolve(&mut database).unwrap();
        assert!(super::ids(&mut database) == [1, 3] && !file.exists(), "{invalid:?}");
    }
}

#[cfg(feature = "postgres")]
#[test]
fn in_doubt_job_is_not_recovered_at_start() {
    let Some(server) = dwcp_testkit::postgres::Server::new() else { return };
    let url = format!("postgres://dwcp@127.0.0.1:{}/postgres", server.port);
    let state = dwcp_config::State { postgres_url: url, ..dwcp_config::State::default() };
    let backup_path = server.path("control.db");
    let location = Location::Server { server: crate::store::Server::new(&state).unwrap(), backup_path };
    let (mut handle, _) = DatabaseHandle::new(location.clone()).unwrap();
    super::insert(&mut *handle.database, 1..3).unwrap();
    handle.in_doubt().handle_refused(&[(job(2, None), Change::Insert)], &Fault::Unreachable("".into()));
    drop(handle);
    let (_handle, found) = DatabaseHandle::new(location).unwrap();
    let unfinished: Vec<u64> = found.unwrap().unfinished.iter().map(|job| job.id).collect();
    assert_eq!(unfinished, [1]);
}
