//! `cargo xtask wan`: an emulated link or star for manual use. Prints how to enter its namespaces, or runs a command
//! in the first one, and then prints the counters as JSON.
use std::error::Error;
use std::num::{NonZeroU8, NonZeroU64};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, ExitCode};
use std::time::Duration;

use clap::Parser;
use dwcp_wan::emulator::Offload;
use dwcp_wan::star::{Star, Topology};
use dwcp_wan::{BlackHole, Emulator, LinkSpec, Namespace, Spec, unavailable};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

/// Emulate a WAN link between two network namespaces, 10.78.0.1 and 10.78.0.2 (fd78::1, fd78::2), or a star of
/// sites with the addresses 10.79.0.1 and up. Requires root and /dev/net/tun.
#[derive(Debug, Parser)]
#[command(name = "cargo xtask wan", after_help = EXAMPLES)]
struct Arguments {
    /// From the first end to the second: a list of rate=1gbit delay=50ms jitter=2ms loss=1% (bursts: 0.1%x20,
    /// Gilbert-Elliott: TO_BAD%/TO_GOOD%/LOSS_GOOD%/LOSS_BAD%) reorder=1%@5ms duplicate=0.1%
    /// buffer=1bdp|256kib outage=3s+500ms police=20mbit+1mib trace=FILE (lines of "seconds Mbit/s", or
    /// Mahimahi's format; rate= scales them to that mean) delays=FILE (added one-way delay in ms, a line for each
    /// 10 ms), separated by commas
    #[arg(long, value_name = "LINK", required_unless_present = "sites")]
    there: Option<Spec>,
    /// From the second end to the first; defaults to --there
    #[arg(long, value_name = "LINK")]
    back: Option<Spec>,
    /// Both directions of another link between the same ends, at 10.78.1.1 and 10.78.1.2
    #[arg(long, value_name = "LINK", requires = "there")]
    second_link: Option<Spec>,
    /// Emulate a star of this many sites instead of a link
    #[arg(long, value_name = "N", conflicts_with_all = ["there", "back", "no_offload"])]
    sites: Option<usize>,
    /// The uplink of every site, or of one; repeatable, and later values add to earlier ones
    #[arg(long, value_name = "[SITE:]LINK", requires = "sites", conflicts_with = "there")]
    up: Vec<String>,
    /// The downlink of every site, or of one
    #[arg(long, value_name = "[SITE:]LINK", requires = "sites", conflicts_with = "there")]
    down: Vec<String>,
    /// Each direction between all sites, between one site and all others, or between two sites
    #[arg(long, value_name = "[SITE[-SITE]:]LINK", requires = "sites", conflicts_with = "there")]
    path: Vec<String>,
    /// Random seed
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Largest IP packet on the wire
    #[arg(long, value_name = "BYTES", default_value_t = 1_500)]
    mtu: u16,
    /// Disable segmentation offload, so that the kernel segments packets before the link
    #[arg(long)]
    no_offload: bool,
    /// Shell command to run in the background at the second end, or at every site except the first
    #[arg(long, value_name = "COMMAND")]
    server: Option<String>,
    /// Command to run at the first end or site; without one, the network stays up until standard input closes
    #[arg(last = true)]
    command: Vec<String>,
}

fn main() -> ExitCode {
    let arguments = Arguments::parse();
    if let Some(reason) = unavailable() {
        eprintln!("wan: skipped: {reason}");
        return ExitCode::from(77);
    }
    let result = match arguments.sites {
        Some(sites) => run_star(sites, &arguments),
        None => run_link(&arguments),
    };
    result.unwrap_or_else(|error| {
        eprintln!("wan: {error}");
        ExitCode::FAILURE
    })
}

fn run_link(arguments: &Arguments) -> Result<ExitCode, Box<dyn Error>> {
    let there = arguments.there.clone().unwrap_or_default();
    let link = LinkSpec {
        back: arguments.back.clone().unwrap_or_else(|| there.clone()),
        there,
        seed: arguments.seed,
        mtu_bytes: arguments.mtu,
        offload: if arguments.no_offload { Offload::Off } else { Offload::On },
    };
    let emulator = Emulator::start(&link)?;
    let ends = [("first end".to_owned(), emulator.first()), ("second end".to_owned(), emulator.second())];
    let second = arguments.second_link.as_ref().map(|spec| LinkSpec {
        there: spec.clone(),
        back: spec.clone(),
        ..link
    });
    let second = second.map(|link| emulator.add_link(NonZeroU8::MIN, &link)).transpose()?;
    let code = run_commands(arguments, &ends, |line| {
        let (verb, link) = match line.split_once(' ') {
            Some((verb, "1")) => (verb, &emulator),
            Some((verb, "2")) => (verb, second.as_ref().ok_or("link 2 needs --second-link")?),
            _ => return Err(CUT_EXPECTED.into()),
        };
        link.set_black_hole(match verb {
            "cut" => BlackHole::All,
            "restore" => BlackHole::Off,
            _ => return Err(CUT_EXPECTED.into()),
        });
        Ok(())
    })?;
    for link in std::iter::once(emulator).chain(second) {
        println!("{}", link.stop()?.json());
    }
    Ok(code)
}

fn run_star(sites: usize, arguments: &Arguments) -> Result<ExitCode, Box<dyn Error>> {
    let mut topology = Topology::new(sites)?;
    (topology.seed, topology.mtu_bytes) = (arguments.seed, arguments.mtu);
    for (kind, rules) in [("up", &arguments.up), ("path", &arguments.path), ("down", &arguments.down)] {
        rules.iter().try_for_each(|rule| topology.apply(kind, rule))?;
    }
    let star = Star::start(&topology)?;
    let site = |site| (format!("site {} ({})", site + 1, Star::address(site)), star.site(site));
    let ends: Vec<_> = (0..sites).map(site).collect();
    let code = run_commands(arguments, &ends, |line| {
        let (kind, rule) = line.split_once(' ').ok_or(CHANGE_EXPECTED)?;
        let (hops, text) = topology.select(kind, rule)?;
        let spec: Spec = text.parse()?;
        let rate = spec.rate_bits_per_s.and_then(NonZeroU64::new).ok_or(CHANGE_EXPECTED)?;
        if (Spec { rate_bits_per_s: None, ..spec }) != Spec::default() {
            return Err(CHANGE_EXPECTED.into());
        }
        Ok(hops.into_iter().try_for_each(|hop| star.set_rate(hop, rate))?)
    })?;
    println!("{}", star.stop()?.json());
    Ok(code)
}

/// Runs the server at every end except the first, and the command at the first. Without a command, passes each line of
/// standard input to `change`.
fn run_commands(
    arguments: &Arguments,
    ends: &[(String, &Namespace)],
    change: impl Fn(&str) -> Result<(), Box<dyn Error>>,
) -> std::io::Result<ExitCode> {
    let mut servers = Vec::new();
    if let Some(line) = &arguments.server {
        for (_, end) in &ends[1..] {
            servers.push(Server(spawn_in(end, Command::new("sh").args(["-c", line]).process_group(0))?));
        }
    }
    let Some((program, words)) = arguments.command.split_first() else {
        let process = std::process::id();
        for (name, end) in ends {
            println!("{name}:  nsenter --net=/proc/{process}/fd/{}", end.as_fd().as_raw_fd());
        }
        println!("the network stays up until standard input closes (Ctrl-D)");
        for line in std::io::stdin().lines() {
            if let Some(Err(error)) = Some(line?.trim()).filter(|line| !line.is_empty()).map(&change) {
                eprintln!("wan: {error}");
            }
        }
        return Ok(ExitCode::SUCCESS);
    };
    // Give the servers time to start, or they would refuse their first client.
    std::thread::sleep(Duration::from_millis(if servers.is_empty() { 0 } else { 300 }));
    let status = spawn_in(ends[0].1, Command::new(program).args(words))?.wait()?;
    Ok(ExitCode::from(status.code().unwrap_or(1) as u8))
}

/// A shell in its own process group, which is killed with its children on drop.
struct Server(Child);

impl Drop for Server {
    fn drop(&mut self) {
        // The group no longer exists if the server has already exited.
        killpg(Pid::from_raw(self.0.id().cast_signed()), Signal::SIGKILL).unwrap_or_default();
        drop(self.0.wait());
    }
}

fn spawn_in(end: &Namespace, command: &mut Command) -> std::io::Result<Child> {
    let named = |error: std::io::Error, command: &Command| {
        std::io::Error::new(
            error.kind(),
            format!("cannot start {}: {error}", command.get_program().display()),
        )
    };
    end.run(|| command.spawn()).map_err(|error| named(error, command))
}

const CUT_EXPECTED: &str = "expected cut or restore and the number of a link, such as: cut 1";
const CHANGE_EXPECTED: &str = "expected a new rate, such as: up 2:rate=5mbit";
const EXAMPLES: &str = "Examples:
  cargo xtask wan --there rate=100mbit,delay=40ms,loss=0.1% -- ping -c 5 10.78.0.2
  cargo xtask wan --there rate=1gbit,delay=50ms --server 'iperf3 -s -1' -- iperf3 -c 10.78.0.2 -P 8
  cargo xtask wan --there rate=1gbit,delay=10ms      (then nsenter with the commands that it prints)
  cargo xtask wan --sites 4 --up rate=50mbit --down rate=100mbit --path delay=20ms --path 1-4:loss=1% -- ping -c 5 10.79.0.4

Without a command, a star reads new rates from standard input, such as: up 2:rate=5mbit
Links read `cut 1` to drop every packet of the first one, and `restore 1` to stop that.";
