//! A member's durable state: its identity in the cluster and its replica's records or its excerpt. They are in a separate SQLite file,
//! in WAL mode with a flush on every commit. Concurrent changes share a commit.
//! `dwcp backup` excludes it, because a replica that went back in time could vote twice.
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};

use dwcp_abi::wire::{ExcerptChange, ExcerptEntry, ExcerptKey, ExcerptVersion, LongBytes};
use dwcp_consensus::{Anchor, Bytes, Ed25519, Key, Reader, Wire};
use rusqlite::{Connection, OptionalExtension};

use crate::history::{HISTORY_MAX, SignedRoot};

/// Why the records cannot be used.
#[derive(Debug, thiserror::Error)]
pub enum StoreError {
    /// SQLite or the operating system returned an error.
    #[error(
        "the cluster's records in {file} cannot be used: {reason}. Free disk space or fix the file's permissions"
    )]
    Unusable {
        /// The file.
        file: String,
        /// The underlying error.
        reason: String,
    },
    /// The records are corrupt.
    #[error(
        "the cluster's records in {file} are damaged ({what}): run `dwcp cluster leave --force`, then join again \
         with a token from another member (`dwcp cluster token`), or on the only voter run `dwcp cluster restore`"
    )]
    Damaged {
        /// The file.
        file: String,
        /// The corrupt part.
        what: &'static str,
    },
}

/// This node's identity in its cluster.
#[derive(Debug, Clone)]
pub(crate) struct Identity {
    pub(crate) replica: u16,
    pub(crate) cluster: [u8; 32],
    pub(crate) signing: [u8; 32],
    pub(crate) random: [u8; 32],
    pub(crate) anchor: Anchor,
}

/// The open database.
#[derive(Debug)]
pub(crate) struct Store {
    file: PathBuf,
    connection: Connection,
}

/// One change to the records.
#[derive(Debug)]
pub(crate) enum Change {
    Put(Key, Bytes),
    Remove(Key),
}

/// A value that a member stores in addition to its records.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Note {
    /// On a non-voter: the keys that its only voter has put in escrow.
    SealedKeys = 0,
    /// The name of the member that has proved this voter's state to be outdated.
    Outdated = 1,
    /// The state from which this voter was restored.
    RestorePoint = 2,
}

/// A non-voter's tables of entries. Both have the same columns.
#[derive(Debug, Clone, Copy)]
pub(crate) enum EntryTable {
    Excerpt,
    /// Its proof is its stamp.
    Supplement,
}

impl EntryTable {
    fn name(self) -> &'static str {
        match self {
            Self::Excerpt => "excerpt",
            Self::Supplement => "supplement",
        }
    }
}

impl Store {
    /// Opens a member's records. Returns `None` if this node is not a member.
    pub(crate) fn open(file: &Path) -> Result<Option<(Self, Identity)>, StoreError> {
        if !file.exists() {
            return Ok(None);
        }
        let store = Self { file: file.to_owned(), connection: connect(file)? };
        let row = store.unusable(|connection| {
            let sql = "SELECT replica, cluster, signing, random, anchor FROM identity";
            connection
                .query_row(sql, [], |row| {
                    Ok((row.get(0)?, row.get(1)?, row.get(2)?, row.get(3)?, row.get::<_, Vec<u8>>(4)?))
                })
                .optional()
        })?;
        // The identity is written first and atomically, so a file without one was never used.
        let Some((replica, cluster, signing, random, anchor)) = row else { return Ok(None) };
        let anchor = Anchor::decoded(&anchor).map_err(|_| store.damaged("invalid anchor"))?;
        Ok(Some((store, Identity { replica, cluster, signing, random, anchor })))
    }

    /// Creates the records of a new member, replacing any existing ones.
    pub(crate) fn create(file: &Path, identity: &Identity) -> Result<(), StoreError> {
        remove(file)?;
        let store = Self { file: file.to_owned(), connection: connect(file)? };
        store.unusable(|connection| insert_identity(connection, identity))
    }

    /// Replaces everything with a restored voter's identity and records, atomically.
    pub(crate) fn restore(
        file: &Path,
        identity: &Identity,
        records: &[(Key, Bytes)],
        restore_point: &[u8],
    ) -> Result<(), StoreError> {
        let store = Self { file: file.to_owned(), connection: connect(file)? };
        store.unusable(|connection| {
            let transaction = connection.unchecked_transaction()?;
            transaction.execute("DELETE FROM identity", [])?;
            transaction.execute_batch(DELETE_STATE)?;
            insert_identity(&transaction, identity)?;
            for (key, value) in records {
                transaction.execute(PUT_RECORD, (key.encoded(), checksum(value), &value[..]))?;
            }
            transaction.execute(PUT_NOTE, (Note::RestorePoint as u8, restore_point))?;
            transaction.commit()
        })
    }

    pub(crate) fn note(&self, note: Note) -> Result<Option<Vec<u8>>, StoreError> {
        let sql = "SELECT value FROM notes WHERE kind = ?1";
        self.unusable(|connection| connection.query_row(sql, [note as u8], |row| row.get(0)).optional())
    }

    pub(crate) fn put_note(&self, note: Note, value: &[u8]) -> Result<(), StoreError> {
        self.unusable(|connection| connection.execute(PUT_NOTE, (note as u8, value)).map(drop))
    }

    /// The roots that this voter has signed, oldest first.
    pub(crate) fn signed_roots(&self) -> Result<Vec<SignedRoot>, StoreError> {
        let sql =
            "SELECT after_epoch, after_revision, epoch, revision, root FROM signed_roots ORDER BY number";
        self.unusable(|connection| {
            let mut statement = connection.prepare(sql)?;
            let rows = statement.query_map([], |row| {
                let number = |column: usize| row.get(column).map(i64::cast_unsigned);
                let after = ExcerptVersion { epoch: number(0)?, revision: number(1)? };
                let version = ExcerptVersion { epoch: number(2)?, revision: number(3)? };
                Ok(SignedRoot { after, version, root: row.get(4)? })
            })?;
            rows.collect()
        })
    }

    /// Adds a root, and deletes the oldest one if there are too many.
    pub(crate) fn add_signed_root(&self, entry: &SignedRoot) -> Result<(), StoreError> {
        let SignedRoot { after, version, root } = entry;
        let numbers = [after.epoch, after.revision, version.epoch, version.revision].map(u64::cast_signed);
        self.unusable(|connection| {
            let transaction = connection.unchecked_transaction()?;
            let insert = "INSERT INTO signed_roots VALUES (NULL, ?1, ?2, ?3, ?4, ?5)";
            transaction.execute(insert, (numbers[0], numbers[1], numbers[2], numbers[3], root))?;
            let expired = transaction.last_insert_rowid() - HISTORY_MAX as i64;
            transaction.execute("DELETE FROM signed_roots WHERE number <= ?1", [expired])?;
            transaction.commit()
        })
    }

    /// Opens the records of a node that is known to be a member.
    pub(crate) fn open_existing(file: &Path) -> Result<Self, StoreError> {
        let missing = || StoreError::Damaged { file: file.display().to_string(), what: "no identity" };
        Ok(Self::open(file)?.ok_or_else(missing)?.0)
    }

    /// Gives the member another replica ID and first epoch, and deletes the state of its old role, all atomically.
    pub(crate) fn change_role(&self, replica: u16, anchor: &Anchor) -> Result<(), StoreError> {
        self.unusable(|connection| {
            let transaction = connection.unchecked_transaction()?;
            transaction
                .execute("UPDATE identity SET replica = ?1, anchor = ?2", (replica, anchor.encoded()))?;
            transaction.execute_batch(DELETE_STATE)?;
            transaction.commit()
        })
    }

    /// Passes each entry of a non-voter's table to `apply`. Returns the proof, which the caller must verify.
    pub(crate) fn read_entries(
        &self,
        table: EntryTable,
        mut apply: impl FnMut(&ExcerptChange<'_>),
    ) -> Result<Vec<u8>, StoreError> {
        let rows: Vec<(u8, Vec<u8>, Vec<u8>)> = self.unusable(|connection| {
            let mut statement =
                connection.prepare(&format!("SELECT section, key, value FROM {}", table.name()))?;
            let rows = statement.query_map([], |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?)))?;
            rows.collect()
        })?;
        let mut proof = Vec::new();
        for (section, key, value) in rows {
            if section == PROOF_SECTION {
                proof = value;
            } else {
                let name = ExcerptKey { section, key: &key };
                apply(&ExcerptChange::Put(ExcerptEntry { name, value: LongBytes(&value) }));
            }
        }
        Ok(proof)
    }

    /// Changes the entries of a table and replaces their proof, atomically.
    pub(crate) fn commit_entries<'a>(
        &self,
        table: EntryTable,
        changes: impl Iterator<Item = ExcerptChange<'a>>,
        proof: &[u8],
    ) -> Result<(), StoreError> {
        self.unusable(|connection| {
            let transaction = connection.unchecked_transaction()?;
            let table = table.name();
            let put = format!("INSERT OR REPLACE INTO {table} (section, key, value) VALUES (?1, ?2, ?3)");
            let mut put = connection.prepare_cached(&put)?;
            let mut delete =
                connection.prepare_cached(&format!("DELETE FROM {table} WHERE section = ?1 AND key = ?2"))?;
            for change in changes {
                match change {
                    ExcerptChange::Clear(_) => connection.execute(&format!("DELETE FROM {table}"), [])?,
                    ExcerptChange::Put(ExcerptEntry { name, value }) => {
                        put.execute((name.section, name.key, value.0))?
                    }
                    ExcerptChange::Delete(name) => delete.execute((name.section, name.key))?,
                };
            }
            put.execute((PROOF_SECTION, &b"proof"[..], proof))?;
            transaction.commit()
        })
    }

    /// Reads and verifies all records.
    pub(crate) fn records(&self) -> Result<Vec<(Key, Vec<u8>)>, StoreError> {
        let rows: Vec<(Vec<u8>, Vec<u8>, Vec<u8>)> = self.unusable(|connection| {
            let mut statement = connection.prepare("SELECT key, sum, value FROM records")?;
            let rows = statement.query_map([], |row| Ok((row.get(0)?, row.get(1)?, row.get(2)?)))?;
            rows.collect()
        })?;
        let sound = rows.into_iter().map(|(key, sum, value)| {
            let key = Key::decoded(&key).map_err(|_| self.damaged("invalid record key"))?;
            let is_intact = checksum(&value)[..] == sum[..];
            if is_intact { Ok((key, value)) } else { Err(self.damaged("checksum mismatch")) }
        });
        sound.collect()
    }

    /// Commits the changes atomically and durably.
    pub(crate) fn commit(&mut self, changes: &[Change]) -> Result<(), StoreError> {
        let file = self.file.display().to_string();
        let commit = |connection: &mut Connection| {
            let transaction = connection.transaction()?;
            {
                let mut put = transaction.prepare_cached(PUT_RECORD)?;
                let mut remove = transaction.prepare_cached("DELETE FROM records WHERE key = ?1")?;
                for change in changes {
                    match change {
                        Change::Put(key, value) => {
                            put.execute((key.encoded(), checksum(value), &value[..]))?
                        }
                        Change::Remove(key) => remove.execute([key.encoded()])?,
                    };
                }
            }
            transaction.commit()
        };
        commit(&mut self.connection)
            .map_err(|error: rusqlite::Error| StoreError::Unusable { file, reason: error.to_string() })
    }

    /// Reserves space for a full disk, as far as that is possible. The records do not depend on it.
    pub(crate) fn reserve(&self) {
        if let Err(error) = crate::reserve::maintain(&self.connection, &self.file) {
            tracing::debug!(component = "acp", %error, "cannot reserve space for the cluster's records");
        }
    }

    fn unusable<T>(
        &self,
        work: impl FnOnce(&Connection) -> Result<T, rusqlite::Error>,
    ) -> Result<T, StoreError> {
        let file = self.file.display().to_string();
        work(&self.connection).map_err(|error| StoreError::Unusable { file, reason: error.to_string() })
    }

    pub(crate) fn damaged(&self, what: &'static str) -> StoreError {
        StoreError::Damaged { file: self.file.display().to_string(), what }
    }
}

impl Drop for Store {
    fn drop(&mut self) {
        // This fails whenever another connection is open, which then keeps the log in its turn.
        if let Err(error) = crate::reserve::keep_log(&self.connection, &self.file) {
            tracing::trace!(component = "acp", %error, "the log of the cluster's records is left to SQLite");
        }
    }
}

/// Deletes the records, which ends this node's membership.
pub(crate) fn remove(file: &Path) -> Result<(), StoreError> {
    for suffix in ["", "-wal", "-shm"] {
        let mut name = file.as_os_str().to_owned();
        name.push(suffix);
        match std::fs::remove_file(&name) {
            Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                let (file, reason) = (file.display().to_string(), error.to_string());
                return Err(StoreError::Unusable { file, reason });
            }
            _ => {}
        }
    }
    Ok(())
}

fn connect(file: &Path) -> Result<Connection, StoreError> {
    let open = || -> Result<Connection, Box<dyn std::error::Error>> {
        let connection = Connection::open(file)?;
        // The file contains secret keys.
        std::fs::set_permissions(file, std::fs::Permissions::from_mode(0o600))?;
        connection.pragma_update(None, "journal_mode", "WAL")?;
        connection.pragma_update(None, "synchronous", "FULL")?;
        connection.execute_batch(TABLES)?;
        Ok(connection)
    };
    open()
        .map_err(|error| StoreError::Unusable { file: file.display().to_string(), reason: error.to_string() })
}

fn insert_identity(connection: &Connection, identity: &Identity) -> Result<(), rusqlite::Error> {
    let sql = "INSERT INTO identity (replica, cluster, signing, random, anchor) VALUES (?1, ?2, ?3, ?4, ?5)";
    let Identity { replica, cluster, signing, random, anchor } = identity;
    connection.execute(sql, (replica, cluster, signing, random, anchor.encoded())).map(drop)
}

fn checksum(value: &[u8]) -> [u8; 16] {
    let mut sum = [0; 16];
    sum.copy_from_slice(&blake3::hash(value).as_bytes()[..16]);
    sum
}

/// Each record has a checksum. A corrupt record is an error and is never skipped, because a forgotten vote could be
/// cast twice.
const TABLES: &str = "CREATE TABLE IF NOT EXISTS identity (
    replica INTEGER NOT NULL,
    cluster BLOB NOT NULL,
    signing BLOB NOT NULL,
    random BLOB NOT NULL,
    anchor BLOB NOT NULL
) STRICT;
CREATE TABLE IF NOT EXISTS records (
    key BLOB PRIMARY KEY,
    sum BLOB NOT NULL,
    value BLOB NOT NULL
) STRICT, WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS excerpt (
    section INTEGER NOT NULL,
    key BLOB NOT NULL,
    value BLOB NOT NULL,
    PRIMARY KEY (section, key)
) STRICT, WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS supplement (
    section INTEGER NOT NULL,
    key BLOB NOT NULL,
    value BLOB NOT NULL,
    PRIMARY KEY (section, key)
) STRICT, WITHOUT ROWID;
CREATE TABLE IF NOT EXISTS notes (
    kind INTEGER PRIMARY KEY,
    value BLOB NOT NULL
) STRICT;
CREATE TABLE IF NOT EXISTS signed_roots (
    number INTEGER PRIMARY KEY,
    after_epoch INTEGER NOT NULL,
    after_revision INTEGER NOT NULL,
    epoch INTEGER NOT NULL,
    revision INTEGER NOT NULL,
    root BLOB NOT NULL
) STRICT";
const DELETE_STATE: &str = "DELETE FROM records; DELETE FROM excerpt; DELETE FROM supplement; DELETE FROM notes; DELETE FROM signed_roots";
const PUT_RECORD: &str = "INSERT OR REPLACE INTO records (key, sum, value) VALUES (?1, ?2, ?3)";
const PUT_NOTE: &str = "INSERT OR REPLACE INTO notes (kind, value) VALUES (?1, ?2)";
/// The row of an [`EntryTable`] that holds the proof has this section.
const PROOF_SECTION: u8 = u8::MAX;

/// Decodes and validates an anchor from another member.
pub(crate) fn read_anchor(bytes: &[u8]) -> Option<Anchor> {
    let mut reader = Reader::new(bytes);
    let anchor = Anchor::read(&mut reader).ok()?;
    let has_keys = anchor.epoch_config.members.iter().all(|member| Ed25519::are_valid_keys(&member.keys));
    (reader.left() == 0 && anchor.epoch_config.is_valid() && has_keys).then_some(anchor)
}

#[cfg(test)]
mod tests {
    use super::*;
    use dwcp_consensus::{Digest, EpochConfig, Member, ProtocolKind, ReplicaId};

    fn identity() -> Identity {
        let member = Member { replica: ReplicaId(0), keys: ([1; 32], [2; 32]), about: b"x"[..].into() };
        let epoch_config = EpochConfig::new(0, ProtocolKind::Pbft, vec![member], None).unwrap();
        let anchor = Anchor { epoch_config, position: 0, origin: Digest::default() };
        Identity { replica: 0, cluster: [3; 32], signing: [4; 32], random: [5; 32], anchor }
    }

    #[test]
    fn a_closed_database_keeps_the_space_of_its_log_but_is_complete_without_it() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("cluster.db");
        let open = || Store::open(&file).unwrap().unwrap().0;
        Store::create(&file, &identity()).unwrap();
        let first = open();
        first.reserve();
        // A connection that is not the last one leaves the log to the others.
        drop(open());
        first.put_note(Note::RestorePoint, b"old").unwrap();
        drop(first);
        assert!(std::fs::metadata(directory.path().join("cluster.db-wal")).unwrap().len() >= 4 << 20);

        let copy = std::fs::read(&file).unwrap();
        open().put_note(Note::RestorePoint, b"new").unwrap();
        assert_eq!(open().note(Note::RestorePoint).unwrap().unwrap(), b"new");
        std::fs::write(&file, copy).unwrap();
        assert_eq!(open().note(Note::RestorePoint).unwrap().unwrap(), b"old");
    }

    #[test]
    fn records_round_trip_and_corruption_is_detected() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("cluster.db");
        assert!(Store::open(&file).unwrap().is_none());
        Store::create(&file, &identity()).unwrap();
        let (mut store, found) = Store::open(&file).unwrap().unwrap();
        assert_eq!((found.replica, found.cluster, found.anchor), (0, [3; 32], identity().anchor));
        let votes = Key::Protocol { kind: 2, number: 7 };
        store
            .commit(&[Change::Put(Key::Epoch, vec![1].into()), Change::Put(votes, vec![2; 100_000].into())])
            .unwrap();
        store.commit(&[Change::Put(votes, vec![3].into()), Change::Remove(Key::StableCheckpoint)]).unwrap();
        drop(store);
        let (store, _) = Store::open(&file).unwrap().unwrap();
        let mut records = store.records().unwrap();
        records.sort();
        assert_eq!(records, [(votes, vec![3]), (Key::Epoch, vec![1])]);
        store.connection.execute("UPDATE records SET value = x'09' WHERE value = x'03'", []).unwrap();
        assert!(matches!(store.records(), Err(StoreError::Damaged { .. })));
        drop(store);
        remove(&file).unwrap();
        assert!(Store::open(&file).unwrap().is_none());
    }
}
