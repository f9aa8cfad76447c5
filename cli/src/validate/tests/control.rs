//! A stand-in for control that speaks real HTTP on a loopback port. A test edits its documents to break the node.
use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use dwcp_api::paths;
use serde_json::{Value, json};

pub(super) struct Control {
    pub(super) address: SocketAddr,
    state: Arc<Mutex<State>>,
}

/// What the stand-in answers.
pub(super) struct State {
    /// The response bodies by route. A route without one gets status 404.
    pub(super) documents: BTreeMap<&'static str, Value>,
    pub(super) metrics: String,
    /// Routes that get a problem with this status instead.
    pub(super) refused: BTreeMap<&'static str, u16>,
    /// Peers that do not answer a ping.
    pub(super) silent_peers: Vec<&'static str>,
    pub(super) health_delay: Duration,
    /// Applied to the data of a transfer before it is stored.
    pub(super) in_transit: fn(&mut Vec<u8>),
    /// The method, route and body of every request that is not a GET.
    pub(super) changes: Vec<String>,
    /// The directory that stands for `/`.
    pub(super) root: PathBuf,
}

impl Control {
    pub(super) fn start(state: State) -> Self {
        let state = Arc::new(Mutex::new(state));
        let shared = Arc::clone(&state);
        Self { address: serve(move |stream| respond(&shared, stream)), state }
    }

    pub(super) fn state(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap()
    }
}

/// Handles each connection to a new loopback port on its own thread, until the process exits.
pub(super) fn serve(handle: impl Fn(TcpStream) + Send + Sync + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let (address, handle) = (listener.local_addr().unwrap(), Arc::new(handle));
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let handle = Arc::clone(&handle);
            std::thread::spawn(move || handle(stream));
        }
    });
    address
}

fn respond(state: &Mutex<State>, mut stream: TcpStream) {
    let mut reader = BufReader::new(&stream);
    let head: Vec<String> =
        (&mut reader).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).collect();
    let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
    let mut body = vec![0; length.unwrap_or(0)];
    reader.read_exact(&mut body).unwrap();
    let words: Vec<&str> = head[0].split([' ', '?']).collect();
    if words[1] == paths::HEALTH {
        let delay = state.lock().unwrap().health_delay;
        std::thread::sleep(delay);
    }
    let request = serde_json::from_slice(&body).unwrap_or_default();
    let (status, body) = state.lock().unwrap().answer(words[0], words[1], request);
    write!(stream, "HTTP/1.1 {status} X\r\ncontent-length: {}\r\n\r\n{body}", body.len()).unwrap();
}

impl State {
    pub(super) fn document(&mut self, route: &str) -> &mut Value {
        self.documents.get_mut(route).unwrap()
    }

    fn answer(&mut self, method: &str, route: &str, request: Value) -> (u16, String) {
        let problem =
            |status: u16| (status, json!({"status": status, "detail": "refused by the test"}).to_string());
        if method != "GET" {
            self.changes.push(format!("{method} {route} {request}"));
        }
        if let Some(&status) = self.refused.get(route) {
            return problem(status);
        }
        let parts: Vec<&str> = route.trim_start_matches("/api/v1/dwcp/").split('/').collect();
        match (method, &parts[..]) {
            ("GET", _) if route == paths::METRICS => (200, self.metrics.clone()),
            ("POST", ["peers", name, "ping"]) => {
                let rtt_ns = (!self.silent_peers.contains(name)).then_some(1000);
                (
                    200,
                    json!({"schema": "dwcp.ping/1", "peer": name, "rtt_ns": rtt_ns, "error": "timeout"})
                        .to_string(),
                )
            }
            ("PUT" | "DELETE", [list, name]) => (200, self.set_entry(list, name, request).to_string()),
            ("POST", ["transfers"]) => (201, self.transfer(&request).to_string()),
            _ => self.documents.get(route).map_or(problem(404), |document| (200, document.to_string())),
        }
    }

    /// A null `entry` removes it.
    fn set_entry(&mut self, list: &str, name: &str, mut entry: Value) -> Value {
        let entries = self.document(paths::CONFIG)["config"][list].as_array_mut().unwrap();
        entries.retain(|entry| entry["name"] != name);
        if entry.is_object() {
            entry["name"] = name.into();
            entries.push(entry);
        }
        let generation = &mut self.document(paths::STATS)["node"]["plan_generation"];
        *generation = (generation.as_u64().unwrap() + 1).into();
        json!({"schema": "dwcp.config-change/1", "dry_run": false, "hash": "", "changes": [], "applied": [],
            "restart_required": [], "warnings": []})
    }

    /// Copies the source into the export that the destination names.
    fn transfer(&mut self, request: &Value) -> Value {
        let exports = self.document(paths::CONFIG)["config"]["exports"].as_array().unwrap();
        let export = exports.last().unwrap().clone();
        let on_disk =
            |path: &Value| self.root.join(Path::new(path.as_str().unwrap()).strip_prefix("/").unwrap());
        let (export_name, name) = request["destination"].as_str().unwrap().split_once('/').unwrap();
        assert_eq!(export["name"], export_name);
        let mut data = std::fs::read(on_disk(&request["sources"][0])).unwrap();
        (self.in_transit)(&mut data);
        std::fs::write(on_disk(&export["path"]).join(name), &data).unwrap();
        let mut transfer: Value =
            serde_json::from_str(include_str!("../../../tests/fixtures/transfer.json")).unwrap();
        transfer["state"] = "done".into();
        transfer
    }
}
