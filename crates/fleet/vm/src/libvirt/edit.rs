//! Rewrites parts of a domain's XML. Everything else keeps its bytes.
use std::ops::Range;

use roxmltree::Node;

use super::definition::{AGENT, boot_files, child, devices, disks, escaped, parse, target_of};
use super::{PathMap, state};
use crate::Problem;
use crate::record::{FileKind, GuestFile};

/// A range of the document, and its new text.
type Edit = (Range<usize>, String);

/// Points the disks and the UEFI variables at these files, without backing files, and passes all other paths through `maps`.
pub(super) fn rewritten(xml: &str, files: &[GuestFile], maps: &[PathMap]) -> Result<String, Problem> {
    edited(xml, |root, edits| {
        let mapped = |path| escaped(&PathMap::apply(maps, path));
        for disk in disks(root) {
            let Some(file) = files.iter().find(|file| file.is_disk() && file.target == target_of(disk))
            else {
                edits.extend(location(disk).map(|path| (path.range_value(), mapped(path.value()))));
                continue;
            };
            edits.extend(relocated(disk, &file.path, file.kind));
            let format = child(disk, "driver").and_then(|driver| driver.attribute_node("type"));
            edits.extend(format.map(|format| (format.range_value(), escaped(&file.format))));
            let chain = disk
                .children()
                .filter(|node| node.has_tag_name("backingStore") || node.has_tag_name("mirror"));
            edits.extend(chain.map(removal));
        }
        let own = files.iter().find(|file| file.kind == FileKind::Variables);
        let of_variables = |path| own.map_or_else(|| mapped(path), |file| escaped(&file.path));
        let variables = child(root, "os").and_then(|os| child(os, "nvram"));
        match variables.and_then(|node| child(node, "source")?.attribute_node("file")) {
            Some(file) => edits.push((file.range_value(), of_variables(file.value()))),
            None => edits.extend(variables.and_then(text).map(|(range, path)| (range, of_variables(path)))),
        }
        edits.extend(boot_files(root).filter_map(text).map(|(range, path)| (range, mapped(path))));
    })
}

/// Gives each disk that names a volume the path that `resolve` finds for its pool and its name.
pub(super) fn with_volumes_resolved(
    xml: &str,
    resolve: impl Fn(&str, &str) -> Option<String>,
) -> Result<String, Problem> {
    edited(xml, |root, edits| {
        let layers = disks(root).flat_map(|disk| disk.descendants());
        for layer in layers.filter(|node| node.attribute("type") == Some("volume")) {
            let name = |name| child(layer, "source")?.attribute(name);
            let path = name("pool").zip(name("volume")).and_then(|(pool, volume)| resolve(pool, volume));
            // The volumes of network pools have no local path.
            let Some(path) = path.filter(|path| path.starts_with('/')) else { continue };
            let is_device = state::is_device(&path);
            edits.extend(relocated(layer, &path, if is_device { FileKind::Device } else { FileKind::Image }));
        }
    })
}

/// Replaces one disk by that of `original`, if that one names a volume.
pub(super) fn with_volume_of(xml: &str, original: &str, target: &str) -> Result<String, Problem> {
    let document = parse(original)?;
    let is_volume =
        |disk: &Node<'_, '_>| target_of(*disk) == target && disk.attribute("type") == Some("volume");
    let volume = disks(document.root_element()).find(is_volume).map(|disk| original[disk.range()].to_owned());
    edited(xml, |root, edits| {
        edits
            .extend(disks(root).find(|disk| target_of(*disk) == target).map(|disk| disk.range()).zip(volume));
    })
}

/// Drops the security labels that libvirt has added at the guest's start. They name this host's security driver, which
/// the other host may lack. That host adds its own.
pub(super) fn without_added_labels(live: &str, persistent: &str) -> Result<String, Problem> {
    let is_label = |node: &Node<'_, '_>| node.has_tag_name("seclabel");
    let document = parse(persistent)?;
    let labels = document.root_element().children().filter(is_label);
    let models = Vec::from_iter(labels.map(|node| node.attribute("model")));
    edited(live, |root, edits| {
        // A configured label without a model applies to the host's own driver.
        let is_added =
            |node: &Node<'_, '_>| !models.contains(&None) && !models.contains(&node.attribute("model"));
        edits.extend(root.children().filter(is_label).filter(is_added).map(removal));
    })
}

/// Adds the guard: a file for the firmware that does not exist. libvirt defines such a domain, but fails to start it, and
/// prints the file's name.
pub(super) fn guarded(xml: &str) -> Result<String, Problem> {
    edited(xml, |root, edits| {
        let guard = format!("<sysinfo type='fwcfg'><entry name='{GUARD}' file='{GUARD_FILE}'/></sysinfo>");
        edits.extend(child(root, "devices").map(|devices| (before(devices), guard)));
    })
}

pub(super) fn unguarded(xml: &str) -> Result<String, Problem> {
    edited(xml, |root, edits| {
        let is_guard =
            |node: &Node<'_, '_>| node.children().any(|entry| entry.attribute("name") == Some(GUARD));
        edits.extend(root.children().filter(is_guard).map(removal));
    })
}

/// Renames the guest, and drops everything by which it could reach a network, or a file or port of the real guest. It gets
/// a serial console, and a new channel for its agent if it had one.
pub(super) fn isolated(xml: &str, name: &str) -> Result<String, Problem> {
    edited(xml, |root, edits| {
        edits.extend(child(root, "name").and_then(text).map(|(range, _)| (range, escaped(name))));
        // The elements of other namespaces pass any option to QEMU.
        edits.extend(root.children().filter(|node| node.tag_name().namespace().is_some()).map(removal));
        edits.extend(devices(root).filter(|node| CONNECTED.contains(&node.tag_name().name())).map(removal));
        let mut added = "<serial type='pty'/>".to_owned();
        if root.descendants().any(|node| node.attribute("name") == Some(AGENT)) {
            added += &format!("<channel type='unix'><target type='virtio' name='{AGENT}'/></channel>");
        }
        edits.extend(disks(root).next().map(|disk| (before(disk), added)));
    })
}

fn edited(xml: &str, find: impl FnOnce(Node<'_, '_>, &mut Vec<Edit>)) -> Result<String, Problem> {
    let mut edits = Vec::new();
    find(parse(xml)?.root_element(), &mut edits);
    // Later edits come first, so that the earlier ranges stay valid.
    edits.sort_by_key(|(range, _)| std::cmp::Reverse(range.start));
    let mut xml = xml.to_owned();
    edits.into_iter().for_each(|(range, text)| xml.replace_range(range, &text));
    Ok(xml)
}

/// Points a disk or a backing file at a path.
fn relocated(layer: Node<'_, '_>, path: &str, kind: FileKind) -> Vec<Edit> {
    let (kind, attribute) = if kind == FileKind::Device { ("block", "dev") } else { ("file", "file") };
    let attributes = child(layer, "source").into_iter().flat_map(|source| source.attributes());
    let old = attributes.filter(|found| ["file", "dev", "pool", "volume", "mode"].contains(&found.name()));
    let mut new = Some(format!("{attribute}='{}'", escaped(path)));
    let mut edits = Vec::from_iter(old.map(|found| (found.range(), new.take().unwrap_or_default())));
    edits.extend(layer.attribute_node("type").map(|found| (found.range_value(), kind.to_owned())));
    edits
}

fn location<'a, 'input>(disk: Node<'a, 'input>) -> Option<roxmltree::Attribute<'a, 'input>> {
    child(disk, "source")?.attributes().find(|found| ["file", "dev"].contains(&found.name()))
}

fn text<'a>(element: Node<'a, '_>) -> Option<(Range<usize>, &'a str)> {
    let text = element.first_child().filter(Node::is_text)?;
    Some((text.range(), text.text()?))
}

fn removal(node: Node<'_, '_>) -> Edit {
    (node.range(), String::new())
}

fn before(node: Node<'_, '_>) -> Range<usize> {
    node.range().start..node.range().start
}

const GUARD: &str = "opt/org.dwcp/guard";
const GUARD_FILE: &str = "/var/lib/dwcp-vm/this guest is still moving, see dwcp vm";
const CONNECTED: [&str; 12] = [
    "interface",
    "vsock",
    "serial",
    "parallel",
    "console",
    "channel",
    "redirdev",
    "smartcard",
    "graphics",
    "audio",
    "sound",
    "watchdog",
];

#[cfg(test)]
mod tests {
    use super::super::definition::tests::{DISKS, domain};
    use super::super::definition::{Definition, chains};
    use super::*;

    #[test]
    fn rewriting_changes_only_paths_and_keeps_them_text() {
        let file = GuestFile::new("vda", "/dev/it's <\"odd\"> &\n$(so)", FileKind::Device, "raw");
        let xml =
            rewritten(&domain(DISKS), std::slice::from_ref(&file), &["/srv=/x'y".parse().unwrap()]).unwrap();
        let found = Definition::parse(&xml).unwrap();
        assert_eq!(found.files[0], file);
        assert_eq!(found.files[1].path, "/x'y/vars");
        assert_eq!(found.media, ["/x'y/cd", "/x'y/a&b"]);
        assert_eq!(found.machine, ["--virttype=kvm", "--arch=x86_64", "--machine=q35"]);
        assert_eq!(chains(&xml).unwrap()[0], (file, false));
        assert!(chains(&domain(DISKS)).unwrap()[0].0.chain().eq(["/o", "/srv/a"]));
    }

    #[test]
    fn a_volume_becomes_a_path_and_can_be_restored() {
        let original = domain("<disk type='volume'><source pool='p' volume='v'/><target dev='vda'/></disk>");
        let xml = with_volumes_resolved(&original, |pool, volume| Some(format!("/{pool}/{volume}"))).unwrap();
        assert_eq!(Definition::parse(&xml).unwrap().files[0].path, "/p/v");
        assert_eq!(with_volume_of(&xml, &original, "vda").unwrap(), original);
        assert_eq!(with_volumes_resolved(&original, |_, _| Some("rbd/v".to_owned())).unwrap(), original);
    }

    #[test]
    fn the_guard_can_be_removed_without_a_trace() {
        let xml = guarded(&domain(DISKS)).unwrap();
        assert!(xml.contains(GUARD_FILE));
        assert_eq!(unguarded(&xml).unwrap(), domain(DISKS));
    }

    #[test]
    fn an_isolated_guest_has_no_way_out() {
        let ways = "<interface type='bridge'/><serial type='tcp'/><vsock/><graphics type='vnc'/>";
        let options = "<q:commandline xmlns:q='q'><q:arg value='-netdev'/></q:commandline></domain>";
        let xml = isolated(&domain(&format!("{DISKS}{ways}")).replace("</domain>", options), "copy").unwrap();
        assert_eq!(xml, domain(&format!("<serial type='pty'/>{DISKS}")).replace(">web<", ">copy<"));
    }

    #[test]
    fn only_added_security_labels_are_dropped() {
        let kept = "<seclabel type='static' model='dac'/>";
        let live = format!("<domain><seclabel type='dynamic' model='apparmor'/>{kept}</domain>");
        let persistent = format!("<domain>{kept}</domain>");
        assert_eq!(without_added_labels(&live, &persistent).unwrap(), persistent);
    }

    #[test]
    fn damaged_documents_are_refused_or_rewritten_into_valid_ones() {
        let whole = domain(DISKS);
        let files = Definition::parse(&whole).unwrap().files;
        for start in 0..whole.len() {
            for length in [1, 7, 30] {
                let damaged = [&whole[..start], whole.get(start + length..).unwrap_or_default()].concat();
                if Definition::parse(&damaged).is_ok() {
                    for xml in [rewritten(&damaged, &files, &[]), guarded(&damaged), isolated(&damaged, "a")]
                    {
                        chains(&xml.unwrap()).unwrap();
                    }
                }
            }
        }
    }
}
