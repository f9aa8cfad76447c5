//! The set of grants, and the systemd drop-in that puts it into effect (systemd.exec(5)). The drop-in also stores the
//! set, in a comment.
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use serde::{Deserialize, Serialize};

/// What the dataplane may do with one path.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Access {
    pub(super) write: bool,
    /// The path belongs to another user, so the dataplane must bypass file permissions.
    pub(super) foreign: bool,
}

#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Grants {
    /// Canonical paths or the links of volumes, without control characters.
    pub(super) paths: BTreeMap<String, Access>,
    pub(super) owners: bool,
}

impl Grants {
    /// Reads the set from a drop-in that [`Grants::render`] wrote.
    pub(super) fn parse(text: &str) -> Option<Self> {
        serde_json::from_str(text.lines().find_map(|line| line.strip_prefix(STORED))?).ok()
    }

    /// The capabilities that the grants add to the unit's.
    pub(super) fn capabilities(&self) -> BTreeSet<&'static str> {
        let mut capabilities = BTreeSet::new();
        for access in self.paths.values().filter(|access| access.foreign) {
            capabilities.extend(if access.write { WRITE_ANY } else { READ_ANY });
        }
        if self.owners {
            capabilities.extend(WRITE_ANY.iter().chain(OWNERS));
        }
        capabilities
    }

    /// How much the grants raise the unit's exposure in `systemd-analyze security`, in tenths. The amounts are those of
    /// systemd 252.
    pub(super) fn exposure_tenths(&self) -> u8 {
        let has_device = self.paths.keys().any(|path| is_below(path, "/dev"));
        let parts = [
            (!self.capabilities().is_empty(), 2),
            (self.opens_homes(), 2),
            (self.owners || has_device, 3),
            (self.owners, 2),
        ];
        parts.into_iter().filter_map(|(applies, tenths)| applies.then_some(tenths)).sum()
    }

    pub(super) fn render(&self) -> String {
        let mut lines = vec![
            "# Written by `dwcp grant`, which overwrites any edit.".to_owned(),
            format!("{STORED}{}", serde_json::json!(self)),
            "[Service]".to_owned(),
        ];
        self.render_homes(&mut lines);
        for (path, access) in &self.paths {
            let is_hidden = HOMES.iter().any(|home| is_below(path, home) && self.covering(home).is_none())
                || PRIVATE.iter().any(|private| is_below(path, private));
            if is_below(path, "/dev") {
                lines.extend(["PrivateDevices=no".to_owned(), format!("DeviceAllow={} r", quote("", path))]);
            } else if is_hidden {
                let key = if access.write { "BindPaths" } else { "BindReadOnlyPaths" };
                lines.push(format!("{key}={}", quote("-", path)));
            } else if access.write {
                lines.push(format!("ReadWritePaths={}", quote("-", path)));
            }
        }
        let capabilities = Vec::from_iter(self.capabilities()).join(" ");
        if !capabilities.is_empty() {
            lines.push(format!("CapabilityBoundingSet={capabilities}"));
            lines.push(format!("AmbientCapabilities={capabilities}"));
            let is_granted = |secret: &str| self.covering(secret).is_some() || self.enters(secret);
            let hidden = SECRETS.iter().filter(|secret| !is_granted(secret));
            lines.extend(hidden.map(|secret| format!("InaccessiblePaths=-{secret}")));
        }
        if self.owners {
            // Device nodes can be created but not opened. PrivateDevices would remove CAP_MKNOD.
            lines.extend(
                ["PrivateDevices=no", "DeviceAllow=char-* m", "DeviceAllow=block-* m"].map(String::from),
            );
        }
        lines.join("\n") + "\n"
    }

    /// `ProtectHome=` hides all homes or none, so each one that is not granted is hidden separately.
    fn render_homes(&self, lines: &mut Vec<String>) {
        if !self.opens_homes() {
            return;
        }
        lines.push("ProtectHome=no".to_owned());
        for home in HOMES {
            match self.covering(home) {
                Some(true) => {}
                Some(false) => lines.push(format!("ReadOnlyPaths=-{home}")),
                None if self.enters(home) => lines.push(format!("TemporaryFileSystem={home}:ro")),
                None => lines.push(format!("InaccessiblePaths=-{home}")),
            }
        }
    }

    fn opens_homes(&self) -> bool {
        HOMES.iter().any(|home| self.enters(home) || self.covering(home).is_some())
    }

    /// Whether a granted path is inside `directory`.
    fn enters(&self, directory: &str) -> bool {
        self.paths.keys().any(|path| is_below(path, directory))
    }

    /// If grants contain all of `directory`, whether one of them allows writing.
    fn covering(&self, directory: &str) -> Option<bool> {
        self.paths.iter().filter(|entry| is_below(directory, entry.0)).map(|entry| entry.1.write).max()
    }
}

/// Whether `path` is `directory` or inside it.
pub(super) fn is_below(path: &str, directory: &str) -> bool {
    Path::new(path).starts_with(directory)
}

/// Whether the unit hides `path` unless it is granted.
pub(super) fn is_hidden_by_default(path: &str) -> bool {
    HOMES.iter().chain(&PRIVATE).any(|directory| is_below(path, directory))
}

/// Quotes a path as one word without specifiers. The prefix `-` lets the unit start while the path is missing.
fn quote(prefix: &str, path: &str) -> String {
    format!("\"{prefix}{}\"", path.replace('\\', "\\\\").replace('"', "\\\"").replace('%', "%%"))
}

const STORED: &str = "# grants: ";
const HOMES: [&str; 3] = ["/home", "/root", "/run/user"];
/// The directories that `PrivateTmp=` replaces.
pub(super) const PRIVATE: [&str; 2] = ["/tmp", "/var/tmp"];
const READ_ANY: &[&str] = &["CAP_DAC_READ_SEARCH"];
const WRITE_ANY: &[&str] = &["CAP_DAC_OVERRIDE", "CAP_FOWNER"];
const OWNERS: &[&str] = &["CAP_CHOWN", "CAP_FSETID", "CAP_MKNOD"];
/// The capabilities apply to every visible file, so the usual credentials and root's sockets are hidden. Each
/// is covered by a mount, which the kernel removes if another namespace replaces the entry (mount_namespaces(7)).
/// `passwd` replaces `/etc/shadow` in that way, so the guide promises nothing for these paths.
const SECRETS: [&str; 11] = [
    "/etc/gshadow",
    "/etc/gshadow-",
    "/etc/shadow",
    "/etc/shadow-",
    "/etc/ssh",
    "/etc/ssl/private",
    "/run/containerd",
    "/run/docker.sock",
    "/run/libvirt",
    "/run/podman",
    "/var/backups",
];

#[cfg(test)]
mod tests {
    use super::*;

    /// Each path is followed by flags: `w` to write, and `f` if it is foreign.
    fn render(paths: &[(&str, &str)]) -> Vec<String> {
        let access = |flags: &str| Access { write: flags.contains('w'), foreign: flags.contains('f') };
        let paths = paths.iter().map(|entry| (entry.0.to_owned(), access(entry.1))).collect();
        let grants = Grants { paths, owners: false };
        assert_eq!(Grants::parse(&grants.render()).as_ref(), Some(&grants));
        grants.render().lines().skip(3).map(String::from).collect()
    }

    #[test]
    fn a_directory_of_the_service_needs_no_capability() {
        assert_eq!(render(&[("/data", "w")]), [r#"ReadWritePaths="-/data""#]);
        assert_eq!(render(&[("/tmp/in", "w")]), [r#"BindPaths="-/tmp/in""#]);
    }

    #[test]
    fn one_home_is_granted_and_the_others_stay_hidden() {
        let lines = render(&[("/home/ann", "f")]);
        let expected = [
            "ProtectHome=no",
            "TemporaryFileSystem=/home:ro",
            "InaccessiblePaths=-/root",
            "InaccessiblePaths=-/run/user",
            r#"BindReadOnlyPaths="-/home/ann""#,
            "CapabilityBoundingSet=CAP_DAC_READ_SEARCH",
        ];
        assert_eq!(lines[..expected.len()], expected);
        assert!(lines.contains(&"InaccessiblePaths=-/etc/shadow".to_owned()));
    }

    #[test]
    fn a_grant_of_everything_hides_nothing_and_writes_nothing() {
        let text = render(&[("/", "f"), ("/home/ann", "wf")]).join("\n");
        assert!(
            text.contains("ReadOnlyPaths=-/home\n") && text.contains("ReadWritePaths=\"-/home/ann\""),
            "{text}"
        );
        assert!(!text.contains("Inaccessible") && !text.contains("Bind"), "{text}");
        assert!(!render(&[("/homework", "f")]).join("\n").contains("ProtectHome"));
    }

    /// Compares with systemd's own rating of the shipped unit, so that a change of the drop-in cannot make
    /// `dwcp validate` fail.
    #[test]
    fn the_exposure_of_each_grant_is_accounted_for() {
        let directory = tempfile::tempdir().unwrap();
        let rating = |grants: &Grants| {
            let unit = include_str!("../../../systemd/dwcp-dataplane.service");
            let unit = unit.replace("@libexec@", "/bin").replace("@bin@", "/bin");
            let file = directory.path().join("rated.service");
            std::fs::write(&file, unit + &grants.render()).unwrap();
            let mut analyze = std::process::Command::new("systemd-analyze");
            let output = crate::service::run(analyze.args(["security", "--offline=true"]).arg(file)).ok()?;
            let score = output.split_once("for rated.service: ")?.1.split(' ').next()?;
            score.replace('.', "").parse::<u8>().ok()
        };
        let Some(plain) = rating(&Grants::default()) else {
            println!("skipped: this system has no systemd-analyze that can rate a file");
            return;
        };
        let everything = ["/home/ann", "/dev/sda", "/data"];
        for (paths, owners) in [
            (&["/data"][..], false),
            (&["/home/ann"], false),
            (&["/dev/sda"], false),
            (&[], true),
            (&everything, true),
        ] {
            let access = Access { write: owners, foreign: true };
            let grants =
                Grants { paths: paths.iter().map(|path| (path.to_string(), access)).collect(), owners };
            let increase = rating(&grants).unwrap() - plain;
            // systemd rounds the sum, not each part.
            assert!(increase.abs_diff(grants.exposure_tenths()) <= 1, "{grants:?}: {increase}");
        }
    }

    #[test]
    fn a_path_stays_one_word() {
        assert_eq!(render(&[(r#"/a b/%h"\"#, "w")]), [r#"ReadWritePaths="-/a b/%%h\"\\""#]);
    }
}
