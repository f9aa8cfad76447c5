//! `setup`: installs the tools that a fresh Debian 12 lacks, and reports what it installed and what it could not. Other
//! commands call it as needed. A failed installation is not an error; the step that needs the tool reports it.
pub(crate) mod apt;
mod guest_tools;
mod kernel_toolchain;
mod tools;
pub(crate) mod vm_kernel;
pub(crate) mod vm_storage;

use std::time::Instant;

use anyhow::Result;

use crate::{Outcome, shell, suggest};
pub(crate) use tools::mdbook;

/// Debian's cross compiler and emulator for aarch64. Build scripts compile C code even for `cargo check`.
const CROSS_PACKAGES: &[&str] = &["gcc-aarch64-linux-gnu", "libc6-dev-arm64-cross", "qemu-user"];

/// A set of tools for one task.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Group {
    /// `cargo xtask demo`: build and run everything.
    Demo,
    /// `cargo xtask demo --fleet`, in addition to `Demo`.
    Nat,
    /// `cargo xtask build-ebpf`. Every group except `Demo`, `Nat` and `Callers` includes it.
    Ebpf,
    /// `cargo xtask test --workspace`. A plain `cargo xtask test` needs no group.
    Test,
    /// `cargo xtask test --full`, in addition to `Test`, `Vm` and `Guests`.
    Full,
    /// `cargo xtask test --all`, in addition to the other test groups.
    All,
    /// `cargo xtask test --callers`.
    Callers,
    /// `cargo xtask vm`.
    Vm,
    /// The tests and the benchmark of `dwcp vm`.
    Guests,
    /// `cargo xtask bench`.
    Bench,
}

impl Group {
    const ALL: [(&'static str, Self); 10] = [
        ("demo", Self::Demo),
        ("nat", Self::Nat),
        ("ebpf", Self::Ebpf),
        ("test", Self::Test),
        ("full", Self::Full),
        ("all", Self::All),
        ("callers", Self::Callers),
        ("vm", Self::Vm),
        ("guests", Self::Guests),
        ("bench", Self::Bench),
    ];

    fn packages(self) -> &'static [&'static str] {
        match self {
            // util-linux has nsenter, which enters the namespaces of the emulated link.
            Self::Demo => &["iproute2", "rsync", "util-linux"],
            Self::Nat => &["nftables"],
            Self::Ebpf => &[],
            Self::Callers => &[
                "rsync",
                "rsnapshot",
                "backintime-common",
                "fpart",
                "barman",
                "postgresql",
                "openssh-client",
                SSH_SERVER,
            ],
            // For the optional feature `hwloc`.
            Self::All => &["libhwloc-dev", "libudev-dev"],
            Self::Test => &[
                "bpftool",
                "postgresql",
                "pgbouncer",
                "openssl",
                // Tools that the documented commands use, and a browser for the web page.
                "apache2-utils",
                "yamllint",
                "jq",
                "curl",
                "procps",
                "chromium",
                "chromium-driver",
                // Relays the browser's connection from another account.
                "socat",
                // Applications for the tunnel tests. redis-tools includes the server binary and starts no service.
                "python3",
                "git",
                "rsync",
                "redis-tools",
                // The far end of `dwcp sync`.
                "openssh-client",
                SSH_SERVER,
                "tcsh",
                // The differential test runs the far end under it.
                "sudo",
                // Mounts and attributes for the storage tests.
                "bindfs",
                "mergerfs",
                "fuse3",
                "attr",
                "xfsprogs",
                "acl",
                // The recorded state of a release is a compressed file system image.
                "xz-utils",
                "exfat-fuse",
                "exfatprogs",
                "ntfs-3g",
                "mergerfs",
                // The recipes use them.
                "btrfs-progs",
                "qemu-utils",
                "sqlite3",
                // Gives one node of a test a wrong clock.
                "faketime",
                // Imitates a kernel without a system call.
                "strace",
                // Puts members behind NAT.
                "nftables",
                // The C header that our RDMA declarations are compared with.
                "libibverbs-dev",
                // Imitates a container and an ordinary user's account.
                "bubblewrap",
                // Verifies the units and runs the package in the virtual machine. Containers usually lack it.
                "systemd",
            ],
            // schemathesis is installed into a virtual environment, and buildah builds the container image. The
            // others check the scripts of the web page.
            Self::Full => &["python3-venv", "buildah", "nodejs", "eslint", "node-typescript"],
            Self::Vm => &[
                "qemu-system-x86",
                "busybox-static",
                "cpio",
                "kmod",
                "xz-utils",
                // RDMA drivers and the reference benchmark for the virtual machine.
                "ibverbs-providers",
                "perftest",
            ],
            // Without libvirt-daemon-system, no service starts.
            Self::Guests => &[
                "libvirt-daemon",
                "libvirt-daemon-driver-qemu",
                "libvirt-clients",
                "qemu-system-x86",
                "qemu-utils",
                "ovmf",
                "swtpm",
                "swtpm-tools",
                "attr",
                "busybox-static",
                "kmod",
                "procps",
                "openssh-client",
                SSH_SERVER,
            ],
            Self::Bench => &[
                "acl",
                "attr",
                "iperf3",
                "mptcpize",
                "rsnapshot",
                "openssh-client",
                SSH_SERVER,
                "rsync",
                "socat",
                "xdelta3",
                "zstd",
                "rclone",
                "fpart",
                "aria2",
                "python3-libtorrent",
                "syncthing",
                "etcd-server",
                "etcd-client",
            ],
        }
    }
}

/// Entry point of the command. Installs all groups if none is named.
///
/// # Errors
/// None. Tools that cannot be installed are printed.
pub(crate) fn run(arguments: &[String]) -> Result<Outcome> {
    let groups = match parse(arguments) {
        Ok(groups) => groups,
        Err(message) => {
            eprintln!("xtask setup: {message}");
            return Ok(Outcome::Usage);
        }
    };
    prepare(&groups);
    Ok(Outcome::Done)
}

/// Installs the missing tools of these groups and prints a report.
pub(crate) fn prepare(groups: &[Group]) {
    let started = Instant::now();
    let mut report = Report::default();
    // The demo runs without eBPF, and a newcomer should not wait for LLVM and a linker.
    let is_for_demo = groups.iter().all(|group| matches!(group, Group::Demo | Group::Nat));
    let mut packages = COMPILER_PACKAGES.to_vec();
    if !is_for_demo {
        packages.extend(DEVELOPER_PACKAGES);
    }
    packages.extend(groups.iter().flat_map(|group| group.packages()));
    if groups.contains(&Group::All) && !cfg!(target_arch = "aarch64") {
        packages.extend(CROSS_PACKAGES);
    }
    if packages.contains(&SSH_SERVER) && !disable_new_ssh_service(&mut report) {
        packages.retain(|package| *package != SSH_SERVER);
    }
    apt::install(&packages, &mut report);
    if !is_for_demo && groups != [Group::Callers] {
        kernel_toolchain::install(&mut report);
    }
    if groups.contains(&Group::Vm) {
        vm_kernel::fetch(vm_kernel::Series::Default, &mut report);
        vm_kernel::fetch(vm_kernel::Series::Newer, &mut report);
        vm_storage::fetch(&mut report);
    }
    if groups.contains(&Group::Guests) {
        vm_kernel::fetch(vm_kernel::Series::Default, &mut report);
        guest_tools::fetch(&mut report);
    }
    if groups.contains(&Group::Test) {
        tools::fetch(&mut report);
    }
    if groups.contains(&Group::Full) {
        tools::fetch_schemathesis(&mut report);
    }
    if groups.contains(&Group::All) {
        tools::install_deny(&mut report);
    }
    report.print(started.elapsed().as_secs_f64());
}

/// Debian's package would start a server that other hosts can reach, unless a marker file exists. Tests start their own
/// in a network namespace. An existing installation is left alone. Returns whether the package may be installed.
fn disable_new_ssh_service(report: &mut Report) -> bool {
    const MARKER: &str = "/etc/ssh/sshd_not_to_be_run";
    if apt::missing(&[SSH_SERVER]).is_empty() || apt::obstacle().is_some() {
        return true;
    }
    let written = std::fs::create_dir_all("/etc/ssh").and_then(|()| std::fs::write(MARKER, ""));
    match &written {
        Ok(()) => report.did(format!("{MARKER}, which keeps the ssh service from starting")),
        Err(error) => report.lacks(format!("{SSH_SERVER} (cannot create {MARKER}: {error})")),
    }
    written.is_ok()
}

const SSH_SERVER: &str = "openssh-server";

/// Installs the C compiler. Prints nothing if it is present.
pub(crate) fn prepare_build() {
    let started = Instant::now();
    let mut report = Report::default();
    // A compiler from another source is as good, and another distribution has other package names.
    if shell::find("cc").is_none() {
        apt::install(COMPILER_PACKAGES, &mut report);
    }
    report.print_if_any(started);
}

/// Installs only the virtual machine's tools. Prints nothing if they are present, so that only the command's output
/// appears.
pub(crate) fn prepare_vm(series: vm_kernel::Series) {
    let started = Instant::now();
    let mut report = Report::default();
    apt::install(Group::Vm.packages(), &mut report);
    vm_kernel::fetch(series, &mut report);
    report.print_if_any(started);
}

/// As [`prepare_vm`], for the programs of `vm --storage`.
pub(crate) fn prepare_vm_storage() {
    let started = Instant::now();
    let mut report = Report::default();
    vm_storage::fetch(&mut report);
    report.print_if_any(started);
}

/// The results of a setup run.
#[derive(Debug, Default)]
pub(crate) struct Report {
    done: Vec<String>,
    missing: Vec<String>,
}

impl Report {
    /// Records something that was installed.
    pub(crate) fn did(&mut self, what: impl Into<String>) {
        self.done.push(what.into());
    }

    /// Records something that could not be installed, with the reason.
    pub(crate) fn lacks(&mut self, why: impl Into<String>) {
        self.missing.push(why.into());
    }

    fn print_if_any(&self, started: Instant) {
        if !(self.done.is_empty() && self.missing.is_empty()) {
            self.print(started.elapsed().as_secs_f64());
        }
    }

    fn print(&self, elapsed_s: f64) {
        for line in &self.done {
            println!("setup: installed {line}");
        }
        for line in &self.missing {
            println!("setup: not installed: {line}");
        }
        match (self.done.is_empty(), self.missing.is_empty()) {
            (true, true) => println!("setup: nothing to do, everything is installed ({elapsed_s:.1} s)"),
            (true, false) => println!("setup: nothing more could be installed ({elapsed_s:.1} s)"),
            (false, _) => println!("setup: done in {elapsed_s:.1} s"),
        }
    }
}

fn parse(arguments: &[String]) -> Result<Vec<Group>, String> {
    let mut groups = Vec::new();
    let mut words = arguments.iter();
    while let Some(word) = words.next() {
        let names = match (word.strip_prefix("--for="), word.as_str()) {
            (Some(names), _) => names,
            (None, "--for") => words.next().ok_or("--for needs a group")?,
            (None, other) => return Err(format!("unknown argument '{other}'; expected --for GROUP")),
        };
        for name in names.split(',') {
            let known = Group::ALL.iter().find(|(known, _)| *known == name);
            let (_, group) = known.ok_or_else(|| {
                format!(
                    "no group '{name}'{}",
                    suggest::hint(name, Group::ALL.iter().map(|(known, _)| *known))
                )
            })?;
            groups.push(*group);
        }
    }
    if groups.is_empty() {
        groups.extend(Group::ALL.iter().map(|(_, group)| *group));
    }
    Ok(groups)
}

/// The C compiler for the vendored libraries.
const COMPILER_PACKAGES: &[&str] = &["gcc", "libc6-dev"];
/// Tools for building bpf-linker, for downloads, and for namespaces and file systems.
const DEVELOPER_PACKAGES: &[&str] =
    &["g++", "make", "pkg-config", "ca-certificates", "iproute2", "e2fsprogs"];

#[cfg(test)]
mod tests {
    use super::*;

    fn words(text: &str) -> Vec<String> {
        text.split_whitespace().map(String::from).collect()
    }

    #[test]
    fn groups_are_read_in_both_spellings() {
        assert_eq!(parse(&words("--for demo")).unwrap(), [Group::Demo]);
        assert_eq!(
            parse(&words("--for=test,vm --for bench")).unwrap(),
            [Group::Test, Group::Vm, Group::Bench]
        );
        assert_eq!(parse(&[]).unwrap().len(), 10);
    }

    #[test]
    fn errors_suggest_a_fix() {
        assert!(parse(&words("--for tets")).unwrap_err().contains("'test'"));
        assert!(parse(&words("--for")).unwrap_err().contains("needs a group"));
        assert!(parse(&words("--with demo")).unwrap_err().contains("--for GROUP"));
    }
}
