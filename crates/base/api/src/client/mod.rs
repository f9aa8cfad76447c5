//! Typed client for control's HTTP API, over a Unix socket, plain TCP or TLS. It opens one connection per request,
//! because commands are short-lived and following a transfer must not block other requests.
mod cluster;
mod confirmations;
mod connection;
mod datasets;
mod error;
mod events;
mod https;
mod incoming;
mod long_lists;
mod models;
mod node;
mod orders;
mod pairing;
mod prediction;
mod proofs;
mod releases;
mod reports;
mod retries;
mod rollout;
mod roster;
mod schedules;
mod streams;
#[cfg(test)]
mod tests;
mod transfer_report;
mod validation;
mod view;
mod watches;

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use hyper::{Method, StatusCode};
use serde::Serialize;
use serde::de::DeserializeOwned;

pub use error::ClientError;
pub use events::{TransferEvent, TransferEvents};
pub use https::{Https, Login, Trust};
pub use orders::OrderEvents;
pub use reports::{OrderReports, Reports};
pub use streams::{StreamOrigin, Streaming};

use crate::paths::percent_encode;
use crate::{
    Applied, CompressionStats, ConfigDocument, Document, Health, PeerList, Ready, Stats, Status, Transfer,
    TransferChange, TransferId, TransferList, TransferQuery, TransferRequest, TransferState, paths,
};
use connection::Reply;
use retries::Retries;

/// Where control listens.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub enum Endpoint {
    /// A unix socket.
    Unix(PathBuf),
    /// `host:port`, plain HTTP.
    Tcp(String),
    /// Another host, HTTPS.
    Https(Box<Https>),
}

impl fmt::Display for Endpoint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unix(path) => write!(f, "unix:{}", path.display()),
            Self::Tcp(authority) => write!(f, "http://{authority}"),
            Self::Https(https) => write!(f, "https://{}", https.authority),
        }
    }
}

/// A client for one control daemon. It is cheap to create, because it connects only when a request is made.
#[derive(Debug, Clone)]
pub struct Client {
    endpoint: Endpoint,
    timeout: Duration,
    accepts_partial_roster: bool,
    has_partial_roster: Arc<AtomicBool>,
    /// Whether the last response had [`crate::UNCHANGED_HEADER`].
    is_unchanged: Arc<AtomicBool>,
    /// Set if reads are repeated.
    return_timeout: Option<Duration>,
}

impl Client {
    /// How long to wait for an unreachable daemon to come back. It exceeds the supervisor's longest restart delay plus
    /// control's startup time.
    pub const RETURN_TIMEOUT: Duration = Duration::from_secs(30);

    /// A client of the control at `endpoint`; `timeout` bounds each whole request.
    #[must_use]
    pub fn new(endpoint: Endpoint, timeout: Duration) -> Self {
        Self {
            endpoint,
            timeout,
            accepts_partial_roster: false,
            has_partial_roster: Arc::default(),
            is_unchanged: Arc::default(),
            return_timeout: None,
        }
    }

    /// Makes the client repeat a read that the rate limit has refused, and for up to `return_timeout` one that has
    /// failed because the daemon is overloaded or restarts. It suits a program that polls a running job.
    #[must_use]
    pub fn retrying_reads(self, return_timeout: Duration) -> Self {
        Self { return_timeout: Some(return_timeout), ..self }
    }

    /// A new client for which a non-voter lists only the members that it knows, instead of asking a voter for all.
    #[must_use]
    pub fn accepting_partial_roster(&self) -> Self {
        Self { accepts_partial_roster: true, ..Self::new(self.endpoint.clone(), self.timeout) }
    }

    /// Makes the client set `flag` if a response lacks some members.
    #[must_use]
    pub fn reporting_partial_roster(self, flag: Arc<AtomicBool>) -> Self {
        Self { has_partial_roster: flag, ..self }
    }

    /// Whether any response has lacked some members.
    #[must_use]
    pub fn has_partial_roster(&self) -> bool {
        self.has_partial_roster.load(Ordering::Relaxed)
    }

    /// Makes one request, and tells whether it has changed anything. A request counts as a change unless its response has
    /// [`crate::UNCHANGED_HEADER`].
    ///
    /// # Errors
    /// That of `request`.
    pub async fn apply<T, E>(
        &self,
        request: impl AsyncFnOnce(&Self) -> Result<T, E>,
    ) -> Result<Applied<T>, E> {
        // The clones of a client share its flags, and may make other requests meanwhile.
        let client = Self { is_unchanged: Arc::default(), ..self.clone() };
        let document = request(&client).await?;
        Ok(Applied { document, changed: !client.is_unchanged.load(Ordering::Relaxed) })
    }

    /// The endpoint that requests go to.
    #[must_use]
    pub fn endpoint(&self) -> &Endpoint {
        &self.endpoint
    }

    /// `GET /health`; an unhealthy node answers too.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn health(&self) -> Result<Health, ClientError> {
        let reply = self.exchange(Method::GET, paths::HEALTH, None).await?;
        reply.parse_with(&[StatusCode::OK, StatusCode::SERVICE_UNAVAILABLE])
    }

    /// `GET /ready`; a node that is not ready answers too.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn ready(&self) -> Result<Ready, ClientError> {
        let reply = self.exchange(Method::GET, paths::READY, None).await?;
        reply.parse_with(&[StatusCode::OK, StatusCode::SERVICE_UNAVAILABLE])
    }

    /// `GET /metrics`, the Prometheus text.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn metrics(&self) -> Result<String, ClientError> {
        self.exchange(Method::GET, paths::METRICS, None).await?.text()
    }

    /// `GET /api/v1/dwcp/status`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn status(&self) -> Result<Status, ClientError> {
        self.document(paths::STATUS).await
    }

    /// `GET /api/v1/dwcp/stats`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn stats(&self) -> Result<Stats, ClientError> {
        self.document(paths::STATS).await
    }

    /// `GET /api/v1/dwcp/hde/stats`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn compression_stats(&self) -> Result<CompressionStats, ClientError> {
        self.document(paths::HDE_STATS).await
    }

    /// `GET /api/v1/dwcp/stats/placement`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn placement_stats(&self) -> Result<crate::PlacementStats, ClientError> {
        self.document(paths::PLACEMENT_STATS).await
    }

    /// `GET /api/v1/dwcp/peers`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn peers(&self) -> Result<PeerList, ClientError> {
        self.document(paths::PEERS).await
    }

    /// `GET /api/v1/dwcp/config`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn config(&self) -> Result<ConfigDocument, ClientError> {
        self.document(paths::CONFIG).await
    }

    /// `GET /api/v1/dwcp/transfers`, one page.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn transfers(&self, query: &TransferQuery) -> Result<TransferList, ClientError> {
        self.document(&with_query(paths::TRANSFERS, query)).await
    }

    /// `GET /api/v1/dwcp/transfers/{id}`.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn transfer(&self, id: TransferId) -> Result<Transfer, ClientError> {
        self.document(&paths::transfer(id)).await
    }

    /// `POST /api/v1/dwcp/transfers`: once this returns, the transfer is durable.
    ///
    /// # Errors
    /// Any [`ClientError`]; after [`ClientError::Timeout`] or [`ClientError::Lost`] the transfer may exist.
    pub async fn create_transfer(&self, request: &TransferRequest) -> Result<Transfer, ClientError> {
        self.submit(request, None).await
    }

    /// Like [`Self::create_transfer`], but safe to retry: if the idempotency key was used before, nothing is created
    /// and the existing transfer is returned.
    ///
    /// # Errors
    /// Those of [`Self::create_transfer`]. If the outcome is uncertain, repeat the call.
    pub async fn create_transfer_once(
        &self,
        request: &TransferRequest,
        key: &str,
    ) -> Result<Transfer, ClientError> {
        self.submit(request, Some(key)).await
    }

    /// Creates a transfer with safeguards, under an idempotency key if one is given.
    ///
    /// # Errors
    /// Those of [`Self::create_transfer`]. A daemon that does not know safeguards refuses a request that sets any.
    pub async fn create_safeguarded_transfer(
        &self,
        request: &crate::SafeguardedRequest,
        key: Option<&str>,
    ) -> Result<Transfer, ClientError> {
        // The request goes first, so that a node which refuses it, or which has its long list, needs no upload.
        match (self.submit(request, key).await, &request.sync.long_list) {
            (Err(ClientError::Refused(problem)), Some(crate::LongList { file: Some(file), bytes, .. }))
                if problem.kind == crate::Problem::UNKNOWN_LIST =>
            {
                self.upload_long_list(Arc::clone(file), *bytes).await?;
                self.submit(request, key).await
            }
            (result, _) => result,
        }
    }

    /// `POST /api/v1/dwcp/transfers/quote`: the verdict that the request's deadline would get now. Nothing is sent or
    /// promised. The node samples the sources first, so the client's timeout must allow half a minute.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn quote_transfer(
        &self,
        request: &crate::SafeguardedRequest,
    ) -> Result<crate::TransferQuote, ClientError> {
        let reply = self.exchange(Method::POST, paths::TRANSFER_QUOTE, Some(to_json(request)?)).await?;
        check(reply.parse_with(&[StatusCode::OK])?)
    }

    async fn submit(
        &self,
        request: &impl serde::Serialize,
        key: Option<&str>,
    ) -> Result<Transfer, ClientError> {
        let body = Some(to_json(request)?);
        let reply = self.exchange_under(key, Method::POST, paths::TRANSFERS, body).await?;
        check(reply.parse_with(&[StatusCode::CREATED])?)
    }

    /// `DELETE /api/v1/dwcp/transfers/{id}`: requests cancellation. The state changes once the dataplane confirms.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn cancel_transfer(&self, id: TransferId) -> Result<Transfer, ClientError> {
        let reply = self.exchange(Method::DELETE, &paths::transfer(id), None).await?;
        check(reply.parse_with(&[StatusCode::ACCEPTED])?)
    }

    /// `PATCH /api/v1/dwcp/transfers/{id}`: changes the priority or limit, even while it runs.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn change_transfer(
        &self,
        id: TransferId,
        change: &TransferChange,
    ) -> Result<Transfer, ClientError> {
        let reply = self.exchange(Method::PATCH, &paths::transfer(id), Some(to_json(change)?)).await?;
        check(reply.parse_with(&[StatusCode::ACCEPTED])?)
    }

    /// `POST …/{id}/pause`: pauses it. The state changes once the dataplane has stopped the attempt.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn pause_transfer(&self, id: TransferId) -> Result<Transfer, ClientError> {
        let reply = self.exchange(Method::POST, &paths::transfer_pause(id), None).await?;
        check(reply.parse_with(&[StatusCode::ACCEPTED])?)
    }

    /// `POST …/{id}/resume`: resumes it, keeping the data already received.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn resume_transfer(&self, id: TransferId) -> Result<Transfer, ClientError> {
        let reply = self.exchange(Method::POST, &paths::transfer_resume(id), None).await?;
        check(reply.parse_with(&[StatusCode::ACCEPTED])?)
    }

    /// `GET …/{id}/events`: streams the transfer's state until it finishes.
    ///
    /// # Errors
    /// Any [`ClientError`].
    pub async fn follow_transfer(&self, id: TransferId) -> Result<TransferEvents, ClientError> {
        Ok(TransferEvents::new(self.open_events(&paths::transfer_events(id)).await?))
    }

    async fn open_events(&self, path: &str) -> Result<hyper::body::Incoming, ClientError> {
        let opening = connection::open(&self.endpoint, Method::GET, path, None);
        let response = self.within(opening).await?;
        if response.status() != StatusCode::OK {
            return Err(self.within(Reply::read(response)).await?.into_error());
        }
        Ok(response.into_body())
    }

    /// Like [`Self::follow_transfer`], but polls if the daemon has no room for a stream, and reconnects for up to
    /// `return_timeout` if it restarts.
    #[must_use]
    pub fn reports(&self, id: TransferId, return_timeout: Duration) -> Reports {
        Reports::new(self, id, return_timeout)
    }

    /// Waits without a time limit for a transfer to finish. Control may be unreachable for up to
    /// [`Self::RETURN_TIMEOUT`] at a time, including at the start.
    ///
    /// # Errors
    /// [`ClientError::Ended`] if any part of the transfer did not arrive. After any other error the transfer continues.
    pub async fn wait_for(&self, id: TransferId) -> Result<Transfer, ClientError> {
        let mut reports = self.reports(id, Self::RETURN_TIMEOUT).tolerating_initial_outage();
        let transfer = loop {
            if let Some(TransferEvent::Finished(transfer)) = reports.next().await? {
                break *transfer;
            }
        };
        match transfer.state {
            TransferState::Done => Ok(transfer),
            _ => Err(ClientError::Ended(Box::new(transfer))),
        }
    }

    async fn document<T: Document>(&self, path: &str) -> Result<T, ClientError> {
        self.read(Method::GET, path, None).await
    }

    /// Makes a request that changes nothing, and so may be repeated.
    async fn read<T: Document>(
        &self,
        method: Method,
        path: &str,
        body: Option<Vec<u8>>,
    ) -> Result<T, ClientError> {
        let mut retries = self.return_timeout.map(Retries::new);
        loop {
            let reply = self.exchange(method.clone(), path, body.clone()).await;
            let error = match reply.and_then(|reply| reply.parse_with(&[StatusCode::OK])) {
                Ok(document) => return check(document),
                Err(error) => error,
            };
            let Some(retries) = &mut retries else { return Err(error) };
            retries.handle_error(error)?;
            retries.wait().await;
        }
    }

    async fn exchange(
        &self,
        method: Method,
        path: &str,
        body: Option<Vec<u8>>,
    ) -> Result<Reply, ClientError> {
        self.exchange_under(None, method, path, body).await
    }

    /// Like [`Self::exchange`], with an idempotency key.
    async fn exchange_under(
        &self,
        key: Option<&str>,
        method: Method,
        path: &str,
        body: Option<Vec<u8>>,
    ) -> Result<Reply, ClientError> {
        let work = async {
            let response = connection::open_within(self, key, method, path, body).await?;
            let is_partial = response.headers().contains_key(crate::PARTIAL_ROSTER_HEADER);
            self.has_partial_roster.fetch_or(is_partial, Ordering::Relaxed);
            let is_unchanged = response.headers().contains_key(crate::UNCHANGED_HEADER);
            self.is_unchanged.store(is_unchanged, Ordering::Relaxed);
            Reply::read(response).await
        };
        self.within(work).await
    }

    /// Like [`Self::exchange`], for a body that is not JSON, and without a timeout.
    async fn send_bytes(
        &self,
        path: &str,
        content_type: &'static str,
        body: Vec<u8>,
    ) -> Result<Reply, ClientError> {
        Reply::read(connection::open_as(&self.endpoint, Method::POST, path, content_type, Some(body)).await?)
            .await
    }

    async fn within<T>(&self, work: impl Future<Output = Result<T, ClientError>>) -> Result<T, ClientError> {
        match tokio::time::timeout(self.timeout, work).await {
            Ok(result) => result,
            Err(_elapsed) => Err(ClientError::Timeout { seconds: self.timeout.as_secs_f64() }),
        }
    }
}

/// Rejects a response with a different schema name or version.
fn check<T: Document>(document: T) -> Result<T, ClientError> {
    let found = document.schema().as_str();
    if found == T::NAME {
        return Ok(document);
    }
    Err(ClientError::Schema { expected: T::NAME, found: found.to_owned() })
}

fn to_json(value: &impl Serialize) -> Result<Vec<u8>, ClientError> {
    serde_json::to_vec(value).map_err(ClientError::Decode)
}

fn from_json<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, ClientError> {
    serde_json::from_slice(bytes).map_err(ClientError::Decode)
}

fn with_query(path: &str, query: &TransferQuery) -> String {
    let mut pairs = Vec::new();
    if let Some(state) = query.state {
        pairs.push(format!("state={}", state.name()));
    }
    if let Some(peer) = &query.peer {
        pairs.push(format!("peer={}", percent_encode(peer)));
    }
    if let Some(limit) = query.limit {
        pairs.push(format!("limit={limit}"));
    }
    if let Some(cursor) = &query.cursor {
        pairs.push(format!("cursor={}", percent_encode(cursor)));
    }
    if pairs.is_empty() { path.to_owned() } else { format!("{path}?{}", pairs.join("&")) }
}
