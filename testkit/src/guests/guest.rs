//! Builds and defines the test guest: Debian's kernel, [`super::program`], and disks with some data.
use std::fs::{self, File};
use std::io::Write as _;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use super::Hypervisor;
use crate::data::{self, Random};

/// A guest that is yet to be defined.
#[derive(Debug, Clone)]
pub struct Guest {
    /// Its name in libvirt.
    pub name: String,
    /// Its RAM. The program uses half of what exceeds 128 MiB.
    pub memory_mib: u64,
    /// The data at the start of each disk, which the guest leaves alone. The 64 MiB of records follow.
    pub data_mib: u64,
    /// Its disks.
    pub disks: Vec<Disk>,
    /// It has UEFI variables.
    pub has_uefi: bool,
    /// It runs QEMU's guest agent, and prints `AGENT freeze` and `AGENT thaw`.
    pub has_agent: bool,
    /// Further XML for `<devices>`. A virtio network interface gets the address [`Self::ADDRESS`].
    pub devices: String,
}

/// One disk of a guest.
#[derive(Debug, Clone)]
pub struct Disk {
    /// A block device if it is under `/dev`, and otherwise a file, which is qcow2 if it has that extension.
    pub path: String,
    /// Its size.
    pub mib: u64,
}

impl Guest {
    /// The guest's IP address, in a /24.
    pub const ADDRESS: &str = "192.0.2.2";

    /// A guest that boots and moves quickly, with files of these names as its disks.
    pub fn small(name: &str, files: &[&str]) -> Self {
        let disks = files
            .iter()
            .map(|file| Disk { path: format!("{}/{file}", Hypervisor::IMAGES), mib: 80 })
            .collect();
        Self {
            name: name.to_owned(),
            memory_mib: 136,
            data_mib: 4,
            disks,
            has_uefi: false,
            has_agent: false,
            devices: String::new(),
        }
    }

    /// Puts the kernel and the program on each host.
    pub fn install_boot_files(&self, hosts: &[&Hypervisor]) -> Result<()> {
        let scratch = tempfile::tempdir()?;
        let initrd = self.build_initrd(scratch.path())?;
        let kernel = find(&super::unpacked("kernel").join("boot"), "vmlinuz-*")?.pop().context(SET_UP)?;
        for host in hosts {
            fs::copy(&kernel, host.path(KERNEL))?;
            fs::copy(&initrd, host.path(INITRD))?;
        }
        Ok(())
    }

    /// Writes the disks on a host. Their data is random, or starts with `content`.
    pub fn create_disks(&self, host: &Hypervisor, content: &[u8], seed: u64) -> Result<()> {
        let raw = format!("{}/new", Hypervisor::IMAGES);
        for (disk, number) in self.disks.iter().zip(0..) {
            let mut file = File::create(host.path(&raw))?;
            file.write_all(content)?;
            file.write_all(&data::random_bytes(
                ((self.data_mib << 20) as usize).saturating_sub(content.len()),
                seed + number,
            ))?;
            file.set_len(disk.mib << 20)?;
            let existing = Vec::from_iter(disk.is_device().then_some("-n"));
            host.run(
                &[
                    &["qemu-img", "convert", "-f", "raw", "-O", disk.format()],
                    &existing[..],
                    &[&raw, &disk.path],
                ]
                .concat(),
            )?;
        }
        Ok(fs::remove_file(host.path(&raw))?)
    }

    /// Real programs in a random order, as the content of a system disk: the kernel's modules.
    pub fn programs(bytes: usize, seed: u64) -> Result<Vec<u8>> {
        let mut paths = find(&super::unpacked("kernel").join("lib/modules"), "*.ko")?;
        let mut random = Random::new(seed);
        paths.sort();
        paths.sort_by_cached_key(|_| random.next_bytes(8));
        let mut content = Vec::new();
        for path in paths {
            if content.len() < bytes {
                content.extend(fs::read(path)?);
            }
        }
        ensure!(content.len() >= bytes, SET_UP);
        content.truncate(bytes);
        Ok(content)
    }

    /// Defines the guest on a host.
    pub fn define(&self, host: &Hypervisor) -> Result<()> {
        define(
            host,
            &self.xml(&format!(
                "<kernel>{KERNEL}</kernel><initrd>{INITRD}</initrd><cmdline>{}</cmdline>",
                self.command_line()
            )),
        )
    }

    /// Defines a guest that idles in its firmware.
    pub fn define_without_kernel(&self, host: &Hypervisor) -> Result<()> {
        define(host, &self.xml(""))
    }

    fn targets(&self) -> impl Iterator<Item = String> {
        ('a'..).take(self.disks.len()).map(|letter| format!("vd{letter}"))
    }

    fn command_line(&self) -> String {
        let paths: String = self.targets().map(|target| format!(" /dev/{target}")).collect();
        let used_mib = (self.memory_mib - KERNEL_MIB) / 2;
        format!(
            "console=ttyS0 quiet no_timer_check cryptomgr.notests address={} arguments=\"{} {used_mib}{paths}\"",
            Self::ADDRESS,
            self.data_mib
        )
    }

    /// Before version 9.0, an emulating QEMU misses dirty pages in a migration unless the size of the RAM is odd (QEMU commit
    /// 03bfc218). libvirt rounds that size, so the command line overrides it.
    fn xml(&self, boot: &str) -> String {
        let text = |text: &str| text.replace('&', "&amp;").replace('\'', "&apos;").replace('<', "&lt;");
        let Self { memory_mib, devices, .. } = self;
        let name = text(&self.name);
        let disks = self.disks.iter().zip(self.targets()).map(|(disk, target)| {
            let (kind, attribute) = if disk.is_device() { ("block", "dev") } else { ("file", "file") };
            format!(
                "<disk type='{kind}' device='disk'><driver name='qemu' type='{}' discard='unmap'/><source {attribute}='{}'/>\
                 <target dev='{target}' bus='virtio'/></disk>",
                disk.format(),
                text(&disk.path)
            )
        });
        let disks: String = disks.collect();
        let odd = format!("{}k", (memory_mib << 10) + 8);
        let backend = format!("memory-backend-ram,id=odd,size={odd}");
        let options = ["-m", &odd, "-object", &backend, "-machine", "memory-backend=odd"]
            .map(|word| format!("<q:arg value='{word}'/>"))
            .concat();
        // glibc keeps this threshold at its default, so that QEMU fails at once if it uses a large block after freeing it.
        let options = options + "<q:env name='MALLOC_MMAP_THRESHOLD_' value='131072'/>";
        let firmware = if self.has_uefi { FIRMWARE } else { "" };
        let agent = if self.has_agent {
            "<channel type='unix'><target type='virtio' name='org.qemu.guest_agent.0'/></channel>"
        } else {
            ""
        };
        format!(
            "<domain type='qemu' xmlns:q='http://libvirt.org/schemas/domain/qemu/1.0'><name>{name}</name>\
             <memory unit='MiB'>{memory_mib}</memory><features><acpi/></features><q:commandline>{options}</q:commandline>\
             <os><type arch='x86_64' machine='pc'>hvm</type>{firmware}{boot}</os>\
             <devices><controller type='usb' model='none'/><memballoon model='none'/>{disks}{agent}{devices}\
             <serial type='file'><source path='{}' append='on'/></serial></devices></domain>",
            text(&super::console::path(&self.name)),
        )
    }

    fn build_initrd(&self, scratch: &Path) -> Result<PathBuf> {
        let root = scratch.join("root");
        fs::create_dir_all(root.join("bin"))?;
        fs::write(scratch.join("program.rs"), include_str!("program.rs"))?;
        let options = [
            "--edition=2024",
            "-O",
            "-Cpanic=abort",
            "-Cstrip=symbols",
            "-Ctarget-feature=+crt-static",
            "-o",
        ];
        succeed(
            Command::new("rustc").args(options).arg(root.join("program")).arg(scratch.join("program.rs")),
        )?;
        fs::copy("/bin/busybox", root.join("bin/busybox"))?;
        for (name, number) in MODULES.iter().zip(0..) {
            let module = find(&super::unpacked("kernel").join("lib/modules"), &format!("{name}.ko"))?
                .pop()
                .context(SET_UP)?;
            fs::copy(module, root.join(format!("{number}.ko")))?;
        }
        if self.has_agent {
            let agent = super::unpacked("guests").join("usr/sbin/qemu-ga");
            fs::copy(&agent, root.join("agent")).context(SET_UP)?;
            for library in succeed(Command::new("ldd").arg(&agent))?
                .split_whitespace()
                .filter_map(|word| word.strip_prefix('/'))
            {
                fs::create_dir_all(root.join(library).parent().unwrap_or(&root))?;
                fs::copy(Path::new("/").join(library), root.join(library))?;
            }
        }
        for (name, script) in [("init", INIT), ("hook", "echo AGENT $1 > /dev/console\n")] {
            fs::write(root.join(name), format!("#!/bin/busybox sh\n{script}"))?;
            fs::set_permissions(root.join(name), fs::Permissions::from_mode(0o755))?;
        }
        succeed(
            Command::new("sh")
                .args(["-c", "find . | busybox cpio -o -H newc > ../initrd"])
                .current_dir(&root),
        )?;
        Ok(scratch.join("initrd"))
    }
}

impl Disk {
    fn is_device(&self) -> bool {
        self.path.starts_with("/dev/")
    }

    fn format(&self) -> &'static str {
        if self.path.ends_with(".qcow2") { "qcow2" } else { "raw" }
    }
}

fn define(host: &Hypervisor, xml: &str) -> Result<()> {
    let path = "/var/lib/home/guest.xml";
    fs::write(host.path(path), xml)?;
    host.run(&["virsh", "define", path]).map(drop)
}

fn find(directory: &Path, pattern: &str) -> Result<Vec<PathBuf>> {
    Ok(succeed(Command::new("find").arg(directory).args(["-name", pattern]))
        .context(SET_UP)?
        .lines()
        .map(PathBuf::from)
        .collect())
}

fn succeed(command: &mut Command) -> Result<String> {
    let output = command.output().with_context(|| format!("cannot run {command:?}"))?;
    ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
    Ok(String::from_utf8_lossy(&output.stdout).into_owned())
}

const KERNEL_MIB: u64 = 128;
const SET_UP: &str = "run `cargo xtask setup --for guests`";
const KERNEL: &str = "/var/lib/libvirt/kernel";
const INITRD: &str = "/var/lib/libvirt/initrd";
const FIRMWARE: &str = "<loader readonly='yes' type='pflash'>/usr/share/OVMF/OVMF_CODE.fd</loader>\
    <nvram template='/usr/share/OVMF/OVMF_VARS.fd'>/var/lib/libvirt/qemu/nvram/guest_VARS.fd</nvram>";
const MODULES: [&str; 10] = [
    "virtio_ring",
    "virtio",
    "virtio_pci_legacy_dev",
    "virtio_pci_modern_dev",
    "virtio_pci",
    "virtio_blk",
    "virtio_console",
    "failover",
    "net_failover",
    "virtio_net",
];
const INIT: &str = "/bin/busybox --install -s /bin
mkdir -p /dev /proc /sys /run
mount -t devtmpfs dev /dev
mount -t proc proc /proc
mount -t sysfs sys /sys
for module in /*.ko; do insmod $module; done
[ ! -e /agent ] || { until [ -e /dev/vport*p1 ]; do sleep 0.1; done; /agent -t /run -F/hook -p /dev/vport*p1; } &
[ ! -e /sys/class/net/eth0 ] || { ip address add $address/24 dev eth0; ip link set eth0 up; }
/program $arguments
echo BAD exit
";
