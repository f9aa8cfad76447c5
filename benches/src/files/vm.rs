//! `bench vm`: `dwcp vm` beside libvirt's own migration, with an emulated guest. Arguments select the tables `move`,
//! `standby`, `loss` and `outage`. The last release has no `dwcp vm`, so it takes no part.
use std::io::{BufRead as _, BufReader};
use std::process::Stdio;
use std::thread::sleep;
use std::time::{Duration, Instant, SystemTime};

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::Process;
use dwcp_testkit::bench::Scratch;
use dwcp_testkit::guests::{Confinement, Consoles, Disk, Guest, Hypervisor, NEEDS};
use dwcp_wan::{BlackHole, Emulator};

use crate::harness::link::{count, emulate};
use crate::runner::{Runner, Scenario, Stats, at_most, require, stat};

pub(super) fn run(runner: &Runner) -> Result<()> {
    NEEDS.iter().try_for_each(|need| require(*need))?;
    let selects = |name: &str| runner.words.is_empty() || runner.words.iter().any(|word| word == name);
    let first_move = |link, control| Sites::start(runner, link, control)?.measure(&MOVE);
    if selects("move") {
        runner.table("Moves");
        let onto_standby = || {
            let sites = Sites::start(runner, LINK, "bbr")?;
            sites.paris.run(&SYNC)?;
            sites.measure(&MOVE)
        };
        let scenario = Scenario::new("100 Mbit/s, 80 ms")
            .own("dwcp, first move", || first_move(LINK, "bbr"))
            .own("dwcp, fresh standby", onto_standby)
            .rival("libvirt", || Sites::start(runner, LINK, "bbr")?.migrate_directly());
        let scenario = scenario.rounds(3).ratio("time ratio", "s", "libvirt").target(at_most(0.85));
        let scenario = scenario.ratio("byte ratio", "MB", "libvirt").target_of("dwcp, first", at_most(0.7));
        runner.run(scenario.target_of("dwcp, fresh", at_most(0.45).goal(0.25)));
    }
    if selects("standby") {
        runner.table("Standbys");
        runner.attempt("standby", || standbys(runner));
    }
    if selects("loss") {
        runner.table("Hosts that default to CUBIC");
        let scenario = Scenario::new("first move")
            .own("clean", || first_move(LINK, "cubic"))
            .own("0.5 % loss", || first_move(LOSSY_LINK, "cubic"))
            .own("0.5 % loss, BBR refused", || first_move(LOSSY_LINK, "lock cubic"));
        runner.run(scenario.ratio("time ratio", "s", "clean").target(at_most(1.7).goal(1.2)));
    }
    if selects("outage") {
        runner.table("An outage of 45 s");
        let clean = first_move(LINK, "bbr")?;
        for (phase, delay_s) in [("check", 0), ("send", 5), ("install", 0), ("migrate", 4), ("release", 0)] {
            runner.attempt(phase, || {
                let stats = Sites::start(runner, LINK, "bbr")?
                    .move_with_outage(phase, Duration::from_secs(delay_s))?;
                let resent = 100.0 * (stats.value("MB") - clean.value("MB")) * 1e6 / (DISK_MIB << 20) as f64;
                runner.record(phase, stats.and("more bytes, % of the disk", resent).target(at_most(10.0)));
                Ok(())
            });
        }
    }
    Ok(())
}

fn standbys(runner: &Runner) -> Result<()> {
    let sites = Sites::start(runner, LINK, "bbr")?;
    let newest = || sites.consoles.records().last().map_or(0, |record| record.number);
    let mut frozen = None;
    for label in ["first copy", "refresh 1", "refresh 2", "refresh 3"] {
        let started = Instant::now();
        // The snapshot follows a little later, by the same time in each round.
        let before = frozen.replace(newest());
        let counted = count(&sites.wan, || sites.paris.run(&SYNC))?;
        let stall = sites.consoles.longest_stall(started).as_secs_f64();
        let mut stats = stat("s", counted.seconds)
            .and("MB", counted.wire_bytes as f64 / 1e6)
            .and("stall, s", stall)
            .target(at_most(0.5));
        if let Some((before, now)) = before.zip(frozen) {
            stats = stats
                .and(
                    "bytes per changed byte",
                    counted.wire_bytes as f64 / ((now - before) * RECORD_BYTES) as f64,
                )
                .target(at_most(3.0));
        }
        runner.record(label, stats);
        sleep(Duration::from_secs(10));
    }
    sites.consoles.check()
}

/// Two new hosts, with a guest that works on the first.
struct Sites {
    paris: Hypervisor,
    berlin: Hypervisor,
    consoles: Consoles,
    wan: Emulator,
    _scratch: Scratch,
}

impl Sites {
    fn start(runner: &Runner, link: &str, congestion_control: &str) -> Result<Self> {
        let (wan, scratch) = (emulate(link)?, Scratch::on_disk()?);
        let names = Vec::from_iter(["paris", "berlin"].into_iter().zip(wan.addresses()));
        let [paris, berlin] = [(wan.first(), "paris"), (wan.second(), "berlin")].map(|(end, name)| {
            // A namespace cannot always change its default, but a route can.
            let other = wan.addresses()[usize::from(name == "paris")];
            end.ip(&format!("route replace {other} dev {} congctl {congestion_control}", wan.device()))?;
            end.run(|| {
                Hypervisor::start(scratch.path(), name, &names, &runner.build.programs, Confinement::User)
            })
        });
        let (paris, berlin) = (paris?, berlin?);
        let disks = vec![Disk { path: DISK.to_owned(), mib: DISK_MIB }];
        let guest = Guest { memory_mib: 256, data_mib: 160, disks, ..Guest::small("web", &[]) };
        let seed = SystemTime::UNIX_EPOCH.elapsed()?.as_millis() as u64;
        guest.install_boot_files(&[&paris, &berlin])?;
        guest.create_disks(&paris, &Guest::programs(96 << 20, seed)?, seed)?;
        guest.define(&paris)?;
        let consoles = Consoles::follow("web", &[&paris, &berlin]);
        paris.run(&["virsh", "start", "web"])?;
        consoles.wait_for_work(0)?;
        Ok(Self { paris, berlin, consoles, wan, _scratch: scratch })
    }

    /// Measures a command that moves the guest, and checks the guest afterwards.
    fn measure(&self, words: &[&str]) -> Result<Stats> {
        self.measure_with(|| self.paris.run(words).map(drop))
    }

    fn measure_with(&self, work: impl FnOnce() -> Result<()>) -> Result<Stats> {
        let started = Instant::now();
        let counted = count(&self.wan, work)?;
        self.consoles.wait_for_work(1)?;
        let stall = self.consoles.longest_stall(started).as_secs_f64();
        let downtime = self.consoles.downtime().context("the guest has not moved")?.as_secs_f64();
        let acknowledged = self.consoles.records().last().map(|record| record.number);
        self.berlin.run(&["virsh", "destroy", "web"])?;
        self.berlin.run(&["virsh", "start", "web"])?;
        self.consoles.wait_for_work(1)?;
        ensure!(
            self.consoles.boots().len() == 2 && self.consoles.boots().pop() >= acknowledged,
            "a write is lost"
        );
        let stats = stat("s", counted.seconds).and("MB", counted.wire_bytes as f64 / 1e6);
        Ok(stats.and("downtime, s", downtime).and("stall, s", stall))
    }

    /// The mirror must be synchronous, or it never becomes ready. The data is not encrypted.
    fn migrate_directly(&self) -> Result<Stats> {
        self.berlin.run(&["truncate", "-s", &format!("{DISK_MIB}M"), DISK])?;
        let command = "virsh migrate web qemu+ssh://root@berlin/system tcp://berlin --live --persistent --undefinesource \
            --auto-converge --copy-storage-all --copy-storage-synchronous-writes --compressed --comp-methods xbzrle";
        self.measure(&Vec::from_iter(command.split(' ')))
    }

    fn move_with_outage(&self, phase: &str, delay: Duration) -> Result<Stats> {
        self.measure_with(|| {
            let mut command =
                Process::spawn(self.paris.command(&MOVE).arg("--progress=json").stdout(Stdio::piped()))?;
            let mut lines =
                BufReader::new(command.stdout.take().context("no output")?).lines().map_while(Result::ok);
            ensure!(
                lines.any(|line| line.contains(&format!("\"phase\":\"{phase}\""))),
                "the move has ended early"
            );
            sleep(delay);
            self.wan.set_black_hole(BlackHole::All);
            sleep(Duration::from_secs(45));
            self.wan.set_black_hole(BlackHole::Off);
            lines.for_each(drop);
            ensure!(command.wait()?.success(), "the move has not finished unaided");
            Ok(())
        })
    }
}

const MOVE: [&str; 5] = ["dwcp", "vm", "move", "web", "root@berlin"];
const SYNC: [&str; 5] = ["dwcp", "vm", "sync", "web", "root@berlin"];
const LINK: &str = "rate=100mbit,delay=40ms";
const LOSSY_LINK: &str = "rate=100mbit,delay=40ms,loss=0.5%";
const DISK: &str = "/var/lib/libvirt/images/web.raw";
const DISK_MIB: u64 = 1024;
const RECORD_BYTES: u64 = 4096;
