//! Connects to the configured PostgreSQL server, following libpq's `sslmode`. The password and the certificates are
//! read at every connection, so that they can be replaced without a restart.
use std::error::Error as _;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::{Arc, Weak, mpsc};
use std::time::Duration;

use dwcp_config::{PostgresTls, PostgresUrl, SslMode, State};
use postgres::Client;
use postgres::config::SslMode as Encryption;
use postgres::error::SqlState;

use super::{pooler, tls};
use crate::store::database::Fault;

/// The server and how to connect to it.
#[derive(Debug, Clone)]
pub(crate) struct Server {
    settings: Arc<Settings>,
}

#[derive(Debug)]
struct Settings {
    url: PostgresUrl,
    tls: PostgresTls,
    password_file: Option<PathBuf>,
    /// Alive while a thread is connecting.
    attempt: std::sync::Mutex<Weak<()>>,
}

impl Server {
    /// Takes the `state` section.
    ///
    /// # Errors
    /// The URL is invalid, which the configuration loader has already ruled out.
    pub(crate) fn new(state: &State) -> Result<Self, String> {
        let url = PostgresUrl::parse(&state.postgres_url)?;
        let tls = url.tls(state)?;
        let password_file =
            Some(state.postgres_password_file.clone()).filter(|path| !path.as_os_str().is_empty());
        Ok(Self { settings: Arc::new(Settings { url, tls, password_file, attempt: Default::default() }) })
    }

    /// The first host and the database, for messages.
    pub(crate) fn name(&self) -> String {
        let url = &self.settings.url;
        let host = url.hosts.first().map_or("", String::as_str);
        format!("{host}/{}", url.parameters.get("dbname").map_or("", String::as_str))
    }

    /// Opens a session that no other client shares.
    pub(super) fn connect(&self) -> Result<Client, Fault> {
        let hosts = u32::try_from(self.settings.url.hosts.len()).unwrap_or(1);
        self.connect_within(CONNECT_TIMEOUT * hosts + LOGIN_TIMEOUT)
    }

    /// The `postgres` crate limits only the TCP handshake, so a server that accepts and then stays silent would keep
    /// control from starting. The attempt therefore runs on a thread, and only one such thread exists at a time.
    fn connect_within(&self, timeout: Duration) -> Result<Client, Fault> {
        let silent =
            || Fault::Unreachable(format!("the login did not complete within {} s", timeout.as_secs()));
        let mut attempt = self.settings.attempt.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
        if attempt.strong_count() > 0 {
            return Err(silent());
        }
        let running = Arc::new(());
        *attempt = Arc::downgrade(&running);
        let (settings, (sender, result)) = (Arc::clone(&self.settings), mpsc::channel());
        let thread = std::thread::Builder::new().name("postgres-login".into()).spawn(move || {
            let client = settings.connect();
            drop(running);
            // After a timeout there is no receiver, and dropping the client closes the connection.
            drop(sender.send(client));
        });
        thread.map_err(|error| Fault::Unreachable(format!("cannot start a thread: {error}")))?;
        result.recv_timeout(timeout).map_err(|_| silent())?
    }
}

impl Settings {
    fn connect(&self) -> Result<Client, Fault> {
        let mut config = self.client_config()?;
        let connector = tls::connector(&self.url, &self.tls).map_err(Fault::Refused)?;
        let (first, second) = match self.tls.mode {
            SslMode::Disable => (Encryption::Disable, None),
            SslMode::Allow => (Encryption::Disable, Some(Encryption::Require)),
            SslMode::Prefer => (Encryption::Prefer, Some(Encryption::Disable)),
            SslMode::Require | SslMode::VerifyCa | SslMode::VerifyFull => (Encryption::Require, None),
        };
        let mut attempt =
            |mode| postgres::Config::from(config.ssl_mode(mode).clone()).connect(connector.clone());
        let mut client = match (attempt(first), second) {
            (Err(error), Some(second)) if may_depend_on_tls(&error) => {
                let first_fault = Fault::from(error);
                let client = attempt(second).map_err(|_| first_fault.clone())?;
                if second == Encryption::Disable {
                    let error = first_fault.to_string();
                    tracing::warn!(
                        component = "store",
                        error,
                        "TLS failed; sslmode=prefer connected without it"
                    );
                }
                client
            }
            (result, _) => result?,
        };
        pooler::expect_own_session(&mut client, &config, connector)?;
        Ok(client)
    }

    fn client_config(&self) -> Result<tokio_postgres::Config, Fault> {
        let quoted = |(name, value): (&&str, &String)| {
            format!("{name}='{}' ", value.replace('\\', r"\\").replace('\'', r"\'"))
        };
        let mut config: tokio_postgres::Config =
            self.url.parameters.iter().map(quoted).collect::<String>().parse()?;
        for host in &self.url.hosts {
            config.host(host);
        }
        for address in &self.url.addresses {
            config.hostaddr(*address);
        }
        for port in &self.url.ports {
            config.port(*port);
        }
        config.connect_timeout(CONNECT_TIMEOUT).tcp_user_timeout(SILENCE_MAX).application_name("dwcp");
        if let Some(file) = &self.password_file {
            let password = std::fs::read_to_string(file)
                .map_err(|error| Fault::Unreachable(format!("{} cannot be read: {error}", file.display())))?;
            config.password(password.trim_end_matches(['\r', '\n']));
        }
        Ok(config)
    }
}

/// Whether a retry with TLS toggled could succeed, because `pg_hba.conf` rejected this connection or the handshake
/// failed.
fn may_depend_on_tls(error: &postgres::Error) -> bool {
    if let Some(code) = error.code() {
        return *code == SqlState::INVALID_AUTHORIZATION_SPECIFICATION;
    }
    let cause = error.source().and_then(|cause| cause.downcast_ref::<io::Error>());
    cause.is_some_and(|cause| {
        use ErrorKind::{ConnectionReset, InvalidData, InvalidInput, UnexpectedEof};
        matches!(cause.kind(), InvalidData | InvalidInput | UnexpectedEof | ConnectionReset)
    })
}

const CONNECT_TIMEOUT: Duration = Duration::from_secs(3);
/// The timeout for the TLS handshake, authentication and the pooler check together.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(20);
/// Data that stays unacknowledged for this long means that the server is gone.
const SILENCE_MAX: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    fn server(url: &str) -> Server {
        Server::new(&State { postgres_url: url.into(), ..State::default() }).unwrap()
    }

    #[test]
    fn the_client_takes_every_parameter_that_validation_accepts() {
        let server = server(
            r"host=a,/run/b port=1,2 user=u dbname='it\'s \\ x' options='-c a=b' channel_binding=require
              sslnegotiation=direct target_session_attrs=read-write load_balance_hosts=random keepalives=1
              keepalives_idle=2 keepalives_interval=3 keepalives_count=4",
        );
        let config = server.settings.client_config().unwrap();
        assert_eq!((config.get_dbname(), config.get_ports()), (Some(r"it's \ x"), &[1, 2][..]));
        assert_eq!((config.get_options(), config.get_keepalives_retries()), (Some("-c a=b"), Some(4)));
        assert_eq!(server.name(), r"a/it's \ x");
    }

    #[test]
    fn a_silent_server_times_out_and_gets_only_one_connection() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let server = server(&format!("postgres://dwcp@{}/dwcp", listener.local_addr().unwrap()));
        for _ in 0..2 {
            let fault = server.connect_within(Duration::from_millis(100)).err().unwrap();
            assert!(fault.to_string().contains("did not complete"), "{fault}");
        }
        let _first = listener.accept().unwrap();
        listener.set_nonblocking(true).unwrap();
        assert_eq!(listener.accept().unwrap_err().kind(), ErrorKind::WouldBlock);
    }
}
