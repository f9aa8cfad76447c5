//! The line under each table and inside each chart that names the version and the machine of a run.
use std::fs;
use std::process::Command;

use super::Build;

#[derive(Default)]
pub(super) struct Stamp {
    /// The version and the machine.
    pub(super) origin: String,
    /// The variables that have changed the run, each as `NAME=VALUE`.
    pub(super) variables: Vec<String>,
}

impl Stamp {
    pub(super) fn of(build: &Build) -> Self {
        // The virtual machine of `lab` has no `dwcp`. Its dataplane is always built together with this program.
        let printed = output(Command::new(build.programs.join("dwcp")).arg("--version"))
            .unwrap_or_else(|| env!("CARGO_PKG_VERSION").to_owned());
        // Programs from another directory were not built from this checkout.
        let is_own_build = std::env::var_os("DWCP_BENCH_PROGRAMS").is_none();
        let is_modified = is_own_build && has_modified_code(concat!(env!("CARGO_MANIFEST_DIR"), "/.."));
        let version = version(&printed, is_modified);
        Self { origin: format!("DWCP {version} on {}", machine()), variables: variables() }
    }

    pub(super) fn markdown(&self) -> String {
        let variables: String = self.variables.iter().map(|variable| format!(", `{variable}`")).collect();
        format!("*{}{variables}.*", self.origin)
    }
}

/// Whether a line of a page is a stamp. A deterministic simulation needs no machine.
pub(super) fn is_stamp(line: &str) -> bool {
    line.strip_prefix('*').and_then(|line| line.strip_suffix(".*")).is_some_and(names_origin)
}

pub(super) fn names_origin(text: &str) -> bool {
    let Some((version, place)) = text.strip_prefix("DWCP ").and_then(|text| text.split_once(' ')) else {
        return false;
    };
    let numbers: Vec<&str> = version.trim_end_matches("-dev").split('.').collect();
    let is_version = numbers.len() == 3 && numbers.iter().all(|number| number.parse::<u32>().is_ok());
    let has_machine = place.contains(" core of ") || place.contains(" cores of ");
    is_version && (has_machine || place.ends_with("in a deterministic simulation"))
}

/// Shortens the output of `dwcp --version`. A release is measured before its commit exists, so only a development
/// version keeps the commit.
fn version(printed: &str, is_modified: bool) -> String {
    let printed = printed.trim().trim_start_matches("dwcp ");
    let number = printed.split(' ').next().unwrap_or(printed);
    if !number.ends_with("-dev") {
        return number.to_owned();
    }
    if is_modified { format!("{printed} with uncommitted changes") } else { printed.to_owned() }
}

/// Documents do not count, because each published run changes one.
fn has_modified_code(checkout: &str) -> bool {
    let mut git = Command::new("git");
    git.args(["-C", checkout, "status", "--porcelain", "--untracked-files=no", "--", ":!docs", ":!*.md"]);
    output(&mut git).is_some_and(|changes| !changes.is_empty())
}

fn machine() -> String {
    let cores = std::thread::available_parallelism().map_or(0, usize::from);
    let noun = if cores == 1 { "core" } else { "cores" };
    let cpus = fs::read_to_string("/proc/cpuinfo").unwrap_or_default();
    let model =
        cpus.lines().find_map(|line| line.strip_prefix("model name\t: ")).unwrap_or(std::env::consts::ARCH);
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    let series: Vec<&str> = release.trim().split('.').take(2).collect();
    format!("{cores} {noun} of {model} with Linux {}", series.join("."))
}

fn variables() -> Vec<String> {
    // The stamp names the programs by their version, and the reference has rows of its own.
    let is_shown = |name: &str| {
        name.starts_with("DWCP_BENCH_") && !["DWCP_BENCH_PROGRAMS", "DWCP_BENCH_REFERENCE"].contains(&name)
    };
    let set = std::env::vars().filter(|(name, value)| is_shown(name) && !value.is_empty());
    // A path means nothing on another machine.
    set.map(|(name, value)| format!("{name}={}", if value.contains('/') { "…" } else { &value })).collect()
}

fn output(command: &mut Command) -> Option<String> {
    let output = command.output().ok().filter(|output| output.status.success())?;
    Some(String::from_utf8_lossy(&output.stdout).into_owned())
}

#[cfg(test)]
mod tests {
    use dwcp_testkit::bench::Scratch;

    use super::*;

    #[test]
    fn only_a_development_version_names_its_commit() {
        assert_eq!(version("dwcp 1.2.3 (commit abc)\n", true), "1.2.3");
        assert_eq!(version("dwcp 1.2.3-dev (commit abc)\n", false), "1.2.3-dev (commit abc)");
        assert_eq!(
            version("dwcp 1.2.3-dev (commit abc)\n", true),
            "1.2.3-dev (commit abc) with uncommitted changes"
        );
    }

    #[test]
    fn a_stamp_needs_a_version_and_a_machine() {
        let scratch = Scratch::new().unwrap();
        let build = Build { programs: scratch.path().into(), dataplane: "".into(), is_release: false };
        assert!(is_stamp(&Stamp::of(&build).markdown()));
        assert!(is_stamp("*DWCP 1.2.3 in a deterministic simulation.*"));
        assert!(!is_stamp("*DWCP 1.2.3 on an idle machine.*"));
        assert!(!is_stamp("*DWCP today on 2 cores of AMD EPYC.*"));
    }

    #[test]
    fn a_published_page_does_not_modify_the_code() {
        let scratch = Scratch::new().unwrap();
        let checkout = scratch.path().to_str().unwrap();
        let git =
            |words: &str| output(Command::new("git").args(["-C", checkout]).args(words.split(' '))).unwrap();
        let write = |name: &str, text: &str| fs::write(scratch.path().join(name), text).unwrap();
        scratch.fresh("docs").unwrap();
        for name in ["docs/chart.svg", "README.md", "main.rs"] {
            write(name, "old");
        }
        git("init");
        git("add .");
        git("-c user.name=test -c user.email=test@example.org commit --no-gpg-sign --no-verify -m first");

        write("docs/chart.svg", "changed");
        write("README.md", "changed");
        assert!(!has_modified_code(checkout));
        write("main.rs", "changed");
        assert!(has_modified_code(checkout));
    }
}
