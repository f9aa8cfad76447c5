//! Reads a domain's XML (libvirt.org/formatdomain.html).
use std::collections::BTreeSet;

use roxmltree::{Document, Node};

use crate::Problem;
use crate::record::{FileKind, GuestFile, Layer};

/// The parts of a definition that `dwcp vm` depends on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Definition {
    pub(super) name: String,
    pub(super) uuid: String,
    /// The writable disks, and the UEFI variables. [`super::files::list`] adds the files that are only implied.
    pub(super) files: Vec<GuestFile>,
    /// Every path that the guest reads or writes, once [`super::files::list`] has found them.
    pub(super) paths: BTreeSet<String>,
    /// libvirt chooses the path of the UEFI variables when the guest starts.
    pub(super) has_implied_variables: bool,
    /// The version of its emulated TPM.
    pub(super) tpm_version: Option<String>,
    pub(super) has_block_job: bool,
    /// The files that the guest only reads.
    pub(super) media: Vec<String>,
    /// libvirt's virtual networks.
    pub(super) networks: Vec<String>,
    /// The host's bridges and other interfaces.
    pub(super) interfaces: Vec<String>,
    /// The options of `virsh domcapabilities` that select the hypervisor and the machine type.
    pub(super) machine: Vec<String>,
    /// The element `<cpu>`, if it names a model or features.
    pub(super) cpu: Option<String>,
    pub(super) has_host_cpu: bool,
    pub(super) memory_bytes: u64,
    /// The guest agent is connected.
    pub(super) has_agent: bool,
    /// Each part that cannot be copied, with the fix.
    pub(super) obstacles: Vec<String>,
}

impl Definition {
    /// Reads a document that libvirt has written.
    ///
    /// # Errors
    /// The document is not well formed.
    pub(super) fn parse(xml: &str) -> Result<Self, Problem> {
        let document = parse(xml)?;
        let root = document.root_element();
        let text = |name| child(root, name).and_then(|node| node.text()).unwrap_or_default().to_owned();
        let mut found = Self { name: text("name"), uuid: text("uuid"), ..Self::default() };
        let memory_kib = child(root, "memory").and_then(|node| node.text()?.parse().ok());
        found.memory_bytes = u64::saturating_mul(memory_kib.unwrap_or(0), 1024);
        found.read_machine(root);
        devices(root).for_each(|device| found.read_device(device));
        found.media.extend(boot_files(root).filter_map(|node| node.text()).map(str::to_owned));
        child(root, "os").into_iter().for_each(|os| found.read_variables(os));
        if child(root, "launchSecurity").is_some() {
            found
                .obstacles
                .push("its memory is encrypted (<launchSecurity>); copy it with another tool".to_owned());
        }
        Ok(found)
    }

    fn read_variables(&mut self, os: Node<'_, '_>) {
        let variables = child(os, "nvram");
        let format = variables.and_then(|node| node.attribute("format")).unwrap_or("raw");
        if let Some(path) = variables.and_then(variables_path) {
            // The file travels as it is, whatever its format.
            self.files.push(GuestFile::new(VARIABLES, path, FileKind::Variables, "raw"));
        } else if variables.is_some_and(|node| node.has_children()) || format != "raw" {
            self.obstacles.push("its UEFI variables are not in a named file; give <nvram> a path".to_owned());
        } else {
            let is_flash =
                child(os, "loader").is_some_and(|loader| loader.attribute("type") == Some("pflash"));
            self.has_implied_variables = is_flash || os.attribute("firmware") == Some("efi");
        }
    }

    fn read_machine(&mut self, root: Node<'_, '_>) {
        let system = child(root, "os").and_then(|os| child(os, "type"));
        let emulator = child(root, "devices").and_then(|devices| child(devices, "emulator")?.text());
        for (option, value) in [
            ("virttype", root.attribute("type")),
            ("emulatorbin", emulator),
            ("arch", system.and_then(|node| node.attribute("arch"))),
            ("machine", system.and_then(|node| node.attribute("machine"))),
        ] {
            self.machine.extend(value.map(|value| format!("--{option}={value}")));
        }
        let Some(cpu) = child(root, "cpu") else { return };
        self.has_host_cpu = matches!(cpu.attribute("mode"), Some("host-passthrough" | "maximum"));
        // With `check='none'`, libvirt lets QEMU drop the features that it lacks, so a comparison would refuse too much.
        if child(cpu, "model").is_some() && cpu.attribute("check") != Some("none") {
            self.cpu = Some(root.document().input_text()[cpu.range()].to_owned());
        }
    }

    fn read_device(&mut self, device: Node<'_, '_>) {
        let source =
            |name| child(device, "source").and_then(|source| source.attribute(name)).map(str::to_owned);
        let obstacle = match (device.tag_name().name(), device.attribute("type")) {
            ("disk", _) => return self.read_disk(device),
            ("interface", Some("network")) => return self.networks.extend(source("network")),
            ("interface", Some("bridge")) => return self.interfaces.extend(source("bridge")),
            ("interface", Some("direct")) => return self.interfaces.extend(source("dev")),
            ("channel", _) => {
                let agent = child(device, "target").filter(|target| target.attribute("name") == Some(AGENT));
                return self.has_agent |=
                    agent.is_some_and(|target| target.attribute("state") == Some("connected"));
            }
            ("hostdev", _)
            | ("interface", Some("hostdev" | "vdpa" | "vhostuser"))
            | ("input", Some("passthrough" | "evdev")) => "it has a passed-through device",
            ("filesystem", _) => "it mounts a directory of its host",
            ("shmem", _) => "it shares memory with its host",
            ("tpm", _) => {
                let backend =
                    child(device, "backend").filter(|backend| backend.attribute("type") == Some("emulator"));
                let is_plain = |backend: &Node<'_, '_>| {
                    ["encryption", "source"].iter().all(|name| child(*backend, name).is_none())
                };
                let Some(backend) = backend.filter(is_plain) else {
                    let text = "its TPM is not emulated by libvirt, or its state is encrypted or at a path of its own; copy it with another tool";
                    return self.obstacles.push(text.to_owned());
                };
                self.tpm_version = Some(backend.attribute("version").unwrap_or("2.0").to_owned());
                return;
            }
            ("lease", _) => "it holds a lease on shared storage",
            ("memory", _) if child(device, "source").and_then(|source| child(source, "path")).is_some() => {
                "it has persistent memory"
            }
            _ => return,
        };
        self.obstacles.push(format!(
            "{obstacle}; remove the element <{}> with `virsh edit`, and restart the guest",
            device.tag_name().name()
        ));
    }

    fn read_disk(&mut self, disk: Node<'_, '_>) {
        let target = target_of(disk).to_owned();
        let path = source_of(disk).map(str::to_owned);
        let format = format_of(disk, "driver");
        self.has_block_job |= child(disk, "mirror").is_some();
        let has = |name| disk.descendants().any(|node| node.has_tag_name(name));
        let obstacle = match (disk.attribute("type"), path) {
            (Some("network"), _) => "is on shared storage; use `virsh migrate`, which needs no copy",
            (Some("volume"), _) if child(disk, "source").is_none() => return,
            (Some("volume"), _) => {
                "is a volume that is missing, or has no local path; start its pool, or use `virsh migrate`"
            }
            _ if has("shareable") => "is shared with other guests; detach it",
            _ if disk.attribute("device") == Some("lun") => "is a passed-through device; detach it",
            (Some("file" | "block"), path) if has("readonly") || path.is_none() => {
                return self.media.extend(path);
            }
            _ if has("encryption") || has("slices") || has("transient") || has("dataStore") => {
                "is encrypted by QEMU, transient, or not in one whole file; convert it with `qemu-img convert`"
            }
            _ if !["raw", "qcow2"].contains(&format) => {
                "is neither raw nor qcow2; convert it with `qemu-img convert`"
            }
            // The target becomes part of a file name and of a list with commas.
            (Some(kind @ ("file" | "block")), Some(path))
                if path.starts_with('/') && target.bytes().all(|byte| byte.is_ascii_alphanumeric()) =>
            {
                let kind = if kind == "file" { FileKind::Image } else { FileKind::Device };
                return self.files.push(GuestFile::new(&target, &path, kind, format));
            }
            _ => "is neither a file nor a block device with an absolute path; detach it",
        };
        self.obstacles.push(format!("its disk {target} {obstacle}"));
    }
}

/// Each disk that has a path, with the backing files that the document names, and whether those are all.
pub(super) fn chains(xml: &str) -> Result<Vec<(GuestFile, bool)>, Problem> {
    let document = parse(xml)?;
    let chain = |disk: Node<'_, '_>| {
        let kind = if disk.attribute("type") == Some("block") { FileKind::Device } else { FileKind::Image };
        let mut file = GuestFile::new(target_of(disk), source_of(disk)?, kind, format_of(disk, "driver"));
        let mut last = disk;
        // An empty element ends the chain. Without one, libvirt asks the last image when the guest starts.
        while let Some(layer) = child(last, "backingStore").filter(|layer| layer.has_attribute("type")) {
            let path = source_of(layer).unwrap_or_default().to_owned();
            file.backing.push(Layer { path, format: format_of(layer, "format").to_owned() });
            last = layer;
        }
        Some((file, child(last, "backingStore").is_some()))
    };
    Ok(disks(document.root_element()).filter_map(chain).collect())
}

/// The targets of all disks, including empty drives.
pub(super) fn targets(xml: &str) -> Result<Vec<String>, Problem> {
    Ok(disks(parse(xml)?.root_element()).map(|disk| target_of(disk).to_owned()).collect())
}

/// The state of a block job that copies a disk to the file which the guest is to use next.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Mirror {
    Copying,
    Ready,
}

pub(super) fn mirror(xml: &str, target: &str) -> Result<Option<Mirror>, Problem> {
    let document = parse(xml)?;
    let disk = disks(document.root_element()).find(|disk| target_of(*disk) == target);
    let mirror = disk.and_then(|disk| child(disk, "mirror"));
    Ok(mirror
        .map(|mirror| if mirror.attribute("ready") == Some("yes") { Mirror::Ready } else { Mirror::Copying }))
}

/// Every path in a `<source>`, including those of backing files.
pub(super) fn all_sources(xml: &str) -> Result<Vec<String>, Problem> {
    let document = parse(xml)?;
    let variables =
        document.descendants().filter(|node| node.has_tag_name("nvram")).filter_map(variables_path);
    Ok(document.descendants().filter_map(source_of).chain(variables).map(str::to_owned).collect())
}

pub(super) fn parse(xml: &str) -> Result<Document<'_>, Problem> {
    Document::parse(xml).map_err(|error| Problem::failure(format!("cannot read libvirt's XML: {error}")))
}

/// Text for an attribute or an element.
pub(super) fn escaped(text: &str) -> String {
    let special = |c: char| "&<>'\"".contains(c) || c.is_ascii_control();
    text.chars().map(|c| if special(c) { format!("&#{};", u32::from(c)) } else { c.to_string() }).collect()
}

pub(super) fn child<'a, 'input>(node: Node<'a, 'input>, name: &str) -> Option<Node<'a, 'input>> {
    node.children().find(|child| child.has_tag_name(name))
}

pub(super) fn devices<'a, 'input>(root: Node<'a, 'input>) -> impl Iterator<Item = Node<'a, 'input>> {
    child(root, "devices").into_iter().flat_map(|devices| devices.children())
}

pub(super) fn disks<'a, 'input>(root: Node<'a, 'input>) -> impl Iterator<Item = Node<'a, 'input>> {
    devices(root).filter(|node| node.has_tag_name("disk"))
}

pub(super) fn boot_files<'a, 'input>(root: Node<'a, 'input>) -> impl Iterator<Item = Node<'a, 'input>> {
    let elements = child(root, "os").into_iter().flat_map(|os| os.children());
    elements.filter(|node| ["kernel", "initrd", "dtb", "loader"].contains(&node.tag_name().name()))
}

pub(super) fn target_of<'a>(disk: Node<'a, '_>) -> &'a str {
    child(disk, "target").and_then(|target| target.attribute("dev")).unwrap_or_default()
}

fn format_of<'a>(layer: Node<'a, '_>, element: &str) -> &'a str {
    child(layer, element).and_then(|node| node.attribute("type")).unwrap_or("raw")
}

fn source_of<'a>(node: Node<'a, '_>) -> Option<&'a str> {
    child(node, "source").and_then(|source| source.attribute("file").or(source.attribute("dev")))
}

fn variables_path<'a>(variables: Node<'a, '_>) -> Option<&'a str> {
    let in_source = child(variables, "source").and_then(|source| source.attribute("file"));
    in_source.or(variables.text()).filter(|path| path.starts_with('/'))
}

pub(super) const VARIABLES: &str = "nvram";
pub(super) const AGENT: &str = "org.qemu.guest_agent.0";

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    pub(crate) fn domain(devices: &str) -> String {
        format!(
            "<domain type='kvm'><name>web</name><memory unit='KiB'>1024</memory><os><type arch='x86_64' machine='q35'>hvm</type>\
             <kernel>/srv/a&amp;b</kernel><nvram template='/t'>/srv/vars</nvram></os><devices>{devices}</devices></domain>"
        )
    }

    pub(crate) const DISKS: &str = "<disk type='file' device='disk'><driver name='qemu' type='qcow2'/><source file='/o' index='2'/>\
        <backingStore type='file'><source file='/srv/a'/></backingStore><target dev='vda'/></disk>\
        <disk type='file' device='cdrom'><source file='/srv/cd'/><target dev='sda'/><readonly/></disk>";

    #[test]
    fn each_part_that_cannot_be_copied_is_named() {
        let disk = |attributes: &str, inner: &str| {
            format!("<disk {attributes}>{inner}<source file='/a'/><target dev='vda'/></disk>")
        };
        for (device, expected) in [
            ("<hostdev type='pci'/>".to_owned(), "passed-through"),
            ("<interface type='hostdev'/>".to_owned(), "passed-through"),
            ("<tpm><backend type='passthrough'/></tpm>".to_owned(), "TPM"),
            ("<tpm><backend type='emulator'><encryption/></backend></tpm>".to_owned(), "TPM"),
            ("<filesystem/>".to_owned(), "directory of its host"),
            (disk("type='network'", ""), "shared storage"),
            (disk("type='volume'", ""), "pool"),
            (disk("type='nvme'", ""), "neither a file"),
            (disk("type='block' device='lun'", ""), "passed-through"),
            (disk("type='file'", "<shareable/>"), "shared with"),
            (disk("type='file'", "<encryption/>"), "encrypted"),
            (disk("type='file'", "<driver type='vmdk'/>"), "neither raw"),
        ] {
            let obstacles = Definition::parse(&domain(&device)).unwrap().obstacles;
            assert!(matches!(&obstacles[..], [only] if only.contains(expected)), "{device}: {obstacles:?}");
        }
        assert_eq!(Definition::parse(&domain(DISKS)).unwrap().obstacles, [""; 0]);
    }
}
