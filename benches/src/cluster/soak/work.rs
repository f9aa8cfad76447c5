//! The mix of work. Each activity has its own directories, and verifies each round before it starts the next.
use std::fs::{self, File};
use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::Stdio;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};
use dwcp_testkit::{Process, TIMEOUT, Wait, address};
use serde_json::{Value, json};

use super::cluster::{Cluster, Member, POLL_INTERVAL};
use super::schedule::{Activity, Kind};
use super::tree::{self, SMALL_BYTES, unique_bytes};

/// The nodes between which an activity moves data.
#[derive(Clone, Copy)]
struct Flow<'a> {
    from: Member<'a>,
    to: Member<'a>,
}

/// Prepares all activities. Their periods differ slightly, so that they overlap in changing combinations.
pub(crate) fn activities(cluster: &Cluster, restart_period: Duration) -> Result<Vec<Activity<'_>>> {
    let [paris, lyon, tokyo] = cluster.members();
    let flow = |from, to| Flow { from, to };
    Ok(vec![
        // A node keeps the pins of 4,096 deleting jobs and of 4,096 fetches. Lyon receives all of the former and Paris
        // serves all of the latter, so that they reach those limits within half an hour.
        flow(paris, lyon).syncs(787)?,
        flow(tokyo, lyon).syncs(811)?,
        flow(paris, lyon).fetches(773)?,
        flow(paris, tokyo).fetches(797)?,
        flow(lyon, tokyo).sends(2003)?,
        flow(tokyo, paris).sends(4001)?,
        flow(paris, lyon).watch(5003)?,
        // Streams and tunnel connections end with their node, so they avoid the one that restarts.
        flow(lyon, paris).streams(10_007)?,
        flow(paris, lyon).tunnel(1009)?,
        flow(lyon, paris).cancellations(20_011)?,
        flow(tokyo, paris).failures(19_001)?,
        orders(cluster, lyon, Delivery::InPlace, 15_013)?,
        orders(cluster, paris, Delivery::Release, 30_011)?,
        reloads(cluster, 20_021),
        monitoring(cluster, 1013),
        flushes(cluster, 1019),
        liveness([paris, lyon], 10_009),
        Activity::new(Kind::Other("restarts"), restart_period.as_millis() as u64, move |round| {
            tokyo.restart(round)
        }),
    ])
}

impl<'a> Flow<'a> {
    fn sends(self, period_ms: u64) -> Result<Activity<'a>> {
        self.single_files("sends", period_ms, move |name| {
            let route = self.from.submit(TRANSFERS, &self.send_request(name))?;
            self.from.await_end(&route, "done")
        })
    }

    fn fetches(self, period_ms: u64) -> Result<Activity<'a>> {
        self.single_files("fetches", period_ms, move |name| {
            let route = self.to.submit(TRANSFERS, &self.fetch_request(name))?;
            self.to.await_end(&route, "done")
        })
    }

    /// Alternates between `dwcp send -` and `dwcp fetch … -`.
    fn streams(self, period_ms: u64) -> Result<Activity<'a>> {
        let mut is_send = false;
        self.single_files("streams", period_ms, move |name| {
            is_send = !is_send;
            let mut command = if is_send { self.from.node.dwcp() } else { self.to.node.dwcp() };
            if is_send {
                command.args(["send", "--quiet", "-", &format!("{}:data/{name}", self.to.node.name)]);
                command.stdin(File::open(self.from.path(name))?).stdout(Stdio::null());
            } else {
                command.args(["fetch", "--quiet", &format!("{}:data/{name}", self.from.node.name), "-"]);
                command.stdout(File::create(self.to.path(name))?);
            }
            let status = Process::spawn(&mut command)?.exit_status()?;
            ensure!(status.success(), "{command:?} ended with {status}");
            Ok(())
        })
    }

    /// Each round creates a file with a new name, lets `transfer` copy it, and removes both files.
    fn single_files(
        self,
        kind: &'static str,
        period_ms: u64,
        mut transfer: impl FnMut(&str) -> Result<()> + Send + 'a,
    ) -> Result<Activity<'a>> {
        let directory = self.directory(kind)?;
        Ok(Activity::new(Kind::Job(kind), period_ms, move |round| {
            let name = format!("{directory}{round}");
            let content = unique_bytes(SMALL_BYTES);
            fs::write(self.from.path(&name), &content)?;
            transfer(&name)?;
            tree::verify_file(&self.to.path(&name), &content)?;
            fs::remove_file(self.from.path(&name))?;
            Ok(fs::remove_file(self.to.path(&name))?)
        }))
    }

    fn syncs(self, period_ms: u64) -> Result<Activity<'a>> {
        let directory = self.directory("syncs")?;
        let source = self.from.path(&directory);
        let mut request = self.send_request(&directory);
        request["options"] = json!({"skip_unchanged": true, "delete": true});
        request["sync"] = json!({"flags": ["report"]});
        Ok(Activity::new(Kind::Job("syncs"), period_ms, move |round| {
            tree::rotate(&source, round)?;
            if round.is_multiple_of(20) {
                tree::edit_large(&source, round)?;
            }
            let route = self.from.submit(TRANSFERS, &request)?;
            self.from.await_end(&route, "done")?;
            tree::verify(&source, &self.to.path(&directory))
        }))
    }

    fn watch(self, period_ms: u64) -> Result<Activity<'a>> {
        let directory = self.directory("watch")?;
        let source = self.from.path(&directory);
        let destination = format!("{}:data/{directory}", self.to.node.name);
        self.from
            .node
            .try_ok(&format!("sync -rt --delete --watch --detach data/{directory} {destination}"))?;
        Ok(Activity::new(Kind::Job("watched changes"), period_ms, move |round| {
            tree::rotate(&source, round)?;
            WAIT.try_until("the watch has sent the change", || {
                tree::verify(&source, &self.to.path(&directory))
            })
        }))
    }

    /// Cancels a slow send once the receiver has a partial file.
    fn cancellations(self, period_ms: u64) -> Result<Activity<'a>> {
        let directory = self.directory("cancelled")?;
        let destination = self.to.path(&directory);
        fs::write(self.from.path(&directory).join("slow"), unique_bytes(8 << 20))?;
        let mut request = self.send_request(&directory);
        request["options"] = json!({"bandwidth_limit": "500kbps"});
        Ok(Activity::new(Kind::Job("cancelled sends"), period_ms, move |_| {
            let route = self.from.submit(TRANSFERS, &request)?;
            WAIT.try_until("a partial file exists", || tree::verify_empty(&destination).is_err())?;
            self.from.request("DELETE", &route, None)?;
            self.from.await_end(&route, "cancelled")?;
            WAIT.try_until("the partial file is removed", || tree::verify_empty(&destination))
        }))
    }

    /// Fetches from an export that does not exist.
    fn failures(self, period_ms: u64) -> Result<Activity<'a>> {
        let directory = self.directory("failing")?;
        let mut request = self.fetch_request(&directory);
        Ok(Activity::new(Kind::Job("failing fetches"), period_ms, move |round| {
            request["sources"] = json!([format!("missing-{round}/file")]);
            let route = self.to.submit(TRANSFERS, &request)?;
            self.to.await_end(&route, "failed")?;
            tree::verify_empty(&self.to.path(&directory))
        }))
    }

    /// Each round opens a connection to an echo server.
    fn tunnel(self, period_ms: u64) -> Result<Activity<'a>> {
        let server = TcpListener::bind("127.0.0.1:0")?;
        let target = server.local_addr()?;
        // The client notices an error of the server, because its echo is then incomplete.
        thread::spawn(move || {
            server.incoming().flatten().for_each(|stream| drop(io::copy(&mut &stream, &mut &stream)))
        });
        let listen = address();
        self.to
            .node
            .try_configure(&json!({"tunnels": {"allow": [format!("{}:{target}", self.from.node.name)]}}))?;
        self.from.node.try_ok(&format!("tunnel add {listen} {}:{target}", self.to.node.name))?;
        Ok(Activity::new(Kind::Other("tunnel connections"), period_ms, move |_| {
            let sent = unique_bytes(SMALL_BYTES);
            let mut stream = TcpStream::connect(&listen)?;
            stream.set_read_timeout(Some(TIMEOUT))?;
            stream.write_all(&sent)?;
            stream.shutdown(Shutdown::Write)?;
            let mut echo = Vec::new();
            stream.read_to_end(&mut echo)?;
            ensure!(echo == sent, "the echo of {} bytes differs", echo.len());
            Ok(())
        }))
    }

    /// Creates a directory in both exports, and returns its name with a trailing slash.
    fn directory(self, kind: &str) -> Result<String> {
        let name = format!("{kind}-{}-{}/", self.from.node.name, self.to.node.name);
        self.from.directory(&name)?;
        self.to.directory(&name)?;
        Ok(name)
    }

    fn send_request(self, name: &str) -> Value {
        request("send", self.to, &self.from.path(name), &Path::new("data").join(name))
    }

    fn fetch_request(self, name: &str) -> Value {
        request("fetch", self.from, &Path::new("data").join(name), &self.to.path(name))
    }
}

fn request(direction: &str, peer: Member<'_>, source: &Path, destination: &Path) -> Value {
    json!({"direction": direction, "peer": peer.node.name, "sources": [source], "destination": destination})
}

/// How the receivers of an order update their trees.
#[derive(Clone, Copy)]
enum Delivery {
    InPlace,
    Release,
}

/// Each round replicates the next version of a tree from `author` to both other members.
fn orders<'a>(
    cluster: &'a Cluster,
    author: Member<'a>,
    delivery: Delivery,
    period_ms: u64,
) -> Result<Activity<'a>> {
    let name = match delivery {
        Delivery::InPlace => "orders",
        Delivery::Release => "releases",
    };
    let source = author.directory(name)?;
    let path = format!("data/{name}/");
    let mut request = json!({"source": author.node.name, "path": path, "to": "all", "into": path});
    Ok(Activity::new(Kind::Other(name), period_ms, move |round| {
        tree::rotate(&source, round)?;
        match delivery {
            Delivery::InPlace => {
                tree::edit_large(&source, round)?;
                request["delete"] = json!(true);
            }
            Delivery::Release => {
                request["atomic"] = json!(true);
                request["keep"] = json!(true);
                request["release"] = json!({"name": format!("v{round}")});
            }
        }
        let route = author.submit("/api/v1/dwcp/orders", &request)?;
        author.await_end(&route, "done")?;
        cluster.members().iter().try_for_each(|member| tree::verify(&source, &member.path(name)))
    }))
}

/// Changes the rate limit of one node after the other, and waits until its dataplane has applied it.
fn reloads(cluster: &Cluster, period_ms: u64) -> Activity<'_> {
    Activity::new(Kind::Other("reloads"), period_ms, |round| {
        let member = cluster.members()[round as usize % 3];
        let _running = member.keep_running();
        member.node.try_configure(&json!({"transport": {"pacing_rate": format!("{}Mbps", 51 + round % 2)}}))
    })
}

/// Reads the status and the lists of each node, as a dashboard does.
fn monitoring(cluster: &Cluster, period_ms: u64) -> Activity<'_> {
    const PAGES: [&str; 8] =
        ["status", "transfers", "incoming", "orders", "releases", "peers", "fleet", "audit"];
    Activity::new(Kind::Other("status requests"), period_ms, |round| {
        let member = cluster.members()[round as usize % 3];
        let page = PAGES[round as usize % PAGES.len()];
        member.request("GET", &format!("/api/v1/dwcp/{page}"), None).map(drop)
    })
}

/// Times the flush of a small file on the nodes' disk.
fn flushes(cluster: &Cluster, period_ms: u64) -> Activity<'_> {
    Activity::new(Kind::Other("disk probes"), period_ms, |_| {
        let mut file = File::create(cluster.lyon().path("probe"))?;
        file.write_all(b"probe")?;
        let started = Instant::now();
        file.sync_all()?;
        cluster.latencies.record_flush(started.elapsed());
        Ok(())
    })
}

/// Fails if a supervisor has replaced a daemon. Jobs would survive that crash, and it would hide a leak.
fn liveness(members: [Member<'_>; 2], period_ms: u64) -> Activity<'_> {
    let daemons =
        move || members.map(|member| ["dwcp-control", "dwcp-dataplane"].map(|name| member.node.find(name)));
    let mut known = daemons();
    Activity::new(Kind::Other("checks for crashes"), period_ms, move |_| {
        let previous = std::mem::replace(&mut known, daemons());
        ensure!(known == previous, "the daemons' process IDs changed from {previous:?} to {known:?}");
        Ok(())
    })
}

const TRANSFERS: &str = "/api/v1/dwcp/transfers";
const WAIT: Wait = Wait::up_to(TIMEOUT).every(POLL_INTERVAL);
