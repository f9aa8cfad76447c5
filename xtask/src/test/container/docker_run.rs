//! Runs a node with the flags of the guide's `docker run`, and checks the result of `dwcp validate`.
//!
//! buildah's chroot isolation creates no cgroup. The container therefore gets a directory with the files in which Docker
//! would show it the limits, and nothing enforces them.
use std::fs;

use anyhow::{Context as _, Result, bail, ensure};
use serde_json::Value;

use super::lab::{Container, Lab, NO_CAPABILITIES, NO_NEW_PRIVILEGES};
use crate::shell;

pub(super) fn check(lab: &mut Lab) -> Result<()> {
    let guide = fs::read_to_string(shell::root().join("docs/guide/containers.md"))?.replace("\\\n", " ");
    let arguments_of = |command: &str| {
        let arguments = guide.lines().find_map(|line| line.strip_prefix(command));
        arguments.with_context(|| format!("the guide lacks `{command}`"))
    };
    let (arguments, target) =
        arguments_of("sudo install ")?.rsplit_once(" /").context("no target to install")?;
    let mut install = shell::command("install");
    install.args(arguments.split_whitespace()).arg(lab.volume(HOST)?.join(target));
    shell::run_quietly(install.current_dir(shell::root()))?;

    let container = translate(lab, arguments_of("docker run ")?)?;
    lab.start(&container, &["server"])?;
    lab.dwcp(&container, &["wait", "ready", "--timeout=100s"])?;
    check_validation(lab, &container)?;
    // This comes last, because it logs an error that the validation would find.
    check_unreadable_configuration(lab, container)
}

/// Converts the arguments of `docker run`. An unknown flag is an error, so the guide cannot gain an untested one.
fn translate(lab: &Lab, arguments: &str) -> Result<Container> {
    let cgroup = lab.volume("cgroup")?;
    fs::write(cgroup.join("cgroup.controllers"), "cpu memory")?;
    // buildah must create a file in /run. The directory belongs to root, so the node cannot use it, as under Docker.
    let run = lab.volume(HOST)?.join("run");
    fs::create_dir(&run)?;
    let options = vec![format!("--volume={}:/run", run.display())];
    let mut container = Container { options, cgroup: Some(cgroup.clone()), ..Container::default() };
    let mut words = arguments.split_whitespace();
    while let Some(flag) = words.next().filter(|word| word.starts_with('-')) {
        let mut value = || words.next().with_context(|| format!("{flag} lacks its value"));
        match flag {
            "-d" => {}
            // The test never stops or restarts the container, and the lab's network namespace stands for the host's.
            "--network" | "--restart" | "--stop-timeout" => value().map(drop)?,
            "--name" => value()?.clone_into(&mut container.name),
            "--read-only" => container.is_read_only = true,
            "--cap-drop" if value()? == "all" => container.restrictions.push(NO_CAPABILITIES),
            "--security-opt" if value()? == "no-new-privileges" => {
                container.restrictions.push(NO_NEW_PRIVILEGES)
            }
            "--cpus" => {
                let cpus: u64 = value()?.parse()?;
                fs::write(cgroup.join("cpu.max"), format!("{} 100000", cpus * 100_000))?;
            }
            "--memory" => {
                let gibibytes: u64 = value()?.strip_suffix('g').context("--memory is not in GiB")?.parse()?;
                fs::write(cgroup.join("memory.max"), (gibibytes << 30).to_string())?;
            }
            "-v" => {
                let (source, target) = value()?.split_once(':').context("a volume lacks its target")?;
                let source = match source.strip_prefix('/') {
                    Some(path) => lab.volume(HOST)?.join(path),
                    None => lab.volume(source)?,
                };
                container.options.push(format!("--volume={}:{target}", source.display()));
            }
            _ => bail!("the test cannot translate `docker run {flag}`"),
        }
    }
    Ok(container)
}

/// A container whose user cannot read the host's configuration must name the flag that fixes that.
fn check_unreadable_configuration(lab: &Lab, mut container: Container) -> Result<()> {
    container.group = Some(10002);
    // With the state of the running node, the server would fall back to the last good configuration.
    let server = shell::capture(&mut lab.exec(&container, &["server", "--state-dir=/var/lib/dwcp/new"]))?;
    ensure!(!server.is_success && server.text.contains("docker run --user"), "no hint: {}", server.text);
    Ok(())
}

fn check_validation(lab: &Lab, container: &Container) -> Result<()> {
    let output = lab.exec(container, &["--json", "--timeout=60s", "validate"]).output()?;
    let report: Value = serde_json::from_slice(&output.stdout).with_context(|| format!("{output:?}"))?;
    let checks = report["nodes"][0]["checks"].as_array().context("the report has no checks")?;
    let mut is_slow = false;
    let mut failures = Vec::new();
    for check in checks.iter().filter(|check| check["status"] != "pass") {
        match check["id"].as_str() {
            // These checks measure speed, which a busy machine lacks.
            Some("P3" | "P5" | "P6") if check["status"] == "fail" => is_slow = true,
            // No Prometheus scrapes this node, and the image has no promtool. Neither check affects the verdict.
            Some("M1") => {}
            Some("M6") if check["status"] == "skip" => {}
            _ => failures.push(check.to_string()),
        }
    }
    ensure!(failures.is_empty(), "the guide's container fails its validation:\n{}", failures.join("\n"));
    ensure!(is_slow || output.status.success(), "`dwcp validate` failed: {output:?}");
    Ok(())
}

/// The volume that stands for the host's root directory.
const HOST: &str = "host";
