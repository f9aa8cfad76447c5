//! A guest without an operating system, and other programs that act on it. Its QEMU writes numbered *marks* for it, so a test
//! decides exactly what was written when.
use std::collections::BTreeMap;
use std::fs;

use dwcp_testkit::guests::Hypervisor;
use dwcp_testkit::guests::sequence::Actor;

use super::{BERLIN, PARIS, Sites};

pub(super) struct Idle<'a> {
    pub(super) sites: &'a Sites,
    pub(super) name: String,
    /// The marks that have been written to each disk, by its target.
    marks: BTreeMap<String, Vec<u8>>,
    /// The host of each disk that another program has tried to detach.
    detached: BTreeMap<String, usize>,
    last_mark: u8,
}

impl<'a> Idle<'a> {
    /// Defines a guest on `paris`, with a raw disk `sda` and a qcow2 disk `sdb`.
    pub(super) fn define(sites: &'a Sites, name: &str) -> Self {
        let guest = Self {
            sites,
            name: name.to_owned(),
            marks: BTreeMap::new(),
            detached: BTreeMap::new(),
            last_mark: 0,
        };
        let mut disks = String::new();
        for (target, format) in [("sda", "raw"), ("sdb", "qcow2")] {
            let path = guest.create(PARIS, target, format);
            disks += &format!(
                "<disk type='file'><driver type='{format}'/><source file='{path}'/><target dev='{target}' bus='scsi'/></disk>"
            );
        }
        let xml = format!(
            "<domain type='qemu'><name>{name}</name><memory unit='MiB'>32</memory><features><acpi/></features>\
             <os><type arch='x86_64' machine='pc'>hvm</type></os><devices><controller type='usb' model='none'/>\
             <memballoon model='none'/><controller type='scsi' model='virtio-scsi'/>{disks}</devices></domain>"
        );
        guest.define_xml(PARIS, &xml);
        guest
    }

    pub(super) fn path(&self, target: &str, format: &str) -> String {
        format!("{}/{}-{target}.{format}", Hypervisor::IMAGES, self.name)
    }

    fn create(&self, host: usize, target: &str, format: &str) -> String {
        let path = self.path(target, format);
        self.sites.host(host).run(&["qemu-img", "create", "-f", format, &path, "16M"]).unwrap();
        path
    }

    /// Makes `sdb` the top of a chain, whose base has a mark.
    pub(super) fn add_base(&mut self) -> String {
        let (paris, top) = (self.sites.host(PARIS), self.path("sdb", "qcow2"));
        let base = self.create(PARIS, "sdb-base", "qcow2");
        let command = self.next_mark("sdb");
        paris.run(&["qemu-io", "-c", &command, &base]).unwrap();
        paris.run(&["qemu-img", "create", "-f", "qcow2", "-F", "qcow2", "-b", &base, &top]).unwrap();
        base
    }

    fn define_xml(&self, host: usize, xml: &str) {
        fs::write(self.sites.host(host).path("/var/lib/home/idle.xml"), xml).unwrap();
        self.sites.host(host).run(&["virsh", "define", "/var/lib/home/idle.xml"]).unwrap();
    }

    /// Replaces the first match in the definition on `paris`.
    pub(super) fn edit(&self, from: &str, to: &str) {
        let xml = self.virsh(PARIS, "dumpxml", &["--inactive"]).unwrap();
        assert!(xml.contains(from), "{xml}");
        self.define_xml(PARIS, &xml.replacen(from, to, 1));
    }

    /// `virsh blockcommit --pivot` waits forever if it misses an event, so each call has a limit.
    pub(super) fn virsh(&self, host: usize, subcommand: &str, options: &[&str]) -> Result<String, String> {
        self.sites
            .host(host)
            .run(&[&["timeout", "20", "virsh", subcommand, &self.name], options].concat())
            .map_err(|error| error.to_string())
    }

    pub(super) fn state(&self, host: usize) -> Option<String> {
        self.sites.host(host).state(&self.name)
    }

    pub(super) fn runs_on(&self, host: usize) -> bool {
        self.state(host).as_deref() == Some("running")
    }

    /// The file of each disk.
    pub(super) fn tops(&self, host: usize) -> BTreeMap<String, String> {
        let list = self.virsh(host, "domblklist", &[]).unwrap_or_default();
        let rows = list.lines().filter_map(|line| line.trim().split_once(' '));
        let disks = rows.filter(|(target, _)| target.starts_with("sd"));
        // A pool's volume is listed by its name.
        let path =
            |source: &str| std::path::Path::new(Hypervisor::IMAGES).join(source.trim()).display().to_string();
        disks.map(|(target, source)| (target.to_owned(), path(source))).collect()
    }

    fn next_mark(&mut self, target: &str) -> String {
        self.last_mark += 1;
        self.marks.entry(target.to_owned()).or_default().push(self.last_mark);
        format!("write -P {0} {1} 4k", self.last_mark, u64::from(self.last_mark) << 16)
    }

    /// Writes a mark to each disk of the copy that runs, and checks that there is at most one.
    pub(super) fn write(&mut self) {
        let running = Vec::from_iter([PARIS, BERLIN].into_iter().filter(|host| self.runs_on(*host)));
        assert!(running.len() <= 1, "two copies run");
        // The monitor would write even after the migration has paused the guest.
        let Some(&host) = running.first().filter(|host| !self.job(**host).contains("migration")) else {
            return;
        };
        for target in self.tops(host).into_keys() {
            let device = format!("scsi0-0-0-{}", target.as_bytes()[2] - b'a');
            for command in [self.next_mark(&target), "flush".to_owned()] {
                let line = format!("qemu-io -d {device} \"{command}\"");
                self.virsh(host, "qemu-monitor-command", &["--hmp", &line]).unwrap();
            }
        }
    }

    fn job(&self, host: usize) -> String {
        self.virsh(host, "domjobinfo", &[]).unwrap_or_default()
    }

    /// Whether a file has all marks of a disk.
    pub(super) fn is_whole(&self, host: usize, target: &str, path: &str) -> bool {
        let reads = self.marks.get(target).into_iter().flatten();
        let reads =
            Vec::from_iter(reads.map(|mark| format!("-cread -P {mark} {} 4k", u64::from(*mark) << 16)));
        let words =
            ["qemu-io", "-r", "-U", "-cread 0 512"].into_iter().chain(reads.iter().map(String::as_str));
        self.sites.host(host).run(&Vec::from_iter(words.chain([path]))).is_ok()
    }

    /// Checks that the guest has every mark, and that those of a detached disk are in one of its files.
    #[track_caller]
    pub(super) fn assert_whole(&self, host: usize) {
        let tops = self.tops(host);
        for target in self.marks.keys() {
            if let Some(top) = tops.get(target) {
                assert!(self.is_whole(host, target, top), "{}: {top} lacks a write", self.name);
                continue;
            }
            let host =
                *self.detached.get(target).unwrap_or_else(|| panic!("{}: {target} has gone", self.name));
            let pattern = format!("{}-{target}*", self.name);
            let files = self.sites.host(host).run(&["find", Hypervisor::IMAGES, "-name", &pattern]).unwrap();
            assert!(
                files.lines().any(|path| self.is_whole(host, target, path)),
                "no file has all of {target}: {files}"
            );
        }
    }

    /// Acts if libvirt allows it, between two writes of the guest.
    pub(super) fn act(&mut self, host: usize, actor: Actor) {
        self.write();
        let tops = self.tops(host);
        let is_busy = self.job(host).contains("Operation");
        // The disks of a copy that has not been released are not the guest's yet.
        let is_own = || self.sites.vm(host, &["list", &self.name])["role"] != "arriving";
        let attempt = |subcommand, options: &[&str]| drop(self.virsh(host, subcommand, options));
        match actor {
            _ if tops.is_empty() => {}
            Actor::Start => attempt("start", &[]),
            Actor::Stop => attempt("destroy", &[]),
            Actor::RunBriefly if self.virsh(host, "start", &[]).is_ok() => {
                self.write();
                drop(self.virsh(host, "destroy", &[]));
            }
            Actor::Edit => attempt("desc", &["--config", &self.last_mark.to_string()]),
            _ if is_busy => {}
            Actor::Snapshot => {
                let name = format!("s{}-{}", self.last_mark, tops.values().map(String::len).sum::<usize>());
                attempt("snapshot-create-as", &[&name, "--disk-only", "--atomic", "--no-metadata"]);
            }
            Actor::Commit | Actor::ShallowCommit => {
                let depth = if actor == Actor::Commit { "--wait" } else { "--shallow" };
                tops.keys()
                    .for_each(|target| attempt("blockcommit", &[target, "--active", "--pivot", depth]));
            }
            Actor::Attach if is_own() => {
                let unused = ('c'..).map(|letter| format!("sd{letter}"));
                let target = unused
                    .into_iter()
                    .find(|new| !tops.contains_key(new) && !self.detached.contains_key(new))
                    .unwrap();
                let path = self.create(host, &target, "raw");
                attempt("attach-disk", &[&path, &target, "--targetbus", "scsi", "--persistent"]);
            }
            Actor::Detach if tops.len() > 1 && is_own() => {
                let target = tops.into_keys().next_back().unwrap();
                attempt("detach-disk", &[&target, "--persistent"]);
                self.detached.insert(target, host);
            }
            Actor::ManagedSave => attempt("managedsave", &[]),
            Actor::RunBriefly | Actor::Attach | Actor::Detach => {}
        }
        self.write();
    }
}
