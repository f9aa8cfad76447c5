//! `dwcp grant`: gives the hardened dataplane service access to more paths, or the right to preserve owners.
mod drop_in;

use std::fs;
use std::io::{ErrorKind, Write as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::path::{Path, PathBuf};

use nix::unistd::User;
use serde_json::json;

use crate::arguments::Grant;
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain, quoted};
use crate::service::{self, DATAPLANE, file_error};
use crate::table::{Align, Table};
use drop_in::{Access, Grants, is_below};

pub(crate) fn run(context: &Context, arguments: &Grant) -> Result<Code, CliError> {
    let before = load()?;
    if arguments.paths.is_empty() && !arguments.owners {
        if arguments.revoke {
            return Err(CliError::usage("--revoke needs a path or --owners"));
        }
        return list(context, &before);
    }
    service::require(context, "`dwcp server` needs no grant: it has the rights of the user who starts it")?;
    let user = service::user()?;
    let mut grants = before.clone();
    if arguments.owners {
        grants.owners = !arguments.revoke;
    }
    let mut names_device = false;
    for path in &arguments.paths {
        let name = resolve(path)?;
        names_device |= is_below(&name, "/dev");
        // Versions up to 0.4.0 stored the target of a volume's link, and that grant must not stay behind.
        let target = path.canonicalize().ok();
        let replaced = target.and_then(|target| grants.paths.remove(target.to_str()?));
        if !arguments.revoke {
            let access = check(&name, arguments.write, user.uid.as_raw())?;
            grants.paths.insert(name, access);
        } else if grants.paths.remove(&name).or(replaced).is_none() {
            return Err(
                CliError::usage(format!("{name} is not granted")).with_hint("`dwcp grant` lists the grants")
            );
        }
    }
    if arguments.dry_run {
        output::result(&grants.render())?;
        return Ok(Code::Ok);
    }
    if arguments.write {
        arguments.paths.iter().filter(|path| !path.exists()).try_for_each(|path| create(path, &user))?;
    }
    // systemd resolves a device's name when the unit starts, and a volume that was created again may have another number.
    if grants != before || names_device {
        context
            .note("restarting the dataplane after its streams and hooks have ended; transfers will resume");
        if let Err(error) = apply(&grants) {
            apply(&before)?;
            let message =
                format!("the dataplane does not start with this grant, so it was undone: {}", error.message);
            return Err(CliError::general(message).with_hint("see `journalctl -u dwcp-dataplane`"));
        }
    }
    list(context, &grants)
}

/// How much the grants in a drop-in raise the dataplane's exposure in `systemd-analyze security`, in tenths.
pub(crate) fn exposure_tenths(drop_in: &str) -> u8 {
    Grants::parse(drop_in).map_or(0, |grants| grants.exposure_tenths())
}

/// The canonical form of a path whose last component may be missing. A volume keeps its name.
fn resolve(path: &Path) -> Result<String, CliError> {
    let absolute = std::path::absolute(path).map_err(file_error(path))?;
    let canonical = volume_link(&absolute).map_or_else(|| absolute.canonicalize(), Ok);
    let resolved = match (canonical, absolute.parent().zip(absolute.file_name())) {
        (Err(error), Some((parent, name)))
            if error.kind() == ErrorKind::NotFound && !absolute.is_symlink() =>
        {
            parent.canonicalize().unwrap_or_else(|_| parent.to_owned()).join(name)
        }
        (resolved, _) => resolved.map_err(file_error(path))?,
    };
    let name = resolved.to_str().filter(|name| !name.contains(char::is_control)).ok_or_else(|| {
        CliError::usage(format!("systemd cannot express the name {}", plain(&resolved.to_string_lossy())))
            .with_hint("grant a directory above it")
    })?;
    Ok(name.to_owned())
}

/// The canonical location of a link such as `/dev/vg0/data`, whose target `/dev/dm-N` may be another volume after a
/// reboot. Returns `None` for other paths, and for a link that a user other than root could redirect.
fn volume_link(path: &Path) -> Option<PathBuf> {
    let link = path.parent()?.canonicalize().ok()?.join(path.file_name()?);
    let is_protected = |directory: &Path| {
        directory.metadata().is_ok_and(|found| found.uid() == 0 && found.mode() & 0o022 == 0)
    };
    // The link of a removed volume may dangle, and its grant must still be revocable.
    let is_volume = link.metadata().map_or(true, |found| found.file_type().is_block_device());
    let is_stable = link.starts_with("/dev") && link.ancestors().skip(1).all(is_protected);
    (link.is_symlink() && is_volume && is_stable).then_some(link)
}

/// Decides what a path needs, or refuses a grant that would expose the system itself.
fn check(name: &str, write: bool, service_uid: u32) -> Result<Access, CliError> {
    let path = Path::new(name);
    let refuse = |why: &str, hint: &str| Err(CliError::usage(format!("{name}: {why}")).with_hint(hint));
    if drop_in::PRIVATE.contains(&name) {
        return refuse("the service has its own copy of this directory", "grant a directory below it");
    }
    let is_system = |system: &&str| is_below(name, system) || is_below(system, name);
    if write && SYSTEM.iter().any(is_system) && !is_below(name, "/run/media") {
        return refuse(
            "writing there would give the service control of this host",
            "choose a directory for data",
        );
    }
    let owner = match path.metadata() {
        Ok(found) if is_below(name, "/dev") && !found.file_type().is_block_device() => {
            return refuse("only block devices can be granted there", "name a disk, a partition or a volume");
        }
        Ok(found) => found.uid(),
        Err(error)
            if write && error.kind() == ErrorKind::NotFound && path.parent().is_some_and(Path::is_dir) =>
        {
            service_uid
        }
        Err(error) => return Err(file_error(path)(error)),
    };
    // systemd mounts a path that is writable or otherwise hidden, and follows links when it does so at each start. A
    // link could therefore put any directory of the host there. Any other grant only adds a capability.
    let is_mounted = write || drop_in::is_hidden_by_default(name);
    if is_mounted && let Some(entry) = replaceable_entry(path, service_uid) {
        let parent = entry.parent().unwrap_or(entry);
        let option = if write { "--write " } else { "" };
        let hint = if drop_in::PRIVATE.iter().any(|private| parent == Path::new(private)) {
            "move it to a directory that only root can write, such as /srv".to_owned()
        } else {
            format!("run `dwcp grant {option}{}` instead", quoted(&parent.to_string_lossy()))
        };
        return refuse("a user other than root could replace it with a link", &hint);
    }
    let is_closed = |parent: &Path| {
        parent.metadata().is_ok_and(|found| found.uid() != service_uid && found.mode() & 0o001 == 0)
    };
    Ok(Access { write, foreign: owner != service_uid || path.ancestors().skip(1).any(is_closed) })
}

/// The first component of `path`, from the root down, that a user other than root could rename or remove.
fn replaceable_entry(path: &Path, service_uid: u32) -> Option<&Path> {
    let is_replaceable = |entry: &&Path| {
        let Some(parent) = entry.parent().and_then(|parent| parent.metadata().ok()) else { return false };
        let is_shared = parent.mode() & 0o022 != 0;
        // In a sticky directory, only the owner of an entry can replace it. The service cannot, because it sees a
        // mount point there.
        let is_protected = parent.mode() & 0o1000 != 0
            && !entry.metadata().is_ok_and(|found| ![0, service_uid].contains(&found.uid()));
        parent.uid() != 0 || is_shared && !is_protected
    };
    path.ancestors().filter(is_replaceable).last()
}

fn create(path: &Path, user: &User) -> Result<(), CliError> {
    let created = fs::create_dir(path);
    let (uid, gid) = (Some(user.uid.as_raw()), Some(user.gid.as_raw()));
    created.and_then(|()| std::os::unix::fs::lchown(path, uid, gid)).map_err(file_error(path))
}

fn load() -> Result<Grants, CliError> {
    match fs::read_to_string(DROP_IN) {
        Ok(text) => Grants::parse(&text).ok_or_else(|| {
            CliError::general(format!("{DROP_IN} was not written by this command"))
                .with_hint("rename it to keep its settings, or remove it")
        }),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Grants::default()),
        Err(error) => Err(file_error(DROP_IN.as_ref())(error)),
    }
}

fn apply(grants: &Grants) -> Result<(), CliError> {
    let was_stopped = service::property(DATAPLANE, "ActiveState")? == "inactive";
    store(grants, Path::new(DROP_IN)).map_err(file_error(DROP_IN.as_ref()))?;
    service::systemctl(&["daemon-reload"])?;
    if !was_stopped {
        service::systemctl(&["restart", DATAPLANE])?;
    }
    Ok(())
}

fn store(grants: &Grants, path: &Path) -> std::io::Result<()> {
    let directory = path.parent().unwrap_or(path);
    if *grants == Grants::default() {
        fs::remove_file(path)?;
        // The directory stays if it has other drop-ins.
        drop(fs::remove_dir(directory));
        return Ok(());
    }
    fs::create_dir_all(directory)?;
    let mut draft = tempfile::NamedTempFile::new_in(directory)?;
    draft.write_all(grants.render().as_bytes())?;
    draft.as_file().set_permissions(fs::Permissions::from_mode(0o644))?;
    draft.as_file().sync_all()?;
    draft.persist(path).map(drop).map_err(|error| error.error)
}

fn list(context: &Context, grants: &Grants) -> Result<Code, CliError> {
    let word = |access: &Access| if access.write { "read-write" } else { "read" };
    let capabilities = Vec::from_iter(grants.capabilities());
    if context.json {
        let paths: Vec<_> =
            grants.paths.iter().map(|entry| json!({"path": entry.0, "access": word(entry.1)})).collect();
        let owners = grants.owners;
        output::json(
            &json!({"schema": "dwcp.grants/1", "paths": paths, "owners": owners, "capabilities": capabilities}),
        )?;
        return Ok(Code::Ok);
    }
    if *grants == Grants::default() {
        context.note(
            "no grants: the service writes only below /srv, and reads only what the user dwcp may read",
        );
        return Ok(Code::Ok);
    }
    let mut table = Table::new(&[("ACCESS", Align::Left), ("PATH", Align::Left)]);
    for (path, access) in &grants.paths {
        table.row([word(access).to_owned(), plain(path)]);
    }
    if grants.owners {
        table.row(["owners", "(any writable path)"].map(String::from));
    }
    output::result(&table.render())?;
    if !capabilities.is_empty() {
        context.note(&format!(
            "note: the dataplane has {}, so file permissions do not restrict what it reads. Peers still reach only \
             exports, but a local user with the role operate can send any file that the service sees, which can \
             include /etc/shadow.",
            capabilities.join(", ")
        ));
    }
    Ok(Code::Ok)
}

pub(crate) const DROP_IN: &str = "/etc/systemd/system/dwcp-dataplane.service.d/grants.conf";
/// Neither these directories nor their parents can be made writable.
const SYSTEM: [&str; 18] = [
    "/bin",
    "/boot",
    "/dev",
    "/efi",
    "/etc",
    "/lib",
    "/lib64",
    "/proc",
    "/root",
    "/run",
    "/sbin",
    "/sys",
    "/usr",
    "/var/backups/dwcp",
    "/var/cache/apt",
    "/var/lib/apt",
    "/var/lib/dpkg",
    "/var/spool/cron",
];

#[cfg(test)]
mod tests {
    use dwcp_testkit::{Need, require};

    use super::*;

    #[test]
    fn system_directories_can_be_read_but_not_written() {
        for name in ["/", "/etc", "/root", "/usr/bin", "/var", "/var/lib"] {
            assert_eq!(check(name, false, 999).unwrap(), Access { write: false, foreign: true }, "{name}");
            assert!(check(name, true, 999).unwrap_err().message.contains("control of this host"), "{name}");
        }
        assert!(check("/dev/null", false, 999).unwrap_err().message.contains("block devices"));
        assert!(check("/tmp", false, 999).unwrap_err().message.contains("own copy"));
    }

    #[test]
    fn only_a_directory_to_write_may_be_missing() {
        assert_eq!(check("/no-such-directory", true, 999).unwrap(), Access { write: true, foreign: false });
        assert!(check("/no-such-directory", false, 999).is_err() && check("/no/such", true, 999).is_err());
    }

    #[test]
    fn names_are_resolved_and_must_not_be_replaceable() {
        let directory = tempfile::tempdir().unwrap();
        let top = directory.path().canonicalize().unwrap();
        std::os::unix::fs::symlink(&top, top.join("link")).unwrap();
        let name = resolve(&top.join("link/new/")).unwrap();
        assert_eq!(Path::new(&name), top.join("new"));
        assert!(resolve(&top.join("a\nExecStart=b")).unwrap_err().message.contains("cannot express"));
        fs::set_permissions(&top, fs::Permissions::from_mode(0o777)).unwrap();
        assert!(check(&name, true, 999).unwrap_err().message.contains("could replace it"));
    }

    #[test]
    fn a_hidden_path_must_not_be_replaceable_even_for_reading() {
        // The service does not see /tmp, as it does not see /home.
        let directory = tempfile::tempdir_in("/tmp").unwrap();
        let top = directory.path();
        let data = top.join("data");
        fs::create_dir(&data).unwrap();
        let read = |path: &Path| check(path.to_str().unwrap(), false, 999);
        if nix::unistd::geteuid().is_root() {
            read(&data).unwrap();
            fs::set_permissions(top, fs::Permissions::from_mode(0o775)).unwrap();
            assert_eq!(
                read(&data).unwrap_err().hint,
                Some(format!("run `dwcp grant {}` instead", top.display()))
            );
            if !require(&[Need::Owners]) {
                return;
            }
            std::os::unix::fs::chown(top, Some(1234), None).unwrap();
        }
        // The sticky bit of /tmp does not stop the owner of an entry.
        for path in [top, &data] {
            assert!(read(path).unwrap_err().hint.unwrap().starts_with("move it"), "{path:?}");
        }
    }
}
