//! One HTTP/1.1 exchange: connect, send a request, and read a response of bounded size.
use http_body_util::{BodyExt, Full, LengthLimitError, Limited};
use hyper::body::{Body, Bytes, Incoming};
use hyper::client::conn::http1;
use hyper::header::{ACCEPT, AUTHORIZATION, CONTENT_TYPE, HOST, HeaderValue};
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpStream, UnixStream};

use super::{ClientError, Endpoint, Login, from_json};
use crate::Problem;

/// Connects, sends one request with an optional JSON body, and waits for the response head.
pub(super) async fn open(
    endpoint: &Endpoint,
    method: Method,
    path: &str,
    body: Option<Vec<u8>>,
) -> Result<Response<Incoming>, ClientError> {
    open_as(endpoint, method, path, "application/json", body).await
}

/// Like [`open`], but sends the client's timeout (RFC 7240 section 4.3), so that the daemon can explain a delay
/// before the caller gives up. A request with an idempotency `key` takes effect only once, however often it is sent.
pub(super) async fn open_within(
    client: &super::Client,
    key: Option<&str>,
    method: Method,
    path: &str,
    body: Option<Vec<u8>>,
) -> Result<Response<Incoming>, ClientError> {
    let endpoint = &client.endpoint;
    let mut request = request(endpoint, method, path, "application/json", body)?;
    if client.accepts_partial_roster {
        request.headers_mut().insert(crate::PARTIAL_ROSTER_HEADER, HeaderValue::from_static("true"));
    }
    if let Some(key) = key {
        // The daemon validates the key's characters.
        let key =
            HeaderValue::from_bytes(key.as_bytes()).map_err(|error| ClientError::Address(error.into()))?;
        request.headers_mut().insert("idempotency-key", key);
    }
    // Leave time for the response to arrive.
    let seconds = client.timeout.as_secs().saturating_sub(1);
    if seconds > 0 {
        let wait = HeaderValue::try_from(format!("wait={seconds}"));
        let wait = wait.map_err(|error| ClientError::Address(error.into()))?;
        request.headers_mut().insert("prefer", wait);
    }
    send_to(endpoint, request).await
}

/// Like [`open`], with a body of another content type.
pub(super) async fn open_as(
    endpoint: &Endpoint,
    method: Method,
    path: &str,
    content_type: &'static str,
    body: Option<Vec<u8>>,
) -> Result<Response<Incoming>, ClientError> {
    send_to(endpoint, request(endpoint, method, path, content_type, body)?).await
}

/// Posts a body that is produced while it is sent, and waits for the response head.
pub(super) async fn upload(
    endpoint: &Endpoint,
    path: &str,
    body: impl RequestBody,
) -> Result<Response<Incoming>, ClientError> {
    let head = request(endpoint, Method::POST, path, "application/octet-stream", Some(Vec::new()))?;
    send_to(endpoint, head.map(|_| body)).await
}

/// A body that hyper can send from its own task.
pub(super) trait RequestBody:
    Body<Data = Bytes, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Send + 'static
{
}

impl<B> RequestBody for B where
    B: Body<Data = Bytes, Error: Into<Box<dyn std::error::Error + Send + Sync>>> + Send + 'static
{
}

async fn send_to(
    endpoint: &Endpoint,
    request: Request<impl RequestBody>,
) -> Result<Response<Incoming>, ClientError> {
    match endpoint {
        Endpoint::Unix(socket) => match UnixStream::connect(socket).await {
            Ok(stream) => exchange(stream, request).await,
            Err(source) => Err(connect_error(endpoint, source)),
        },
        Endpoint::Tcp(authority) => match TcpStream::connect(authority.as_str()).await {
            Ok(stream) => exchange(stream, request).await,
            Err(source) => Err(connect_error(endpoint, source)),
        },
        Endpoint::Https(https) => match TcpStream::connect(https.authority.as_str()).await {
            Ok(stream) => exchange(https.secure(stream).await?, request).await,
            Err(source) => Err(connect_error(endpoint, source)),
        },
    }
}

/// A complete response in memory.
#[derive(Debug)]
pub(super) struct Reply {
    status: StatusCode,
    body: Bytes,
}

impl Reply {
    /// Reads the body, at most [`BODY_BYTES_MAX`].
    pub(super) async fn read(response: Response<Incoming>) -> Result<Self, ClientError> {
        let status = response.status();
        let limited = Limited::new(response.into_body(), BODY_BYTES_MAX);
        let body = match limited.collect().await {
            Ok(collected) => collected.to_bytes(),
            Err(error) => match error.downcast::<hyper::Error>() {
                Ok(error) => return Err(ClientError::Lost(*error)),
                Err(error) => {
                    debug_assert!(error.is::<LengthLimitError>());
                    return Err(ClientError::TooLong { bytes_max: BODY_BYTES_MAX });
                }
            },
        };
        Ok(Self { status, body })
    }

    /// Parses the body as JSON if the status is one of `expected`.
    pub(super) fn parse_with<T: DeserializeOwned>(self, expected: &[StatusCode]) -> Result<T, ClientError> {
        if !expected.contains(&self.status) {
            return Err(self.into_error());
        }
        from_json(&self.body)
    }

    /// Returns the body as text if the status is 200.
    pub(super) fn text(self) -> Result<String, ClientError> {
        String::from_utf8(self.bytes()?).map_err(|_| ClientError::Utf8)
    }

    /// Returns the body if the status is 200.
    pub(super) fn bytes(self) -> Result<Vec<u8>, ClientError> {
        if self.status != StatusCode::OK {
            return Err(self.into_error());
        }
        Ok(self.body.into())
    }

    /// Returns the problem that the body describes, or else an error with only the HTTP status.
    pub(super) fn into_error(self) -> ClientError {
        match serde_json::from_slice::<Problem>(&self.body) {
            Ok(problem) => ClientError::Refused(Box::new(problem)),
            Err(_not_a_problem) => ClientError::Status { status: self.status.as_u16() },
        }
    }
}

fn request(
    endpoint: &Endpoint,
    method: Method,
    path: &str,
    content_type: &'static str,
    body: Option<Vec<u8>>,
) -> Result<Request<Full<Bytes>>, ClientError> {
    let (host, login) = match endpoint {
        Endpoint::Unix(_) => ("localhost", None),
        Endpoint::Tcp(authority) => (authority.as_str(), None),
        Endpoint::Https(https) => (https.authority.as_str(), https.login.as_ref()),
    };
    let mut builder = Request::builder().method(method).uri(path).header(HOST, host).header(ACCEPT, "*/*");
    if let Some(Login::Bearer(text)) = login {
        builder = builder.header(AUTHORIZATION, format!("Bearer {text}"));
    }
    if body.is_some() {
        builder = builder.header(CONTENT_TYPE, content_type);
    }
    builder.body(Full::new(Bytes::from(body.unwrap_or_default()))).map_err(ClientError::Address)
}

async fn exchange<S>(stream: S, request: Request<impl RequestBody>) -> Result<Response<Incoming>, ClientError>
where
    S: AsyncRead + AsyncWrite + Unpin + Send + 'static,
{
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await.map_err(ClientError::Lost)?;
    // The task ends with the connection: after the response, or when its body is dropped. Its errors reach the caller
    // through the request or the body.
    tokio::spawn(connection);
    sender.send_request(request).await.map_err(ClientError::Lost)
}

fn connect_error(endpoint: &Endpoint, source: std::io::Error) -> ClientError {
    let endpoint = endpoint.clone();
    if source.kind() == std::io::ErrorKind::PermissionDenied {
        return ClientError::Permission { endpoint, source };
    }
    ClientError::Unreachable { endpoint, source }
}

/// Maximum response size. In practice the largest page of transfers fits, with every failure listed.
const BODY_BYTES_MAX: usize = 64 * 1024 * 1024;
