//! `install` and `install --uninstall`: installs the binaries, eBPF object, units, completions and manual pages under a
//! prefix. It never overwrites a configuration and starts nothing.
pub(crate) mod manifest;

use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, bail};
use manifest::{Content, Item, Layout};

use crate::build::{self, TRAINER};
use crate::{Outcome, dashboards, shell, suggest};

/// Entry point of the command.
///
/// # Errors
/// A build fails, or a file cannot be written.
pub(crate) fn run(arguments: &[String]) -> Result<Outcome> {
    let request = match Request::parse(arguments) {
        Ok(request) => request,
        Err(message) => {
            eprintln!("xtask install: {message}");
            return Ok(Outcome::Usage);
        }
    };
    match request.action {
        Action::Install => build_and_install(&request)?,
        Action::Uninstall => uninstall(&request.layout)?,
    }
    Ok(Outcome::Done)
}

#[derive(Debug, PartialEq, Eq)]
enum Action {
    Install,
    Uninstall,
}

#[derive(Debug)]
struct Request {
    action: Action,
    layout: Layout,
    asks_for_trainer: bool,
}

impl Request {
    /// An installed trainer is updated too, because the new daemons might not understand its models.
    fn includes_trainer(&self) -> bool {
        self.asks_for_trainer || self.layout.on_disk(&self.layout.libexec().join(TRAINER)).exists()
    }

    /// The files to install. An unwanted trainer is omitted even if an earlier build has left one.
    fn items(&self) -> Vec<Item> {
        let mut items = manifest::items(&self.layout);
        if !self.includes_trainer() {
            items.retain(|item| !matches!(item.content, Content::Optional(TRAINER)));
        }
        items
    }

    fn parse(arguments: &[String]) -> Result<Self, String> {
        let mut action = Action::Install;
        let mut prefix = PathBuf::from("/usr/local");
        let mut root = PathBuf::from("/");
        let mut asks_for_trainer = false;
        let mut words = arguments.iter();
        while let Some(word) = words.next() {
            let (flag, inline) =
                word.split_once('=').map_or((word.as_str(), None), |(flag, value)| (flag, Some(value)));
            let mut path = || {
                let value = inline.or_else(|| words.next().map(String::as_str)).unwrap_or_default();
                if value.starts_with('/') {
                    Ok(PathBuf::from(value))
                } else {
                    Err(format!("{flag} needs an absolute path"))
                }
            };
            match flag {
                "--uninstall" => action = Action::Uninstall,
                "--trainer" => asks_for_trainer = true,
                "--prefix" => prefix = path()?,
                "--root" => root = path()?,
                other => {
                    return Err(format!(
                        "unknown argument '{other}'{}",
                        suggest::hint(other, FLAGS.into_iter())
                    ));
                }
            }
        }
        Ok(Self { action, layout: Layout::new(root, prefix), asks_for_trainer })
    }
}

/// Fills a staging root for a package, under `/usr`, with the programs in `built`.
///
/// # Errors
/// A program is missing, or a file cannot be written.
pub(crate) fn stage(root: &Path, built: &Path) -> Result<()> {
    let layout = Layout::new(root, "/usr");
    install(&layout, &manifest::items(&layout), built)
}

/// Fills the top directory of the tarball, whose files are meant for `/usr/local`, with the programs in `built`.
///
/// # Errors
/// A program is missing, or a file cannot be written.
pub(crate) fn stage_tarball(top: &Path, built: &Path) -> Result<()> {
    let layout = Layout { is_flat: true, ..Layout::new(top, "/usr/local") };
    for item in manifest::tarball_items(&layout) {
        place(&item, built, built, &layout, &top.join(&item.target))?;
    }
    Ok(())
}

fn build_and_install(request: &Request) -> Result<()> {
    let built = if request.includes_trainer() {
        build::with_trainer()?
    } else {
        let built = build::optimised()?;
        println!("install: {TRAINER} is omitted; only `dwcp ml retrain` needs it, and --trainer adds it");
        built
    };
    install(&request.layout, &request.items(), &built)
}

fn install(layout: &Layout, items: &[Item], built: &Path) -> Result<()> {
    let generated = generate(built)?;
    for item in items {
        let target = layout.on_disk(&item.target);
        match place(item, built, &generated, layout, &target)? {
            Placed::Written => println!("install: {}", target.display()),
            Placed::Kept => println!("install: {} kept as it is", target.display()),
            Placed::Absent => println!("install: {} skipped: not built here", target.display()),
        }
    }
    let pages = layout.on_disk(&layout.manual_pages());
    for page in manual_pages(&generated.join("man"))? {
        copy(&generated.join("man").join(&page), &pages.join(&page), 0o644)?;
    }
    println!("install: {}", pages.join("dwcp*.1").display());
    if layout.is_this_system() {
        notify_systemd();
        load_bbr();
    }
    println!("install: next: systemctl enable --now dwcp; then pair two nodes with `dwcp peers invite DIR`");
    Ok(())
}

fn uninstall(layout: &Layout) -> Result<()> {
    let mut removed = 0;
    for item in
        manifest::items(layout).into_iter().filter(|item| !matches!(item.content, Content::Default(_)))
    {
        removed += remove(&layout.on_disk(&item.target))?;
    }
    let pages = layout.on_disk(&layout.manual_pages());
    if pages.is_dir() {
        for page in manual_pages(&pages)? {
            removed += remove(&pages.join(page))?;
        }
    }
    if layout.is_this_system() {
        notify_systemd();
    }
    println!("uninstall: {removed} files removed; /etc/dwcp and /var/lib/dwcp are left as they are");
    Ok(())
}

/// Runs `dwcp` to generate its shell completions and manual pages.
fn generate(built: &Path) -> Result<PathBuf> {
    let directory = shell::target().join("install");
    if directory.exists() {
        fs::remove_dir_all(&directory).with_context(|| directory.display().to_string())?;
    }
    fs::create_dir_all(directory.join("man")).with_context(|| directory.display().to_string())?;
    let dwcp = built.join("dwcp");
    for shell_name in ["bash", "zsh", "fish"] {
        let script = shell::run_quietly(shell::command(&dwcp).args(["completion", shell_name]))?;
        fs::write(directory.join(shell_name), script).with_context(|| directory.display().to_string())?;
    }
    shell::run_quietly(shell::command(&dwcp).arg("man").arg(directory.join("man")))?;
    Ok(directory)
}

fn manual_pages(directory: &Path) -> Result<Vec<String>> {
    let entries = fs::read_dir(directory).with_context(|| directory.display().to_string())?;
    let names = entries.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    Ok(names.filter(|name| name.starts_with("dwcp") && name.ends_with(".1")).collect())
}

enum Placed {
    Written,
    Kept,
    Absent,
}

fn place(item: &Item, built: &Path, generated: &Path, layout: &Layout, target: &Path) -> Result<Placed> {
    match item.content {
        Content::Built(name) => copy(&built.join(name), target, item.mode)?,
        Content::Optional(name) if !built.join(name).is_file() => return Ok(Placed::Absent),
        Content::Optional(name) => copy(&built.join(name), target, item.mode)?,
        Content::Generated(name) => copy(&generated.join(name), target, item.mode)?,
        Content::Link(name) => link(Path::new(name), target)?,
        Content::Default(_) if target.exists() => return Ok(Placed::Kept),
        Content::Default(path) | Content::Document(path) => {
            copy(&shell::root().join(path), target, item.mode)?
        }
        Content::Dashboard(name, form) => {
            write(target, dashboards::render(name, form)?.as_bytes(), item.mode)?;
        }
        Content::Template(path) => {
            let source = shell::root().join(path);
            let text = fs::read_to_string(&source).with_context(|| source.display().to_string())?;
            write(
                target,
                text.replace("@libexec@", &layout.libexec().display().to_string())
                    .replace("@bin@", &layout.prefix.join("bin").display().to_string())
                    .replace("@share@", &layout.share().display().to_string())
                    .as_bytes(),
                item.mode,
            )?;
        }
    }
    Ok(Placed::Written)
}

fn copy(source: &Path, target: &Path, mode: u32) -> Result<()> {
    let bytes = fs::read(source).with_context(|| source.display().to_string())?;
    write(target, &bytes, mode)
}

/// Writes a temporary file and renames it, so that a running program keeps its binary and a crash leaves the old file.
fn write(target: &Path, bytes: &[u8], mode: u32) -> Result<()> {
    let Some((directory, name)) = target.parent().zip(target.file_name()) else {
        bail!("{} is not a file name", target.display());
    };
    fs::create_dir_all(directory).with_context(|| directory.display().to_string())?;
    let temporary = directory.join(format!(".{}.new", name.to_string_lossy()));
    fs::write(&temporary, bytes).with_context(|| temporary.display().to_string())?;
    fs::set_permissions(&temporary, fs::Permissions::from_mode(mode))
        .with_context(|| temporary.display().to_string())?;
    fs::rename(&temporary, target).with_context(|| target.display().to_string())
}

/// Creates or replaces a symlink to `name` in the same directory.
fn link(name: &Path, target: &Path) -> Result<()> {
    let temporary = target.with_extension("new");
    remove(&temporary)?;
    std::os::unix::fs::symlink(name, &temporary).with_context(|| temporary.display().to_string())?;
    fs::rename(&temporary, target).with_context(|| target.display().to_string())
}

/// Removes a file and returns the number removed, 0 or 1.
fn remove(target: &Path) -> Result<u32> {
    match fs::remove_file(target) {
        Ok(()) => Ok(1),
        Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(0),
        Err(error) => Err(error).with_context(|| target.display().to_string()),
    }
}

/// Creates the user and directories and reloads the units, if systemd is present.
fn notify_systemd() {
    for (program, arguments) in [
        ("systemd-sysusers", &["dwcp.conf"][..]),
        ("systemd-tmpfiles", &["--create", "dwcp.conf"]),
        ("systemctl", &["daemon-reload"]),
    ] {
        let running = program != "systemctl" || Path::new("/run/systemd/system").is_dir();
        if shell::find(program).is_none() || !running {
            println!("install: {program} {} skipped: no systemd here", arguments.join(" "));
        } else if let Err(error) = shell::run_quietly(Command::new(program).args(arguments)) {
            println!("install: {error:#}");
        }
    }
}

/// Loads the module now, because `modules-load.d` applies only at the next boot.
fn load_bbr() {
    let available =
        fs::read_to_string("/proc/sys/net/ipv4/tcp_available_congestion_control").unwrap_or_default();
    if available.split_whitespace().any(|name| name == "bbr") {
        return;
    }
    if let Err(error) = shell::run_quietly(Command::new("modprobe").arg("tcp_bbr")) {
        println!("install: without TCP BBR, lossy paths are slow: {error:#}");
    }
}

const FLAGS: [&str; 4] = ["--prefix", "--root", "--trainer", "--uninstall"];

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Request, String> {
        Request::parse(&text.split_whitespace().map(String::from).collect::<Vec<_>>())
    }

    #[test]
    fn arguments_in_both_spellings() {
        let request = parse("--prefix /opt/dwcp --root=/tmp/stage --uninstall").unwrap();
        assert_eq!(request.action, Action::Uninstall);
        assert_eq!(request.layout.prefix, Path::new("/opt/dwcp"));
        assert_eq!(request.layout.root, Path::new("/tmp/stage"));
        assert!(parse("--prefix relative").unwrap_err().contains("absolute"));
        assert!(parse("--prefx=/x").unwrap_err().contains("--prefix"));
    }

    #[test]
    fn the_trainer_is_installed_on_request_and_then_kept_current() {
        let root = tempfile::tempdir().unwrap();
        let request = |flag: &str| parse(&format!("--root {} {flag}", root.path().display())).unwrap();
        let has_trainer =
            |request: Request| request.items().iter().any(|item| item.target.ends_with(TRAINER));
        assert!(!has_trainer(request("")));
        assert!(has_trainer(request("--trainer")));
        write(&root.path().join("usr/local/libexec/dwcp").join(TRAINER), b"", 0o755).unwrap();
        assert!(has_trainer(request("")));
    }

    #[test]
    fn a_configuration_is_never_overwritten() {
        let directory = std::env::temp_dir().join(format!("dwcp-xtask-install-{}", std::process::id()));
        let layout = Layout::new(&directory, "/usr");
        let items = manifest::items(&layout);
        let item = items.iter().find(|item| matches!(item.content, Content::Default(_))).unwrap();
        let target = layout.on_disk(&item.target);
        let none = Path::new("/nonexistent");
        assert!(matches!(place(item, none, none, &layout, &target).unwrap(), Placed::Written));
        fs::write(&target, "mine").unwrap();
        assert!(matches!(place(item, none, none, &layout, &target).unwrap(), Placed::Kept));
        assert_eq!(fs::read_to_string(&target).unwrap(), "mine");
        fs::remove_dir_all(&directory).unwrap();
    }

    #[test]
    fn legacy_names_link_to_the_command() {
        let directory = std::env::temp_dir().join(format!("dwcp-xtask-links-{}", std::process::id()));
        let layout = Layout::new(&directory, "/usr");
        fs::create_dir_all(directory.join("usr/bin")).unwrap();
        fs::write(directory.join("usr/bin/dwcp"), "the command").unwrap();
        let none = Path::new("/nonexistent");
        for _ in 0..2 {
            for item in manifest::items(&layout) {
                if matches!(item.content, Content::Link(_)) {
                    place(&item, none, none, &layout, &layout.on_disk(&item.target)).unwrap();
                }
            }
        }
        for name in ["dwcp-manager", "dwcp-api-server", "dwcp-config-validator"] {
            assert_eq!(fs::read_to_string(directory.join("usr/bin").join(name)).unwrap(), "the command");
        }
        assert_eq!(fs::read_dir(directory.join("usr/bin")).unwrap().count(), 4);
        fs::remove_dir_all(&directory).unwrap();
    }

    #[test]
    fn the_tarball_has_programs_samples_dashboards_and_matching_units() {
        let directory = std::env::temp_dir().join(format!("dwcp-xtask-tarball-{}", std::process::id()));
        let (built, top) = (directory.join("built"), directory.join("top"));
        fs::create_dir_all(&built).unwrap();
        for name in ["dwcp", "dwcp-control", "dwcp-dataplane"] {
            fs::write(built.join(name), name).unwrap();
        }
        stage_tarball(&top, &built).unwrap();
        let read = |path: &str| fs::read_to_string(top.join(path)).expect(path);
        assert_eq!([read("bin/dwcp-manager"), read("bin/dwcp-control")], ["dwcp", "dwcp-control"]);
        assert_eq!(read("configs/production.yaml"), read("configs/dwcp.production.yaml"));
        assert!(read("dashboards/dwcp-v3-overview.json").contains("\"dashboard\": {"));
        assert!(read("systemd/system/dwcp-manager.service").contains("=/usr/local/bin/dwcp-control "));
        assert!(read("modules-load.d/dwcp.conf").lines().any(|line| line == "tcp_bbr"));
        assert!(read("doc/README.md").contains("DWCP") && read("sysusers.d/dwcp.conf").contains("dwcp"));
        fs::remove_dir_all(&directory).unwrap();
    }

    #[test]
    fn zsh_finds_its_completions() {
        for (prefix, directory) in [
            ("/usr", "/usr/share/zsh/vendor-completions"),
            ("/usr/local", "/usr/local/share/zsh/site-functions"),
        ] {
            let layout = Layout::new("/", prefix);
            let target = Path::new(directory).join("_dwcp");
            assert!(manifest::items(&layout).iter().any(|item| item.target == target), "{directory}");
        }
    }

    #[test]
    fn documents_that_installed_files_name_are_installed() {
        let layout = Layout::new("/", "/usr");
        let items = manifest::items(&layout);
        for file in ["configs/dwcp.yaml", "configs/prometheus/dwcp.rules.yml"] {
            let text = fs::read_to_string(shell::root().join(file)).unwrap();
            let named: Vec<&str> =
                text.split([' ', '\n', '#']).filter(|word| word.starts_with("docs/")).collect();
            assert!(!named.is_empty(), "{file}");
            for name in named {
                let target = Path::new("/usr/share/doc/dwcp").join(name);
                assert!(items.iter().any(|item| item.target == target), "{file} names {name}");
            }
        }
    }

    #[test]
    fn units_name_the_installed_programs() {
        let directory = std::env::temp_dir().join(format!("dwcp-xtask-units-{}", std::process::id()));
        let layout = Layout::new(&directory, "/opt/dwcp");
        let none = Path::new("/nonexistent");
        for item in
            manifest::items(&layout).iter().filter(|item| matches!(item.content, Content::Template(_)))
        {
            let target = layout.on_disk(&item.target);
            place(item, none, none, &layout, &target).unwrap();
            let text = fs::read_to_string(&target).unwrap();
            let left = ["@libexec@", "@bin@", "@share@"].into_iter().find(|place| text.contains(place));
            assert_eq!(left, None, "{}", target.display());
        }
        let example = "/opt/dwcp/share/doc/dwcp/examples/owners.conf";
        let text = fs::read_to_string(directory.join(example.trim_start_matches('/'))).unwrap();
        assert!(text.contains(&format!("install -D -m 644 {example} ")), "{text}");
        let unit = directory.join("etc/systemd/system/dwcp-dataplane.service");
        assert!(
            fs::read_to_string(unit).unwrap().contains("ExecStart=/opt/dwcp/libexec/dwcp/dwcp-dataplane ")
        );
        fs::remove_dir_all(&directory).unwrap();
    }
}
