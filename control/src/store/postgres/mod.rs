//! The PostgreSQL backend. Each database belongs to one node, which a session-level advisory lock enforces. Operations
//! fail while the server is unreachable, and a write counts as stored only once the server has confirmed it.
mod pooler;
mod server;
mod text;
mod tls;
mod values;
mod verifier;

use std::borrow::Cow;
use std::collections::HashMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use postgres::error::SqlState;
use postgres::{Client, Statement};

use super::database::{Database, Fault, Row, Value};
use super::sqlite::Sqlite;
use super::{StoreError, backup, schema};
pub(crate) use server::Server;
use text::Repertoire;
use values::Parameter;

/// Connects, locks the database and migrates it to the newest schema.
///
/// # Errors
/// The database is unusable; the message says what to check.
pub(super) fn open(server: &Server) -> Result<Box<dyn Database>, StoreError> {
    let name = server.name();
    let mut database = Postgres { server: server.clone(), session: None, in_transaction: false };
    database.session().map_err(|fault| StoreError::unusable(&name, &fault).on_server())?;
    schema::migrate(&mut database, &name).map_err(StoreError::on_server)?;
    Ok(Box::new(database))
}

/// A server and the current connection, if any.
struct Postgres {
    server: Server,
    session: Option<Session>,
    /// A transaction is open, so a lost connection must not be replaced until it ends.
    in_transaction: bool,
}

struct Session {
    client: Client,
    repertoire: Repertoire,
    /// The prepared statements of this connection.
    statements: HashMap<String, Statement>,
}

impl Postgres {
    /// Returns the connection, reconnecting if it was lost.
    fn session(&mut self) -> Result<&mut Session, Fault> {
        let is_lost = self.session.as_ref().is_none_or(|session| session.client.is_closed());
        if is_lost {
            self.session = None;
            if self.in_transaction {
                return Err(Fault::Unreachable("the connection was lost during a transaction".into()));
            }
            self.session = Some(Session::open(&self.server)?);
        }
        self.session.as_mut().ok_or_else(|| Fault::Unreachable("there is no connection".into()))
    }

    fn run(&mut self, sql: &str) -> Result<(), Fault> {
        Ok(self.session()?.client.batch_execute(sql)?)
    }

    /// Converts the values of a statement to the form in which they are stored.
    fn parameters<'a>(&mut self, values: &'a [Value]) -> Result<Vec<Parameter<'a>>, Fault> {
        let repertoire = self.session()?.repertoire;
        let mut parameters = Vec::new();
        for value in values {
            parameters.push(Parameter(match value {
                Value::Text(plain) => {
                    Cow::Owned(Value::Text(text::encode(plain, repertoire, || self.is_convertible(plain))?))
                }
                Value::Null | Value::Integer(_) | Value::Bytes(_) => Cow::Borrowed(value),
            }));
        }
        Ok(parameters)
    }

    fn is_convertible(&mut self, plain: &str) -> Result<bool, Fault> {
        if !self.in_transaction {
            return text::survives_conversion(&mut self.session()?.client, plain);
        }
        self.run("SAVEPOINT conversion")?;
        let survives = text::survives_conversion(&mut self.session()?.client, plain)?;
        self.run("ROLLBACK TO conversion; RELEASE conversion")?;
        Ok(survives)
    }
}

impl Session {
    fn open(server: &Server) -> Result<Self, Fault> {
        let mut client = server.connect()?;
        client.batch_execute(SETTINGS)?;
        let repertoire = Repertoire::of(&mut client)?;
        let mut session = Self { client, repertoire, statements: HashMap::new() };
        session.lock()?;
        Ok(session)
    }

    /// Takes the advisory lock. Retries, because the session of a control that was just killed may still hold it.
    fn lock(&mut self) -> Result<(), Fault> {
        let deadline = Instant::now() + LOCK_TIMEOUT;
        loop {
            let row = self.client.query_one("SELECT pg_try_advisory_lock($1)", &[&LOCK])?;
            if row.try_get(0)? {
                return Ok(());
            }
            if Instant::now() >= deadline {
                return Err(Fault::Owned);
            }
            std::thread::sleep(LOCK_RETRY_INTERVAL);
        }
    }

    fn prepared(&mut self, sql: &str) -> Result<Statement, Fault> {
        if let Some(statement) = self.statements.get(sql) {
            return Ok(statement.clone());
        }
        let statement = self.client.prepare(sql)?;
        self.statements.insert(sql.to_owned(), statement.clone());
        Ok(statement)
    }
}

impl Database for Postgres {
    fn execute(&mut self, sql: &str, values: &[Value]) -> Result<u64, Fault> {
        let parameters = self.parameters(values)?;
        let session = self.session()?;
        let statement = session.prepared(sql)?;
        Ok(session.client.execute(&statement, &values::references(&parameters))?)
    }

    fn query(&mut self, sql: &str, values: &[Value]) -> Result<Vec<Row>, Fault> {
        let parameters = self.parameters(values)?;
        let session = self.session()?;
        let statement = session.prepared(sql)?;
        let columns: Arc<[String]> =
            statement.columns().iter().map(|column| column.name().to_owned()).collect();
        let rows = session.client.query(&statement, &values::references(&parameters))?;
        rows.iter().map(|row| values::row(row, &columns)).collect()
    }

    fn begin(&mut self) -> Result<(), Fault> {
        self.run("BEGIN")?;
        self.in_transaction = true;
        Ok(())
    }

    fn commit(&mut self) -> Result<(), Fault> {
        self.run("COMMIT")?;
        self.in_transaction = false;
        Ok(())
    }

    fn rollback(&mut self) {
        // If the connection is lost, the server has already rolled back.
        drop(self.run("ROLLBACK"));
        self.in_transaction = false;
    }

    fn schema_version(&mut self) -> Result<i64, Fault> {
        self.run("CREATE TABLE IF NOT EXISTS dwcp_layout (number BIGINT NOT NULL)")?;
        let rows = self.query("SELECT coalesce(max(number), 0) AS number FROM dwcp_layout", &[])?;
        rows.first().map_or(Ok(0), |row| row.integer("number"))
    }

    fn migrate(&mut self, step: &str, number: usize) -> Result<(), Fault> {
        let step = schema::for_postgres(step);
        let whole = format!(
            "BEGIN; {step}; DELETE FROM dwcp_layout WHERE number >= {number}; \
             INSERT INTO dwcp_layout VALUES ({number}); COMMIT"
        );
        self.run(&whole).inspect_err(|_| self.rollback())
    }

    fn probe(&mut self) -> Result<(), Fault> {
        self.execute("UPDATE dwcp_layout SET number = number", &[]).map(drop)
    }

    fn backup(&mut self, target: &Path) -> Result<(), Fault> {
        let mut file = Sqlite::open(target).map_err(|error| Fault::Refused(error.to_string()))?;
        self.run("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")?;
        self.in_transaction = true;
        let copied = backup::copy_rows(self, &mut file);
        self.rollback();
        copied.and_then(|()| file.checkpoint_and_close())
    }

    fn sync_sequences(&mut self) -> Result<(), Fault> {
        self.run(SYNC_SEQUENCES)
    }
}

/// All connection failures map to `Unreachable`. Server errors are classified by SQLSTATE (PostgreSQL documentation,
/// appendix A: class 57 is "operator intervention", 08 "connection exception", 53 "insufficient resources", 22 "data
/// exception", 23 "integrity constraint violation", 54 "program limit exceeded", and P0 an error that a trigger raises).
impl From<postgres::Error> for Fault {
    fn from(error: postgres::Error) -> Self {
        let Some(db_error) = error.as_db_error() else { return Self::Unreachable(explain(&error)) };
        let text = format!("{} ({})", db_error.message(), db_error.code().code());
        // Statements are prepared once per session, so these errors mean that a pooler swapped the session.
        if [SqlState::DUPLICATE_PSTATEMENT, SqlState::INVALID_SQL_STATEMENT_NAME].contains(db_error.code()) {
            return Self::Refused(format!("{}: {text}", pooler::SHARED_SESSION));
        }
        // This is the only encoding that the server cannot convert to Unicode, so it refuses the login.
        if text.contains("MULE_INTERNAL") {
            return Self::Refused(format!("{text}; create the database with ENCODING 'UTF8'"));
        }
        match &db_error.code().code()[..2] {
            "22" | "23" | "54" | "P0" => Self::Rejected(text),
            "57" | "08" | "53" => Self::Unreachable(text),
            _ => Self::Refused(text),
        }
    }
}

/// Formats an error with its causes, because the outermost error names only the failed step.
fn explain(error: &postgres::Error) -> String {
    let mut text = error.to_string();
    let mut cause = std::error::Error::source(error);
    while let Some(inner) = cause {
        let inner_text = inner.to_string();
        if !text.contains(&inner_text) {
            text = format!("{text}: {inner_text}");
        }
        cause = inner.source();
    }
    text
}

/// The timeouts keep a hung server from blocking the store's thread forever, and commits must be durable.
const SETTINGS: &str = "SET statement_timeout = '20s'; SET lock_timeout = '5s';
    SET idle_in_transaction_session_timeout = '60s'; SET synchronous_commit = on";
/// The key of the advisory lock: "dwcp" in ASCII.
const LOCK: i64 = 0x6477_6370;
const LOCK_TIMEOUT: Duration = Duration::from_secs(5);
const LOCK_RETRY_INTERVAL: Duration = Duration::from_millis(100);
const SYNC_SEQUENCES: &str = "SELECT setval(pg_get_serial_sequence('audit', 'number'),
    coalesce((SELECT max(number) FROM audit), 0) + 1, false);
    SELECT setval(pg_get_serial_sequence('allocations', 'number'),
    coalesce((SELECT max(number) FROM allocations), 0) + 1, false)";
