//! Checks Debian packages, and rebuilds the installed one from its files.
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use crate::exit::CliError;
use crate::output::plain;
use crate::service::{file_error, run};

/// A readable package of DWCP for this host.
#[derive(Debug)]
pub(super) struct Package {
    pub(super) file: PathBuf,
    pub(super) version: String,
}

/// Reads the whole package, so that a damaged one is refused before anything changes.
pub(super) fn inspect(file: &Path) -> Result<Package, CliError> {
    // An absolute path cannot be mistaken for an option.
    let file = file.canonicalize().map_err(file_error(file))?;
    let refuse = |why: String| {
        CliError::usage(format!("{}: {why}", plain(&file.to_string_lossy())))
            .with_hint("pass the .deb file that `cargo xtask dist` builds; nothing was changed")
    };
    let read = |option: &str, field: Option<&str>| {
        let text = run(Command::new("dpkg-deb").arg(option).arg(&file).args(field));
        text.map_err(|error| refuse(format!("not a complete Debian package: {}", error.message)))
    };
    let field = |name| read("--field", Some(name)).map(|value| plain(value.trim()));
    let (name, architecture) = (field("Package")?, field("Architecture")?);
    if name != NAME {
        return Err(refuse(format!("this is the package {name}, not {NAME}")));
    }
    let host = run(Command::new("dpkg").arg("--print-architecture"))?;
    if architecture != host.trim() {
        return Err(refuse(format!("it is built for {architecture}, but this host is {}", host.trim())));
    }
    let contents = read("--contents", None)?;
    let has = |program: &str| contents.lines().any(|line| line.ends_with(&format!(" .{program}")));
    if let Some(program) = PROGRAMS.into_iter().find(|program| !has(program)) {
        return Err(refuse(format!("it does not contain {program}")));
    }
    let version = field("Version")?;
    Ok(Package { file, version })
}

pub(super) fn installed_version() -> Result<String, CliError> {
    let version = query(&["--show", "--showformat=${Version}", NAME]).ok().filter(|text| !text.is_empty());
    version.ok_or_else(|| {
        CliError::general("DWCP was not installed from its Debian package").with_hint(super::WITHOUT_UNITS)
    })
}

pub(super) fn is_older(version: &str, than: &str) -> bool {
    run(Command::new("dpkg").args(["--compare-versions", "--", version, "lt", than])).is_ok()
}

/// Writes the installed version to `target` as a package, because its original file is usually gone.
pub(super) fn repack(target: &Path) -> Result<(), CliError> {
    let directory = target.parent().unwrap_or(Path::new("/"));
    let staging = tempfile::tempdir_in(directory).map_err(file_error(directory))?;
    let root = staging.path();
    let write = |name: &str, text: &str, mode| {
        let path = root.join(name.trim_start_matches('/'));
        let written = fs::write(&path, text);
        written
            .and_then(|()| fs::set_permissions(&path, fs::Permissions::from_mode(mode)))
            .map_err(file_error(&path))
    };
    for path in query(&["--listfiles", NAME])?.lines() {
        let Some(relative) = path.strip_prefix('/') else { continue };
        copy(Path::new(path), &root.join(relative)).map_err(file_error(Path::new(path)))?;
    }
    let control = root.join("DEBIAN");
    create_directory(&control).map_err(file_error(&control))?;
    write("DEBIAN/control", &control_fields(&query(&["--status", NAME])?), 0o644)?;
    for script in query(&["--control-list", NAME])?.lines().filter(|name| SCRIPTS.contains(name)) {
        write(&format!("DEBIAN/{script}"), &query(&["--control-show", NAME, script])?, 0o755)?;
    }
    let mut names = String::new();
    for line in query(&["--show", "--showformat=${Conffiles}", NAME])?.lines() {
        let [path, shipped] = line.split_whitespace().collect::<Vec<_>>()[..] else { continue };
        names.push_str(&format!("{path}\n"));
        // If the package contained the edited file, dpkg would consider it unedited and replace it at the next upgrade.
        let is_shipped =
            |file: &&str| run(Command::new("md5sum").arg(file)).is_ok_and(|sum| sum.starts_with(shipped));
        let original =
            [path, SAMPLE].into_iter().find(is_shipped).and_then(|file| fs::read_to_string(file).ok());
        write(path, original.as_deref().unwrap_or("# Every key has its default value.\n"), 0o640)?;
    }
    write("DEBIAN/conffiles", &names, 0o644)?;
    run(Command::new("dpkg-deb").args(["--root-owner-group", "-Znone", "--build"]).arg(root).arg(target))
        .map(drop)
}

/// Copies one entry of the package. An entry that is missing on this host, such as an excluded manual page, is skipped.
fn copy(source: &Path, target: &Path) -> std::io::Result<()> {
    // This follows links, because a directory of the package may be a link on the host.
    if source.is_dir() {
        create_directory(target)
    } else if source.is_symlink() {
        std::os::unix::fs::symlink(fs::read_link(source)?, target)
    } else if source.is_file() {
        fs::copy(source, target).map(drop)
    } else {
        Ok(())
    }
}

/// Creates a directory with the usual mode, whatever the umask is.
fn create_directory(path: &Path) -> std::io::Result<()> {
    fs::create_dir_all(path)?;
    fs::set_permissions(path, fs::Permissions::from_mode(0o755))
}

/// The fields of `dpkg-query --status` that belong in a package.
fn control_fields(status: &str) -> String {
    let mut is_kept = true;
    let lines = status.lines().filter(|line| {
        if !line.starts_with(' ') {
            is_kept = !["Status:", "Conffiles:", "Config-Version:"].iter().any(|name| line.starts_with(name));
        }
        is_kept
    });
    lines.flat_map(|line| [line, "\n"]).collect()
}

fn query(arguments: &[&str]) -> Result<String, CliError> {
    run(Command::new("dpkg-query").args(arguments))
}

pub(super) const NAME: &str = "dwcp";
pub(super) const CONTROL: &str = "/usr/libexec/dwcp/dwcp-control";
pub(super) const PROGRAMS: [&str; 3] = ["/usr/bin/dwcp", CONTROL, "/usr/libexec/dwcp/dwcp-dataplane"];
/// A copy of the configuration file as it was shipped. Version 0.1.0 has none.
const SAMPLE: &str = "/usr/share/dwcp/configs/dwcp.yaml";
const SCRIPTS: [&str; 4] = ["preinst", "postinst", "prerm", "postrm"];

#[cfg(test)]
pub(super) mod tests {
    use dwcp_testkit::{Need, require};

    use super::*;

    /// Builds a package with these control fields and files.
    pub(in crate::upgrade) fn build(directory: &Path, fields: &str, programs: &[&str]) -> PathBuf {
        let root = tempfile::tempdir_in(directory).unwrap();
        let fields = format!("{fields}\nMaintainer: a <a@localhost>\nDescription: a\n");
        for path in programs.iter().chain(&["/DEBIAN/control"]) {
            let path = root.path().join(&path[1..]);
            create_directory(path.parent().unwrap()).unwrap();
            fs::write(path, &fields).unwrap();
        }
        let file = directory.join("-a package.deb");
        run(Command::new("dpkg-deb").args(["-Znone", "--build"]).arg(root.path()).arg(&file)).unwrap();
        file
    }

    #[test]
    fn only_a_complete_package_for_this_host_is_accepted() {
        if !require(&[Need::Program("dpkg")]) {
            return;
        }
        let host = run(Command::new("dpkg").arg("--print-architecture")).unwrap();
        let (directory, host) = (tempfile::tempdir().unwrap(), host.trim());
        let package = |name: &str, architecture: &str, programs: &[&str]| {
            build(
                directory.path(),
                &format!("Package: {name}\nVersion: 2.0\nArchitecture: {architecture}"),
                programs,
            )
        };
        let refusal = |file: &Path| inspect(file).unwrap_err().message;
        for (name, architecture, programs, expected) in [
            ("rsync", host, &PROGRAMS[..], "the package rsync, not dwcp"),
            (NAME, "vax", &PROGRAMS[..], "built for vax"),
            (NAME, host, &PROGRAMS[..2], "does not contain /usr/libexec/dwcp/dwcp-dataplane"),
        ] {
            let message = refusal(&package(name, architecture, programs));
            assert!(message.contains(expected), "{message}");
        }
        let file = package(NAME, host, &PROGRAMS);
        assert_eq!(inspect(&file).unwrap().version, "2.0");
        let bytes = fs::read(&file).unwrap();
        for length in [0, 100, bytes.len() - 6000] {
            fs::write(&file, &bytes[..length]).unwrap();
            assert!(refusal(&file).contains("not a complete Debian package"), "{length}");
        }
        assert!(is_older("0.9", "0.10") && !is_older("0.10", "0.10"));
        let development = "0.3.0~dev+git20260102030405.7.0123456789ab";
        assert!(is_older("0.1.0", development) && is_older(development, "0.3.0"));
    }

    #[test]
    fn the_installation_state_is_not_repacked() {
        let status =
            "Package: dwcp\nStatus: install ok installed\nConffiles:\n /etc/a 12\nDescription: a\n b\n";
        assert_eq!(control_fields(status), "Package: dwcp\nDescription: a\n b\n");
    }
}
