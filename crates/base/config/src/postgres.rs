//! `state.postgres_url`: a libpq connection string, as a URI or as `keyword=value` pairs (PostgreSQL manual, "Connection
//! Strings"). The loader validates it and control connects with the result, so both accept the same strings.
//!
//! No error message repeats any part of the input, because a malformed string may contain a password.
mod syntax;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::PathBuf;

use crate::model::State;
use crate::suggest::nearest;
use crate::value::{Value, choices};

/// A validated connection string without a password.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PostgresUrl {
    /// Host names, IP addresses or directories of unix sockets. Never empty.
    pub hosts: Vec<String>,
    /// `hostaddr`: empty, or one address for each host.
    pub addresses: Vec<IpAddr>,
    /// Empty, one port for all hosts, or one for each.
    pub ports: Vec<u16>,
    /// `sslmode`, if given.
    pub ssl_mode: Option<SslMode>,
    /// `sslrootcert`, if given.
    pub root_certificates: Option<RootCertificates>,
    /// `sslcert` and `sslkey`, if given.
    pub client_certificate: Option<ClientCertificate>,
    /// Whether `ssl_min_protocol_version` excludes TLS 1.2.
    pub requires_tls13: bool,
    /// The remaining parameters, under the names that the `postgres` crate uses.
    pub parameters: BTreeMap<&'static str, String>,
    /// Parameters that were given but that control sets itself.
    pub ignored: Vec<&'static str>,
}

choices! {
    /// libpq's `sslmode`.
    pub enum SslMode {
        Disable = "disable",
        Allow = "allow",
        Prefer = "prefer",
        Require = "require",
        VerifyCa = "verify-ca",
        VerifyFull = "verify-full",
    }
}

/// The certificate authorities that may sign the server's certificate.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RootCertificates {
    /// The operating system's trust store (`sslrootcert=system`).
    System,
    /// A PEM file.
    File(PathBuf),
}

/// The PEM files with which the node authenticates to the server.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ClientCertificate {
    /// `sslcert`.
    pub chain: PathBuf,
    /// `sslkey`.
    pub key: PathBuf,
}

/// How the connection is protected, from the URL and `state.postgres_ca_file` together.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PostgresTls {
    /// The effective `sslmode`.
    pub mode: SslMode,
    /// The root certificates, which the `verify-*` modes require. If they are set, the server's certificate chain is
    /// verified in every mode.
    pub roots: Option<RootCertificates>,
}

impl PostgresUrl {
    /// The key that holds the connection string.
    pub const KEY: &str = "state.postgres_url";

    /// Parses and validates a connection string.
    ///
    /// # Errors
    /// The string is malformed, contains a password, or has a parameter that is not supported.
    pub fn parse(text: &str) -> Result<Self, String> {
        let mut url = Self {
            hosts: Vec::new(),
            addresses: Vec::new(),
            ports: Vec::new(),
            ssl_mode: None,
            root_certificates: None,
            client_certificate: None,
            requires_tls13: false,
            parameters: BTreeMap::new(),
            ignored: Vec::new(),
        };
        let (mut chain, mut key) = (None, None);
        for (name, value) in syntax::parameters(text)? {
            match name.as_str() {
                "sslcert" => chain = Some(PathBuf::from(value)),
                "sslkey" => key = Some(PathBuf::from(value)),
                _ => url.set(&name, value)?,
            }
        }
        url.client_certificate = match (chain, key) {
            (Some(chain), Some(key)) => Some(ClientCertificate { chain, key }),
            (None, None) => None,
            _ => return Err("`sslcert` and `sslkey` must be given together".into()),
        };
        if url.hosts.is_empty() {
            url.hosts = url.addresses.iter().map(IpAddr::to_string).collect();
        }
        url.check_hosts()?;
        Ok(url)
    }

    /// Combines the URL with `state.postgres_ca_file`, which means `verify-full` unless the URL asks for `verify-ca`.
    ///
    /// # Errors
    /// The two contradict each other, or a mode that verifies the server has no root certificates.
    pub fn tls(&self, state: &State) -> Result<PostgresTls, String> {
        // As in libpq, `sslmode` does not apply to unix sockets.
        if self.addresses.is_empty() && self.hosts.iter().all(|host| host.starts_with('/')) {
            return Ok(PostgresTls { mode: SslMode::Disable, roots: None });
        }
        if !state.postgres_ca_file.as_os_str().is_empty() {
            let roots = RootCertificates::File(state.postgres_ca_file.clone());
            if self.root_certificates.as_ref().is_some_and(|given| *given != roots) {
                return Err("`sslrootcert` differs from `state.postgres_ca_file`; remove one of them".into());
            }
            let mode = self.ssl_mode.filter(|mode| *mode == SslMode::VerifyCa).unwrap_or(SslMode::VerifyFull);
            return Ok(PostgresTls { mode, roots: Some(roots) });
        }
        let mode = match (&self.root_certificates, self.ssl_mode) {
            (Some(RootCertificates::System), None | Some(SslMode::VerifyFull)) => SslMode::VerifyFull,
            (Some(RootCertificates::System), Some(_)) => {
                return Err("`sslrootcert=system` needs `sslmode=verify-full`".into());
            }
            (None, Some(mode @ (SslMode::VerifyCa | SslMode::VerifyFull))) => {
                return Err(format!(
                    "`sslmode={}` needs a root certificate: add `sslrootcert=FILE` or `sslrootcert=system`, or set \
                     `state.postgres_ca_file`",
                    mode.as_str()
                ));
            }
            (_, mode) => mode.unwrap_or(SslMode::Prefer),
        };
        Ok(PostgresTls { mode, roots: self.root_certificates.clone() })
    }

    fn set(&mut self, name: &str, value: String) -> Result<(), String> {
        let invalid = |expected: &str| format!("`{name}` must be {expected}");
        match name {
            "host" => self.hosts.extend(value.split(',').map(str::to_owned)),
            "hostaddr" => {
                for address in value.split(',') {
                    self.addresses.push(address.parse().map_err(|_| invalid("an IP address"))?);
                }
            }
            "port" => {
                for port in value.split(',') {
                    let port = if port.is_empty() { Ok(DEFAULT_PORT) } else { port.parse() };
                    self.ports.push(port.map_err(|_| invalid("a number up to 65535"))?);
                }
            }
            "sslmode" => {
                let modes = "one of disable, allow, prefer, require, verify-ca, verify-full";
                self.ssl_mode = Some(SslMode::parse(&value).map_err(|_| invalid(modes))?);
            }
            "sslrootcert" => {
                self.root_certificates = match value.as_str() {
                    "" => None,
                    "system" => Some(RootCertificates::System),
                    file => Some(RootCertificates::File(file.into())),
                };
            }
            "ssl_min_protocol_version" => match value.as_str() {
                "TLSv1" | "TLSv1.1" | "TLSv1.2" => self.requires_tls13 = false,
                "TLSv1.3" => self.requires_tls13 = true,
                _ => return Err(invalid("TLSv1.2 or TLSv1.3")),
            },
            "gssencmode" if value == "disable" || value == "prefer" => {}
            "gssencmode" => return Err(invalid("disable or prefer: GSSAPI is not supported")),
            "passfile" => {
                return Err("`passfile` is not supported; use `state.postgres_password_file`".into());
            }
            "keepalives_count" => return self.set_plain("keepalives_retries", value),
            _ => return self.set_plain(name, value),
        }
        Ok(())
    }

    fn set_plain(&mut self, name: &str, value: String) -> Result<(), String> {
        if let Some(ignored) = IGNORED.into_iter().find(|ignored| *ignored == name) {
            self.ignored.push(ignored);
            return Ok(());
        }
        let Some((name, kind)) = PLAIN.iter().find(|(known, _)| *known == name) else {
            let known = || SPECIAL.into_iter().chain(PLAIN.iter().map(|(name, _)| *name));
            return Err(match nearest(name, known()) {
                Some(near) => format!("has an unknown parameter, did you mean `{near}`?"),
                None => {
                    format!(
                        "has an unknown parameter, expected one of {}",
                        known().collect::<Vec<_>>().join(", ")
                    )
                }
            });
        };
        match kind {
            Kind::Number if value.parse::<u32>().is_err() => {
                return Err(format!("`{name}` must be a whole number"));
            }
            Kind::OneOf(words) if !words.contains(&value.as_str()) => {
                return Err(format!("`{name}` must be one of {}", words.join(", ")));
            }
            Kind::Text | Kind::Number | Kind::OneOf(_) => {}
        }
        self.parameters.insert(name, value);
        Ok(())
    }

    fn check_hosts(&self) -> Result<(), String> {
        let count = self.hosts.len();
        if self.hosts.iter().all(String::is_empty) {
            return Err("names no host: write postgres://USER@HOST/DATABASE, or host=/run/postgresql for a unix socket"
                .into());
        }
        if self.ports.len() > 1 && self.ports.len() != count {
            return Err(format!(
                "has {} ports for {count} hosts; give one port, or one for each host",
                self.ports.len()
            ));
        }
        if !self.addresses.is_empty() && self.addresses.len() != count {
            return Err(format!("has {} `hostaddr` values for {count} hosts", self.addresses.len()));
        }
        Ok(())
    }
}

enum Kind {
    Text,
    Number,
    OneOf(&'static [&'static str]),
}

/// Parameters that go to the `postgres` crate unchanged.
const PLAIN: &[(&str, Kind)] = &[
    ("user", Kind::Text),
    ("dbname", Kind::Text),
    ("options", Kind::Text),
    ("channel_binding", Kind::OneOf(&["disable", "prefer", "require"])),
    ("sslnegotiation", Kind::OneOf(&["postgres", "direct"])),
    ("target_session_attrs", Kind::OneOf(&["any", "read-write", "read-only"])),
    ("load_balance_hosts", Kind::OneOf(&["disable", "random"])),
    ("keepalives", Kind::Number),
    ("keepalives_idle", Kind::Number),
    ("keepalives_interval", Kind::Number),
    ("keepalives_retries", Kind::Number),
];
/// Parameters that [`PostgresUrl`] has fields for.
const SPECIAL: [&str; 8] =
    ["host", "hostaddr", "port", "sslmode", "sslrootcert", "sslcert", "sslkey", "ssl_min_protocol_version"];
/// Control sets these itself, so that an unresponsive server cannot block the store for long.
const IGNORED: [&str; 3] = ["application_name", "connect_timeout", "tcp_user_timeout"];
const DEFAULT_PORT: u16 = 5432;
