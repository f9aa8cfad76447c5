//! Shared helpers of the eBPF tests: the object file, network namespaces and cgroups.
use std::{
    path::{Path, PathBuf},
    process::Command,
};

use dwcp_abi::bpf::Class;
use dwcp_dataplane::bpf::{Interfaces, Options};
use dwcp_testkit::{Need, require};

/// The object that `cargo xtask build-ebpf` builds.
fn object() -> Option<PathBuf> {
    let target = Path::new(env!("CARGO_TARGET_TMPDIR")).parent()?;
    Some(target.join("bpf/dwcp-ebpf")).filter(|path| path.is_file())
}

/// Returns the object, or prints why the test is skipped.
pub(crate) fn object_or_skip() -> Option<PathBuf> {
    if !require(&[Need::Ebpf]) {
        return None;
    }
    let object = object();
    if object.is_none() {
        println!("skipped: no target/bpf/dwcp-ebpf, build it with `cargo xtask build-ebpf`");
    }
    object
}

/// Two namespaces joined by a veth pair; removed when dropped.
pub(crate) struct Pair {
    pub(crate) near: String,
    pub(crate) far: String,
}

impl Pair {
    pub(crate) fn new(tag: &str) -> Result<Self, String> {
        let id = std::process::id();
        let pair = Self { near: format!("dwcp-{tag}-n{id}"), far: format!("dwcp-{tag}-f{id}") };
        let (near, far) = (pair.near.as_str(), pair.far.as_str());
        ip(&["netns", "add", near])?;
        ip(&["netns", "add", far])?;
        ip(&["-n", near, "link", "add", "v0", "type", "veth", "peer", "name", "v1", "netns", far])?;
        for (namespace, name, host) in [(near, "v0", 1), (far, "v1", 2)] {
            ip(&["-n", namespace, "address", "add", &format!("10.77.0.{host}/24"), "dev", name])?;
            ip(&["-n", namespace, "address", "add", &format!("fd77::{host}/64"), "dev", name, "nodad"])?;
            ip(&["-n", namespace, "link", "set", name, "up"])?;
        }
        Ok(pair)
    }

    /// Runs `tc` in the near namespace.
    pub(crate) fn near_tc(&self, arguments: &[&str]) -> Result<(), String> {
        let output = Command::new("tc").args(["-n", &self.near]).args(arguments).output();
        let output = output.map_err(|error| format!("tc: {error}"))?;
        if output.status.success() {
            return Ok(());
        }
        Err(String::from_utf8_lossy(&output.stderr).lines().next().unwrap_or("tc failed").to_owned())
    }
}

impl Drop for Pair {
    fn drop(&mut self) {
        for namespace in [&self.near, &self.far] {
            if let Err(complaint) = ip(&["netns", "delete", namespace]) {
                eprintln!("{complaint}");
            }
        }
    }
}

pub(crate) fn ip(arguments: &[&str]) -> Result<(), String> {
    let output = Command::new("ip").args(arguments).output().map_err(|error| format!("ip: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    Err(format!("ip {}: {}", arguments.join(" "), String::from_utf8_lossy(&output.stderr).trim()))
}

/// Runs `body` on a new thread inside a network namespace.
pub(crate) fn inside<T: Send + 'static>(
    namespace: &str,
    body: impl FnOnce() -> T + Send + 'static,
) -> std::thread::JoinHandle<T> {
    let place = format!("/run/netns/{namespace}");
    std::thread::spawn(move || {
        let file = std::fs::File::open(place).expect("namespace");
        nix::sched::setns(file, nix::sched::CloneFlags::CLONE_NEWNET).expect("setns");
        body()
    })
}

pub(crate) fn options(object: PathBuf, ports: Vec<(u16, Class)>) -> Options {
    Options { objects: vec![object], interfaces: Interfaces::External, ports, pins: None, by_filters: false }
}
