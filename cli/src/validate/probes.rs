//! Network probes: name resolution, TCP connections, a TLS 1.2 handshake, and load on `/health`.
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};

use dwcp_api::HealthStatus;
use dwcp_api::client::{Client, Endpoint};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, lookup_host};
use tokio::task::JoinSet;

/// The sizes of the probes, and the performance that the HTTP API must reach.
#[derive(Debug, Clone, Copy)]
pub(super) struct Targets {
    pub(super) health_median: Duration,
    pub(super) p99: Duration,
    /// The size of the load test. It must end within `load_duration`.
    pub(super) requests: usize,
    pub(super) load_duration: Duration,
    /// The size of the loopback transfer.
    pub(super) transfer_bytes: usize,
}

impl Targets {
    pub(super) const REQUIRED: Self = Self {
        health_median: Duration::from_millis(5),
        p99: Duration::from_millis(100),
        requests: 1000,
        load_duration: Duration::from_secs(10),
        // Large enough to be sent in several chunks.
        transfer_bytes: 4 << 20,
    };
}

/// The result of a series of requests to `/health`.
#[derive(Debug, Default)]
pub(super) struct Load {
    /// The latencies of the requests that got status 200, in ascending order.
    pub(super) latencies: Vec<Duration>,
    pub(super) failed: usize,
    pub(super) duration: Duration,
}

impl Load {
    /// Sends `requests` over `concurrency` clients, with a new connection for each. Starts none after `duration`.
    pub(super) async fn run(
        address: SocketAddr,
        requests: usize,
        concurrency: usize,
        duration: Duration,
    ) -> Self {
        let client = Client::new(Endpoint::Tcp(address.to_string()), duration);
        let (start, mut load, mut running) = (Instant::now(), Self::default(), JoinSet::new());
        let mut left = requests;
        loop {
            while left > 0 && running.len() < concurrency && start.elapsed() < duration {
                let client = client.clone();
                running.spawn(async move {
                    let sent = Instant::now();
                    let health = client.health().await.ok()?;
                    (health.status != HealthStatus::Unhealthy).then(|| sent.elapsed())
                });
                left -= 1;
            }
            match running.join_next().await {
                Some(Ok(Some(latency))) => load.latencies.push(latency),
                Some(_) => load.failed += 1,
                None => break,
            }
        }
        load.latencies.sort();
        Self { duration: start.elapsed(), ..load }
    }

    /// The nearest-rank percentile; `None` if no request succeeded.
    pub(super) fn percentile(&self, percent: usize) -> Option<Duration> {
        self.latencies.get((self.latencies.len() * percent).div_ceil(100).checked_sub(1)?).copied()
    }
}

/// The address at which this host reaches one of its own listeners. `[::]` includes IPv4.
pub(super) fn local(listener: SocketAddr) -> SocketAddr {
    if listener.ip().is_unspecified() { (Ipv4Addr::LOCALHOST, listener.port()).into() } else { listener }
}

/// The addresses of this host's interfaces that a listener serves, without link-local ones.
pub(super) fn served_addresses(listener: SocketAddr) -> Vec<SocketAddr> {
    if !listener.ip().is_unspecified() {
        return vec![listener];
    }
    let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten();
    let up =
        interfaces.filter(|interface| interface.flags.contains(nix::net::if_::InterfaceFlags::IFF_RUNNING));
    let addresses = up.filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|v4| v4.ip()).filter(|ip| !ip.is_link_local());
        let v6 = if listener.is_ipv6() { address.as_sockaddr_in6().map(|v6| v6.ip()) } else { None };
        v4.map(IpAddr::from).or(v6.filter(|ip| !Ipv6Addr::is_unicast_link_local(ip)).map(IpAddr::from))
    });
    let mut served = vec![local(listener)];
    let others = addresses.filter(|ip| !ip.is_loopback()).take(OWN_ADDRESSES_MAX);
    served.extend(others.map(|ip| SocketAddr::new(ip, listener.port())));
    served
}

/// Resolves `host:port`.
pub(super) async fn resolve(address: &str) -> io::Result<Vec<SocketAddr>> {
    within(async { Ok(lookup_host(address).await?.collect()) }).await
}

/// Connects to the first of `addresses` that accepts.
pub(super) async fn connect(addresses: &[SocketAddr]) -> io::Result<()> {
    within(TcpStream::connect(addresses)).await.map(drop)
}

/// Offers only TLS 1.2, and returns the first seven bytes of the response: a record header, and the level and
/// description if the record is an alert (RFC 5246 sections 6.2.1 and 7.2).
pub(super) async fn offer_tls_1_2(address: SocketAddr) -> io::Result<[u8; 7]> {
    within(async {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(&client_hello()).await?;
        let mut response = [0; 7];
        stream.read_exact(&mut response).await?;
        Ok(response)
    })
    .await
}

/// A ClientHello that a TLS 1.2 server with an ECDSA, Ed25519 or RSA key accepts (RFC 5246 section 7.4.1.2).
fn client_hello() -> Vec<u8> {
    let vector = |bytes: &[u8]| [&(bytes.len() as u16).to_be_bytes(), bytes].concat();
    let extension = |kind: u8, data: &[u8]| [&[0, kind], &vector(data)[..]].concat();
    // ECDHE with AES-GCM or ChaCha20-Poly1305.
    let suites = vector(&[0xc0, 0x2b, 0xc0, 0x2c, 0xc0, 0x2f, 0xc0, 0x30, 0xcc, 0xa8, 0xcc, 0xa9]);
    let extensions = [
        // supported_groups: x25519, secp256r1, secp384r1.
        extension(10, &vector(&[0, 29, 0, 23, 0, 24])),
        // ec_point_formats: uncompressed.
        extension(11, &[1, 0]),
        // signature_algorithms: ECDSA, Ed25519, RSA-PSS, RSA PKCS #1.
        extension(13, &vector(&[4, 3, 5, 3, 8, 7, 8, 4, 4, 1])),
        // extended_master_secret.
        extension(23, &[]),
    ];
    // The version, the random, an empty session ID, the suites, and the null compression method.
    let hello = [&[3, 3][..], &[0; 32], &[0], &suites, &[1, 0], &vector(&extensions.concat())].concat();
    let handshake = [&[1, 0], &vector(&hello)[..]].concat();
    [&[22, 3, 1], &vector(&handshake)[..]].concat()
}

async fn within<T>(work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    let late =
        || io::Error::new(io::ErrorKind::TimedOut, format!("no answer within {} s", TIMEOUT.as_secs()));
    tokio::time::timeout(TIMEOUT, work).await.unwrap_or_else(|_| Err(late()))
}

const TIMEOUT: Duration = Duration::from_secs(5);
const OWN_ADDRESSES_MAX: usize = 8;
