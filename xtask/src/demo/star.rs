//! The network of the fleet demo: an emulated star if permitted, and otherwise loopback with configured bandwidth
//! limits.
use std::path::Path;
use std::process::Child;

use anyhow::{Result, ensure};
use serde_json::json;

use super::network::Site;
use super::{Afterwards, cleanup::Janitor, emulator};

const UPLINK_MBIT_PER_S: u32 = 20;
const DOWNLINK_MBIT_PER_S: u32 = 40;
const RTT_MS: u32 = 40;

pub(super) struct Network {
    pub(super) description: String,
    /// The star exists until the emulator's standard input is closed.
    _emulator: Option<Child>,
}

/// Creates the sites.
pub(super) fn create(
    count: usize,
    programs: &Path,
    afterwards: Afterwards,
    janitor: &mut Janitor,
) -> (Vec<Site>, Network) {
    let reason = match emulate(count, programs, afterwards, janitor) {
        Ok((sites, emulator)) => {
            let description = format!(
                "emulated links of {UPLINK_MBIT_PER_S} Mbit/s up, {DOWNLINK_MBIT_PER_S} Mbit/s down and {RTT_MS} ms"
            );
            return (sites, Network { description, _emulator: Some(emulator) });
        }
        Err(error) => error,
    };
    let uplink = format!("{UPLINK_MBIT_PER_S}Mbps");
    let sites = (1..=count).map(|number| {
        let address = || format!("127.0.79.{number}:{}", dwcp_testkit::free_port());
        let settings = json!({
            "consensus": {"listen": address()},
            "transport": {"pacing_rate": uplink},
            "fleet": {"uplink": uplink, "downlink": format!("{DOWNLINK_MBIT_PER_S}Mbps")},
        });
        Site { peer_listen: address(), api_listen: address(), settings, ..Site::default() }
    });
    let description =
        format!("loopback, each limited to {UPLINK_MBIT_PER_S} Mbit/s, without the emulator: {reason:#}");
    (sites.collect(), Network { description, _emulator: None })
}

fn emulate(
    count: usize,
    programs: &Path,
    afterwards: Afterwards,
    janitor: &mut Janitor,
) -> Result<(Vec<Site>, Child)> {
    ensure!(afterwards == Afterwards::CleanUp, "it would not outlive the demo");
    let arguments = format!(
        "--sites {count} --up rate={UPLINK_MBIT_PER_S}mbit --down rate={DOWNLINK_MBIT_PER_S}mbit --path delay={}ms",
        RTT_MS / 2
    );
    let (paths, emulator) = emulator::start(programs, &arguments, count, janitor)?;
    let site = |(number, path)| Site {
        emulated: Some(path),
        peer_listen: format!("10.79.0.{number}:9000"),
        api_listen: "127.0.0.1:8080".to_owned(),
        // The nodes share one cgroup, so each node's eBPF programs would also run for the packets of all others.
        settings: json!({"consensus": {"listen": format!("10.79.0.{number}:6000")}, "ebpf": {"enabled": false}}),
        namespace: None,
    };
    Ok(((1..).zip(paths).map(site).collect(), emulator))
}
