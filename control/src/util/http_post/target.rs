//! Where to post, and with which credentials and headers.
use anyhow::{Context as _, Result, bail, ensure};
use base64::Engine as _;
use hyper::Uri;
use hyper::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use percent_encoding::percent_decode_str;
use tokio::io::AsyncReadExt as _;

/// A URL, and the headers that the operator wants to send to it.
pub(super) struct Target {
    pub(super) url: Url,
    pub(super) headers: HeaderMap,
}

impl Target {
    /// Reads the file that `setting` names, or else parses `setting` itself. The file is read for every request, so a
    /// credential can be replaced without a reload.
    pub(super) async fn load(setting: &str) -> Result<Self> {
        if !setting.starts_with('/') {
            return Self::parse(setting);
        }
        let read = async {
            let mut text = String::new();
            tokio::fs::File::open(setting).await?.take(FILE_BYTES_MAX + 1).read_to_string(&mut text).await?;
            ensure!(text.len() as u64 <= FILE_BYTES_MAX, "the file has more than {FILE_BYTES_MAX} bytes");
            Self::parse(&text)
        };
        // The setting may be a URL that lacks its beginning.
        read.await.context("cannot use the file that the setting names")
    }

    /// The first line is the URL, and each further line is a header.
    pub(super) fn parse(text: &str) -> Result<Self> {
        let mut lines = text.lines().map(str::trim).zip(1..).filter(|(line, _)| !line.is_empty());
        let url = Url::parse(lines.next().map_or("", |(line, _)| line))?;
        let mut headers = HeaderMap::new();
        for (line, number) in lines {
            let Some((name, value)) = header(line) else {
                bail!("line {number} is not a header; write `Name: value`")
            };
            ensure!(!RESERVED.contains(&name.as_str()), "remove line {number}: the node sets {name} itself");
            headers.append(name, value);
        }
        if let Some(credentials) = &url.credentials {
            ensure!(
                !headers.contains_key(AUTHORIZATION),
                "give either a user in the URL or an Authorization header"
            );
            headers.insert(AUTHORIZATION, credentials.clone());
        }
        Ok(Self { url, headers })
    }

    /// Replaces each word of `text` that also occurs in the URL's path or query, or in the value of a header.
    pub(super) fn redact(&self, text: &str) -> String {
        let is_separator = |character: char| !character.is_ascii_alphanumeric();
        let values = self.headers.values().filter_map(|value| value.to_str().ok());
        let secrets: Vec<&str> = values
            .chain([self.url.path_and_query.as_str()])
            .flat_map(|value| value.split(is_separator))
            .collect();
        let mut redacted = String::new();
        for piece in text.split_inclusive(is_separator) {
            let word = piece.trim_end_matches(is_separator);
            redacted += if !word.is_empty() && secrets.contains(&word) { "***" } else { word };
            redacted += &piece[word.len()..];
        }
        redacted
    }
}

fn header(line: &str) -> Option<(HeaderName, HeaderValue)> {
    let (name, value) = line.split_once(':')?;
    Some((name.parse().ok()?, value.trim().parse().ok()?))
}

/// The parts of an `http` or `https` URL.
pub(super) struct Url {
    pub(super) is_tls: bool,
    /// An IPv6 address has no brackets here.
    pub(super) host: String,
    pub(super) port: u16,
    /// The host and the optional port as they were written, without credentials.
    pub(super) authority: String,
    pub(super) path_and_query: String,
    /// `USER:PASSWORD@`, as a header value for Basic authentication (RFC 7617).
    pub(super) credentials: Option<HeaderValue>,
}

impl Url {
    pub(super) fn parse(text: &str) -> Result<Self> {
        let uri: Uri = text.parse().context("invalid URL")?;
        let is_tls = uri.scheme_str() == Some("https");
        let (Some("http" | "https"), Some(authority)) = (uri.scheme_str(), uri.authority()) else {
            bail!("the URL must start with http:// or https://")
        };
        let (user, server) = match authority.as_str().rsplit_once('@') {
            Some((user, server)) => (Some(user), server),
            None => (None, authority.as_str()),
        };
        // A slash in a password ends the authority early, and the start of the password then looks like a port.
        let has_port = server != authority.host();
        let port = match authority.port_u16() {
            Some(port) => port,
            None if has_port => bail!("the URL's port is invalid; in a password, write / as %2F"),
            None if is_tls => 443,
            None => 80,
        };
        let query = uri.query().map(|query| format!("?{query}")).unwrap_or_default();
        Ok(Self {
            is_tls,
            host: authority.host().trim_matches(['[', ']']).to_owned(),
            port,
            authority: server.to_owned(),
            path_and_query: format!("{}{query}", uri.path()),
            credentials: user.map(basic_credentials).transpose()?,
        })
    }

    /// The scheme, the host and the port, which are not secret.
    pub(super) fn origin(&self) -> Result<Uri> {
        let scheme = if self.is_tls { "https" } else { "http" };
        Ok(format!("{scheme}://{}", self.host_and_port()).parse()?)
    }

    pub(super) fn host_and_port(&self) -> String {
        let Self { host, port, .. } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }
}

fn basic_credentials(user_information: &str) -> Result<HeaderValue> {
    let (user, password) = user_information.split_once(':').unwrap_or((user_information, ""));
    let pair: Vec<u8> = percent_decode_str(user).chain(*b":").chain(percent_decode_str(password)).collect();
    Ok(format!("Basic {}", base64::engine::general_purpose::STANDARD.encode(pair)).parse()?)
}

/// The headers that describe the body or the connection.
const RESERVED: [&str; 6] =
    ["connection", "content-encoding", "content-length", "content-type", "host", "transfer-encoding"];
const FILE_BYTES_MAX: u64 = 16 << 10;
