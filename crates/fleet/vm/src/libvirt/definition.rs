//! Reads a domain's XML (libvirt.org/formatdomain.html), and rewrites its paths. Everything else keeps its bytes.
use std::ops::Range;

use roxmltree::{Document, Node};

use super::PathMap;
use crate::Problem;
use crate::record::{FileKind, GuestFile};

/// The parts of a definition that `dwcp vm` depends on.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Definition {
    /// The writable disks, and the UEFI variables.
    pub(super) files: Vec<GuestFile>,
    /// The targets of the other disks.
    pub(super) read_only_targets: Vec<String>,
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
    pub fn parse(xml: &str) -> Result<Self, Problem> {
        let document = parse(xml)?;
        let root = document.root_element();
        let mut found = Self::default();
        let memory_kib = child(root, "memory").and_then(|node| node.text()?.parse().ok());
        found.memory_bytes = u64::saturating_mul(memory_kib.unwrap_or(0), 1024);
        found.read_machine(root);
        for device in child(root, "devices").into_iter().flat_map(|devices| devices.children()) {
            found.read_device(device);
        }
        found.media.extend(boot_files(root).filter_map(|node| node.text()).map(str::to_owned));
        if let Some(variables) = child(root, "os").and_then(|os| child(os, "nvram")) {
            match variables_path(variables) {
                Some(path) => found.files.push(GuestFile {
                    target: VARIABLES.to_owned(),
                    path: path.to_owned(),
                    kind: FileKind::Variables,
                    format: "raw".to_owned(),
                }),
                None if variables.has_children() => {
                    found.obstacles.push("its UEFI variables are not in a file; store them in one".to_owned())
                }
                None => {}
            }
        }
        if child(root, "launchSecurity").is_some() {
            found
                .obstacles
                .push("its memory is encrypted (<launchSecurity>); copy it with another tool".to_owned());
        }
        Ok(found)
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
            ("tpm", _) => "it has a TPM, whose state is not copied",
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
        let format = child(disk, "driver").and_then(|driver| driver.attribute("type")).unwrap_or("raw");
        let has = |name| disk.descendants().any(|node| node.has_tag_name(name));
        let obstacle = match (disk.attribute("type"), path) {
            (Some("network"), _) => "is on shared storage; use `virsh migrate`, which needs no copy",
            (Some("volume"), _) => "names a volume of a pool; give its path with `virsh edit` instead",
            _ if has("shareable") => "is shared with other guests; detach it",
            _ if disk.attribute("device") == Some("lun") => "is a passed-through device; detach it",
            (Some("file" | "block"), path) if has("readonly") || path.is_none() => {
                self.media.extend(path);
                return self.read_only_targets.push(target);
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
                return self.files.push(GuestFile { target, path, kind, format: format.to_owned() });
            }
            _ => "is neither a file nor a block device with an absolute path; detach it",
        };
        self.obstacles.push(format!("its disk {target} {obstacle}"));
    }
}

/// Points the disks at these files, without backing files, and passes all other paths through `maps`.
pub(super) fn rewritten(xml: &str, files: &[GuestFile], maps: &[PathMap]) -> Result<String, Problem> {
    let document = parse(xml)?;
    let root = document.root_element();
    let mut edits: Vec<(Range<usize>, String)> = Vec::new();
    let mapped = |path| escaped(&PathMap::apply(maps, path));
    for disk in disks(root) {
        let Some(location) = child(disk, "source")
            .and_then(|source| source.attributes().find(|found| ["file", "dev"].contains(&found.name())))
        else {
            continue;
        };
        let Some(file) = files.iter().find(|file| file.target == target_of(disk)) else {
            edits.push((location.range_value(), mapped(location.value())));
            continue;
        };
        let (kind, attribute) =
            if file.kind == FileKind::Device { ("block", "dev") } else { ("file", "file") };
        edits.push((location.range(), format!("{attribute}='{}'", escaped(&file.path))));
        let value = |node: Node<'_, '_>| Some(node.attribute_node("type")?.range_value());
        edits.extend(value(disk).map(|range| (range, kind.to_owned())));
        edits.extend(child(disk, "driver").and_then(value).map(|range| (range, escaped(&file.format))));
        let chain =
            disk.children().filter(|node| node.has_tag_name("backingStore") || node.has_tag_name("mirror"));
        edits.extend(chain.map(|node| (node.range(), String::new())));
    }
    let variables = child(root, "os").and_then(|os| child(os, "nvram"));
    let in_source = variables.and_then(|node| child(node, "source")?.attribute_node("file"));
    edits.extend(in_source.map(|file| (file.range_value(), mapped(file.value()))));
    let texts = boot_files(root)
        .chain(variables.filter(|_| in_source.is_none()))
        .filter_map(|node| node.first_child());
    edits.extend(texts.filter(Node::is_text).filter_map(|text| Some((text.range(), mapped(text.text()?)))));
    // Later edits come first, so that the earlier ranges stay valid.
    edits.sort_by_key(|(range, _)| std::cmp::Reverse(range.start));
    let mut xml = xml.to_owned();
    edits.into_iter().for_each(|(range, text)| xml.replace_range(range, &text));
    Ok(xml)
}

/// Drops the security labels that libvirt has added at the guest's start. They name this host's security driver, which
/// the other host may lack. That host adds its own.
pub(super) fn without_added_labels(live: &str, persistent: &str) -> Result<String, Problem> {
    let labels = |xml| {
        let document = parse(xml)?;
        let labels = document.root_element().children().filter(|node| node.has_tag_name("seclabel"));
        Ok(Vec::from_iter(labels.map(|node| (node.attribute("model").map(str::to_owned), node.range()))))
    };
    let configured = labels(persistent)?;
    let mut xml = live.to_owned();
    for (model, range) in labels(live)?.into_iter().rev() {
        // A configured label without a model applies to the host's own driver.
        if !configured.iter().any(|(own, _)| own.is_none() || *own == model) {
            xml.replace_range(range, "");
        }
    }
    Ok(xml)
}

/// The path that a disk uses now, and whether it has a backing file.
pub(super) fn active_source(xml: &str, target: &str) -> Result<Option<(String, bool)>, Problem> {
    let document = parse(xml)?;
    let disk = disks(document.root_element()).find(|disk| target_of(*disk) == target);
    Ok(disk.and_then(|disk| {
        Some((source_of(disk)?.to_owned(), child(disk, "backingStore").and_then(source_of).is_some()))
    }))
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

fn child<'a, 'input>(node: Node<'a, 'input>, name: &str) -> Option<Node<'a, 'input>> {
    node.children().find(|child| child.has_tag_name(name))
}

fn disks<'a, 'input>(root: Node<'a, 'input>) -> impl Iterator<Item = Node<'a, 'input>> {
    child(root, "devices")
        .into_iter()
        .flat_map(|devices| devices.children())
        .filter(|node| node.has_tag_name("disk"))
}

fn boot_files<'a, 'input>(root: Node<'a, 'input>) -> impl Iterator<Item = Node<'a, 'input>> {
    let elements = child(root, "os").into_iter().flat_map(|os| os.children());
    elements.filter(|node| ["kernel", "initrd", "dtb", "loader"].contains(&node.tag_name().name()))
}

fn target_of<'a>(disk: Node<'a, '_>) -> &'a str {
    child(disk, "target").and_then(|target| target.attribute("dev")).unwrap_or_default()
}

fn source_of<'a>(node: Node<'a, '_>) -> Option<&'a str> {
    child(node, "source").and_then(|source| source.attribute("file").or(source.attribute("dev")))
}

fn variables_path<'a>(variables: Node<'a, '_>) -> Option<&'a str> {
    let in_source = child(variables, "source").and_then(|source| source.attribute("file"));
    in_source.or(variables.text()).filter(|path| path.starts_with('/'))
}

const VARIABLES: &str = "nvram";
const AGENT: &str = "org.qemu.guest_agent.0";

#[cfg(test)]
mod tests {
    use super::*;

    fn domain(devices: &str) -> String {
        format!(
            "<domain type='kvm'><memory unit='KiB'>1024</memory><os><type arch='x86_64' machine='q35'>hvm</type>\
             <kernel>/srv/a&amp;b</kernel><nvram template='/t'>/srv/vars</nvram></os><devices>{devices}</devices></domain>"
        )
    }

    const DISKS: &str = "<disk type='file' device='disk'><driver name='qemu' type='qcow2'/><source file='/o' index='2'/>\
        <backingStore type='file'><source file='/srv/a'/></backingStore><target dev='vda'/></disk>\
        <disk type='file' device='cdrom'><source file='/srv/cd'/><target dev='sda'/><readonly/></disk>";

    #[test]
    fn rewriting_changes_only_paths_and_keeps_them_text() {
        let path = "/dev/it's <\"odd\"> &\n$(so)".to_owned();
        let file = GuestFile { target: "vda".into(), path, kind: FileKind::Device, format: "raw".into() };
        let xml =
            rewritten(&domain(DISKS), std::slice::from_ref(&file), &["/srv=/x'y".parse().unwrap()]).unwrap();
        let found = Definition::parse(&xml).unwrap();
        assert_eq!(found.files[0], file);
        assert_eq!(found.files[1].path, "/x'y/vars");
        assert_eq!(found.media, ["/x'y/cd", "/x'y/a&b"]);
        assert_eq!(found.machine, ["--virttype=kvm", "--arch=x86_64", "--machine=q35"]);
        assert_eq!(active_source(&xml, "vda").unwrap(), Some((file.path, false)));
        assert_eq!(active_source(&domain(DISKS), "vda").unwrap(), Some(("/o".to_owned(), true)));
    }

    #[test]
    fn only_added_security_labels_are_dropped() {
        let kept = "<seclabel type='static' model='dac'/>";
        let live = format!("<domain><seclabel type='dynamic' model='apparmor'/>{kept}</domain>");
        let persistent = format!("<domain>{kept}</domain>");
        assert_eq!(without_added_labels(&live, &persistent).unwrap(), persistent);
    }

    #[test]
    fn each_part_that_cannot_be_copied_is_named() {
        let disk = |attributes: &str, inner: &str| {
            format!("<disk {attributes}>{inner}<source file='/a'/><target dev='vda'/></disk>")
        };
        for (device, expected) in [
            ("<hostdev type='pci'/>".to_owned(), "passed-through"),
            ("<interface type='hostdev'/>".to_owned(), "passed-through"),
            ("<tpm/>".to_owned(), "TPM"),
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

    #[test]
    fn damaged_documents_are_refused_or_rewritten_into_valid_ones() {
        let whole = domain(DISKS);
        let files = Definition::parse(&whole).unwrap().files;
        for start in 0..whole.len() {
            for length in [1, 7, 30] {
                let damaged = [&whole[..start], whole.get(start + length..).unwrap_or_default()].concat();
                if Definition::parse(&damaged).is_ok() {
                    Definition::parse(&rewritten(&damaged, &files, &[]).unwrap()).unwrap();
                }
            }
        }
    }
}
