//! `vm -- COMMAND…`: boots Debian's kernel under QEMU with the host's files read-only, runs the command as root and
//! returns its exit status. It provides features that the host's kernel may lack: RDMA, fq and netem. A failed boot is
//! retried, but the command never is. With `--systemd`, the command runs as a systemd service. With `--counted`, the
//! guest's clock counts instructions, so measured rates do not depend on host load. With `--counted-while-busy`, it does
//! so only while the guest is not idle. `--storage` adds file systems and their servers, and `--newer-kernel` selects the
//! second kernel.
pub(crate) mod image;
pub(crate) mod namespaces;
mod storage;
mod systemd;

use std::{
    fs::File,
    path::{Path, PathBuf},
    process::{Child, Command, Stdio},
    thread::sleep,
    time::Duration,
};

use anyhow::{Context as _, Result};

use crate::{
    Outcome,
    processes::WorkClock,
    setup::{
        self,
        vm_kernel::{self, Kernel, Series},
    },
    shell,
};

/// Entry point of the command.
///
/// # Errors
/// The image cannot be made, or QEMU cannot be started.
pub(crate) fn run(arguments: &[String]) -> Result<Outcome> {
    let request = match Request::parse(arguments) {
        Ok(request) => request,
        Err(message) => {
            eprintln!(
                "xtask vm: {message}; use: cargo xtask vm [--systemd] [--rdma] [--counted | --counted-while-busy] \
                 [--timeout SECONDS] [--storage] [--newer-kernel] [--memory MIB] -- COMMAND…"
            );
            return Ok(Outcome::Usage);
        }
    };
    let guest = request.guest();
    start(&guest, |kernel, directory| image::make(kernel, directory, &request))
}

/// The configuration of a virtual machine.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Guest {
    pub(crate) kernel: Series,
    /// Turns off features that are expensive to emulate. Guests that measure rates keep them.
    pub(crate) is_tuned: bool,
    /// Where its files come from.
    pub(crate) files: Files,
    pub(crate) clock: Clock,
    /// Timeout for the boot. Neither timeout counts time in which QEMU waits for a CPU of the host.
    pub(crate) boot_limit: Duration,
    /// Timeout for the boot and the command together.
    pub(crate) limit: Duration,
    /// Its memory in MiB.
    pub(crate) memory_mib: u32,
}

/// Where a machine's files come from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Files {
    /// The host's files, read-only.
    Host,
    /// The boot image contains all files.
    Image,
}

/// The guest's time source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Clock {
    /// Wall-clock time, with two cores.
    Wall,
    /// One core, on which each instruction takes a nanosecond and idle time is skipped, so measurements do not depend on
    /// the host. A guest that waits for the host's files is idle too: a tenth of a second can then become minutes.
    Instructions,
    /// Like [`Self::Instructions`], but idle time passes at the rate of the wall clock. This suits tests with timeouts,
    /// because each start of a program waits for the host's files.
    InstructionsWhileBusy,
}

/// Boots the image that `make` writes into a directory, and waits until its command has finished.
///
/// # Errors
/// The image cannot be created, or QEMU cannot be started.
pub(crate) fn start(guest: &Guest, make: impl FnOnce(&Kernel, &Path) -> Result<PathBuf>) -> Result<Outcome> {
    setup::prepare_vm(guest.kernel);
    let missing = PROGRAMS.into_iter().find(|program| shell::find(program).is_none());
    if let Some(missing) = missing {
        println!(
            "vm: skipped: {missing} is not installed; `cargo xtask setup --for vm` installs it if it has permission"
        );
        return Ok(Outcome::Skipped);
    }
    let Some(kernel) = vm_kernel::unpacked(guest.kernel) else {
        println!(
            "vm: skipped: no kernel package; `cargo xtask setup --for vm` downloads it if it has permission"
        );
        return Ok(Outcome::Skipped);
    };
    let directory = image::RunDirectory::new()?;
    let initial = make(&kernel, directory.path())?;
    for attempt in 1..=BOOTS_MAX {
        match boot(guest, &kernel.image, &initial, directory.path())? {
            Ended::Command(0) => return Ok(Outcome::Done),
            Ended::Command(status) => return Ok(Outcome::Failed(status)),
            Ended::Timeout => {
                eprintln!("vm: timed out after {} s", guest.limit.as_secs());
                return Ok(Outcome::Failed(TIMEOUT_STATUS));
            }
            Ended::NoBoot => {
                let messages = std::fs::read_to_string(directory.path().join(MESSAGES)).unwrap_or_default();
                let last = messages.lines().last().unwrap_or("nothing");
                eprintln!("vm: boot {attempt} of {BOOTS_MAX} failed; last kernel message: {last}");
            }
        }
    }
    Ok(Outcome::Failed(1))
}

#[derive(Debug)]
struct Request {
    command: Vec<String>,
    limit: Duration,
    memory_mib: u32,
    /// Whether to create the RDMA ports `rxe0` and `rxe1` on a veth pair.
    rdma: bool,
    /// Whether to provide the file systems and programs of the storage suite.
    storage: bool,
    kernel: Series,
    clock: Clock,
    first: First,
}

/// The first process.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum First {
    /// A script that runs the command.
    Script,
    /// systemd, which runs the command as a service.
    Systemd,
}

impl Request {
    fn parse(arguments: &[String]) -> Result<Self, String> {
        let limit = Duration::from_secs(600);
        let mut request = Self {
            command: Vec::new(),
            limit,
            memory_mib: 4096,
            rdma: false,
            storage: false,
            kernel: Series::Default,
            clock: Clock::Wall,
            first: First::Script,
        };
        let mut words = arguments.iter();
        while let Some(word) = words.next() {
            let mut number = || {
                let value = words.next().and_then(|value| value.parse::<u32>().ok());
                value.filter(|&value| value > 0).ok_or_else(|| format!("{word} needs a number"))
            };
            match word.as_str() {
                "--systemd" => request.first = First::Systemd,
                "--timeout" => request.limit = Duration::from_secs(number()?.into()),
                "--memory" => request.memory_mib = number()?,
                "--rdma" => request.rdma = true,
                "--storage" => request.storage = true,
                "--newer-kernel" => request.kernel = Series::Newer,
                "--counted" => request.clock = Clock::Instructions,
                "--counted-while-busy" => request.clock = Clock::InstructionsWhileBusy,
                "--" => request.command.extend(words.by_ref().cloned()),
                other => return Err(format!("unknown argument '{other}'")),
            }
        }
        if request.command.is_empty() {
            return Err("there is no command".into());
        }
        Ok(request)
    }
}

impl Request {
    fn guest(&self) -> Guest {
        let boot_limit = match self.first {
            First::Script => BOOT_LIMIT,
            First::Systemd => BOOT_LIMIT * 2,
        };
        Guest {
            kernel: self.kernel,
            is_tuned: self.storage,
            files: Files::Host,
            clock: self.clock,
            boot_limit,
            limit: self.limit,
            memory_mib: self.memory_mib,
        }
    }
}

/// How a boot ended.
#[derive(Debug, PartialEq, Eq)]
enum Ended {
    /// The command ran to its end, with this status.
    Command(u8),
    /// The command did not end in time.
    Timeout,
    /// The command was never started.
    NoBoot,
}

fn boot(guest: &Guest, kernel: &Path, initial: &Path, directory: &Path) -> Result<Ended> {
    let status = directory.join(STATUS);
    File::create(&status).with_context(|| status.display().to_string())?;
    let mut machine = Machine(qemu(guest, kernel, initial, directory).spawn().context("qemu-system-x86_64")?);
    let mut clock = WorkClock::start();
    loop {
        let output = std::fs::read_to_string(&status).unwrap_or_default();
        let off = machine.0.try_wait().context("qemu-system-x86_64")?.is_some();
        if let Some(ended) = evaluate(&output, off, clock.sample(&[machine.0.id()]), guest) {
            return Ok(ended);
        }
        sleep(POLL);
    }
}

/// Interprets the status port's output. Returns `None` while the run is in progress.
fn evaluate(output: &str, off: bool, elapsed: Duration, guest: &Guest) -> Option<Ended> {
    let limit = guest.limit;
    let ended = output.lines().find_map(|line| line.trim().strip_prefix("exit ")?.parse().ok());
    if let (Some(status), true) = (ended, off || elapsed > limit) {
        return Some(Ended::Command(status));
    }
    let booted = output.lines().any(|line| line.trim() == "booted");
    match (booted, off) {
        (false, true) => Some(Ended::NoBoot),
        (false, false) => (elapsed > guest.boot_limit).then_some(Ended::NoBoot),
        // The guest stopped during the command. That is a kernel panic, which counts as the command's failure.
        (true, true) => Some(Ended::Command(1)),
        (true, false) => (elapsed > limit).then_some(Ended::Timeout),
    }
}

fn qemu(guest: &Guest, kernel: &Path, initial: &Path, directory: &Path) -> Command {
    let status = directory.join(STATUS);
    let mut qemu = Command::new("qemu-system-x86_64");
    // Use software emulation, because some hosts expose /dev/kvm but cannot run this kernel with it.
    qemu.args(match guest.clock {
        Clock::Wall => ["-accel", "tcg,thread=multi", "-smp", "2"],
        Clock::Instructions => ["-accel", "tcg,thread=single", "-icount", "shift=0,sleep=off"],
        Clock::InstructionsWhileBusy => ["-accel", "tcg,thread=single", "-icount", "shift=0,sleep=on"],
    });
    // With ERMS, programs copy memory with `rep movsb`, which QEMU emulates byte by byte.
    let cpu = if guest.is_tuned { "max,erms=off,fsrm=off,la57=off,smap=off" } else { "max" };
    qemu.args(["-cpu", cpu, "-m"]).arg(guest.memory_mib.to_string());
    qemu.args(["-display", "none", "-monitor", "none", "-no-reboot", "-nic", "none"]);
    // Three serial ports carry the command's output, the status of the run and the kernel's messages.
    qemu.args(["-serial", "stdio", "-serial"]).arg(format!("file:{}", status.display()));
    qemu.arg("-serial").arg(format!("file:{}", directory.join(MESSAGES).display()));
    if guest.files == Files::Host {
        let host = "local,path=/,mount_tag=host,security_model=none,readonly=on,multidevs=remap";
        qemu.args(["-virtfs", host]);
    }
    qemu.arg("-kernel").arg(kernel).arg("-initrd").arg(initial);
    // QEMU can reuse its translation of a program only if every process has the same addresses.
    let tuning =
        if guest.is_tuned { " norandmaps mitigations=off init_on_alloc=0 cryptomgr.notests" } else { "" };
    qemu.arg("-append").arg(format!("console=ttyS2 panic=-1 no_timer_check{tuning}"));
    qemu.stdin(Stdio::null());
    qemu
}

/// A QEMU process, killed when dropped.
struct Machine(Child);

impl Drop for Machine {
    fn drop(&mut self) {
        // Normally QEMU has already exited, so the error is ignored.
        self.0.kill().unwrap_or_default();
        if let Err(error) = self.0.wait() {
            eprintln!("vm: {error}");
        }
    }
}

const PROGRAMS: [&str; 5] = ["qemu-system-x86_64", "busybox", "cpio", "modprobe", "depmod"];
const BOOTS_MAX: u32 = 3;
pub(crate) const BOOT_LIMIT: Duration = Duration::from_secs(120);
const STATUS: &str = "status";
const MESSAGES: &str = "messages";
const POLL: Duration = Duration::from_millis(100);
/// The exit status that `timeout(1)` uses.
const TIMEOUT_STATUS: u8 = 124;

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT: Duration = Duration::from_secs(600);

    fn parse(text: &str) -> Result<Request, String> {
        Request::parse(&text.split_whitespace().map(String::from).collect::<Vec<_>>())
    }

    #[test]
    fn the_command_follows_two_dashes() {
        let request = parse("--timeout 5 -- ls --memory").unwrap();
        assert_eq!(
            (request.command, request.limit),
            (vec!["ls".into(), "--memory".into()], Duration::from_secs(5))
        );
        assert!(parse("--rdma -- ls").unwrap().rdma && !parse("-- ls").unwrap().rdma);
        assert_eq!(parse("--counted -- ls").unwrap().guest().clock, Clock::Instructions);
        assert_eq!(parse("--systemd -- ls").unwrap().first, First::Systemd);
        assert!(parse("ls").is_err());
        assert!(parse("--").is_err());
        assert!(parse("--timeout x -- ls").is_err());
    }

    #[test]
    fn only_boots_are_retried() {
        let now = Duration::from_secs(1);
        let request = parse("--timeout 600 -- ls").unwrap().guest();
        assert_eq!(evaluate("", false, now, &request), None);
        assert_eq!(evaluate("", true, now, &request), Some(Ended::NoBoot));
        assert_eq!(evaluate("", false, BOOT_LIMIT * 2, &request), Some(Ended::NoBoot));
        assert_eq!(evaluate("booted\n", false, now, &request), None);
        assert_eq!(evaluate("booted\n", true, now, &request), Some(Ended::Command(1)));
        assert_eq!(evaluate("booted\n", false, LIMIT * 2, &request), Some(Ended::Timeout));
        assert_eq!(evaluate("booted\r\nexit 7\r\n", true, now, &request), Some(Ended::Command(7)));
        assert_eq!(evaluate("booted\nexit 0\n", true, now, &request), Some(Ended::Command(0)));
    }
}
