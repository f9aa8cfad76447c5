//! `lab [WORD…]`: emulates long links in virtual time. The `lab` benchmark and the dataplane run in a self-contained
//! virtual machine whose clock counts instructions, so the results do not depend on host load and can gate CI.
//! Arguments and `DWCP_…` variables are passed to the benchmark.
use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result};

use crate::{
    Outcome, bench,
    build::Variant,
    ebpf::{self, Built},
    shell,
    vm::{self, Clock, Files, Guest, image},
};

/// Entry point of the command.
///
/// # Errors
/// A build fails, or the machine's image cannot be created.
pub(crate) fn run(arguments: &[String]) -> Result<Outcome> {
    let words: Vec<String> = arguments.iter().filter(|word| *word != "--dev").cloned().collect();
    let is_dev = words.len() < arguments.len();
    if is_dev {
        Variant::Complete.build(&PROGRAMS)?;
        return start("debug", &words);
    }
    bench::build(&PROGRAMS)?;
    start("release", &words)
}

/// Runs the programs that were built in this profile.
///
/// # Errors
/// The machine's image cannot be created.
fn start(profile: &str, words: &[String]) -> Result<Outcome> {
    let Some(tools) = TOOLS.iter().map(|name| find(name)).collect::<Option<Vec<_>>>() else {
        println!("lab: skipped: {} of iproute2 are not installed", TOOLS.join(" and "));
        return Ok(Outcome::Skipped);
    };
    let object =
        match words.iter().any(|word| word == "--pacing").then(|| ebpf::build(profile)).transpose()? {
            Some(Built::Object(object)) => Some(object),
            Some(Built::Impossible(reason)) => {
                println!("lab: skipped: {reason}");
                return Ok(Outcome::Skipped);
            }
            None => None,
        };
    let guest = Guest {
        is_tuned: false,
        kernel: crate::setup::vm_kernel::Series::Default,
        files: Files::Image,
        clock: Clock::Instructions,
        boot_limit: vm::BOOT_LIMIT,
        limit: LIMIT,
        memory_mib: 2048,
    };
    vm::start(&guest, |kernel, directory| {
        let root = directory.join("root");
        let insert = image::foundation(kernel, &root)?;
        for name in PROGRAMS {
            install(&shell::target().join(profile).join(name), &root.join("lab").join(name), &root)?;
        }
        if let Some(object) = &object {
            copy(object, &root.join("lab/dwcp-ebpf.o"))?;
        }
        for tool in &tools {
            install(tool, &root.join("lab").join(tool.file_name().context("tool")?), &root)?;
        }
        image::seal(directory, &init(&insert, words))
    })
}

/// The machine's init script. The copied programs precede busybox's applets in `PATH`.
fn init(insert: &str, words: &[String]) -> String {
    format!(
        "#!/bin/busybox sh\n\
         export PATH=/lab:/bin\n\
         /bin/busybox --install -s /bin\n\
         mount -t proc proc /proc; mount -t sysfs sys /sys; mount -t devtmpfs dev /dev\n\
         mkdir -p /dev/shm /tmp; mount -t tmpfs shm /dev/shm; mount -t tmpfs tmp /tmp\n\
         {insert}\
         ip link set lo up\n\
         stty -F /dev/ttyS0 raw\n\
         echo booted > /dev/ttyS1\n\
         {}dwcp-bench lab {} < /dev/null > /dev/ttyS0 2>&1\n\
         echo \"exit $?\" > /dev/ttyS1\n\
         poweroff -f\n",
        environment(std::env::vars()),
        words.join(" ")
    )
}

/// The `DWCP_…` variables as shell assignments.
fn environment(variables: impl Iterator<Item = (String, String)>) -> String {
    let ours = variables.filter(|(name, _)| name.starts_with("DWCP_"));
    ours.map(|(name, value)| format!("{name}={} ", image::quoted(&value))).collect()
}

/// Copies a program to `target`. Also copies its shared libraries to the same paths below `root`.
fn install(program: &Path, target: &Path, root: &Path) -> Result<()> {
    copy(program, target)?;
    let listed = shell::run_quietly(shell::command("ldd").arg(program))?;
    for library in listed.lines().filter_map(library) {
        copy(library, &root.join(library.strip_prefix("/").unwrap_or(library)))?;
    }
    Ok(())
}

/// The path in a line of ldd(1): `name => /path (0x…)` or `/path (0x…)`.
fn library(line: &str) -> Option<&Path> {
    line.split_whitespace().find(|word| word.starts_with('/')).map(Path::new)
}

fn copy(from: &Path, to: &Path) -> Result<()> {
    if let Some(directory) = to.parent() {
        fs::create_dir_all(directory).with_context(|| directory.display().to_string())?;
    }
    fs::copy(from, to).with_context(|| format!("{}: is it built?", from.display()))?;
    Ok(())
}

/// Finds a tool in `PATH` or in the sbin directories, which are not in every user's `PATH`.
fn find(tool: &str) -> Option<PathBuf> {
    let elsewhere = ["/usr/sbin", "/sbin"].map(|directory| Path::new(directory).join(tool));
    shell::find(tool).or_else(|| elsewhere.into_iter().find(|path| path.is_file()))
}

const PROGRAMS: [&str; 2] = [bench::PROGRAM, "dwcp-dataplane"];
const TOOLS: [&str; 2] = ["ip", "tc"];
/// The run needs about five minutes of CPU time.
const LIMIT: Duration = Duration::from_secs(2100);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn libraries_are_those_with_a_path() {
        let path = |line| library(line).map(|path| path.display().to_string());
        assert_eq!(path("\tlinux-vdso.so.1 (0x00007ffd)"), None);
        assert_eq!(path("\tlibc.so.6 => /lib/libc.so.6 (0x00007f)").as_deref(), Some("/lib/libc.so.6"));
        assert_eq!(
            path("\t/lib64/ld-linux-x86-64.so.2 (0x7f)").as_deref(),
            Some("/lib64/ld-linux-x86-64.so.2")
        );
    }

    #[test]
    fn words_reach_the_bench() {
        let text = init("insmod /modules/a.ko\n", &["100,80,1".into(), "--gate".into()]);
        assert!(text.contains("lab 100,80,1 --gate <"), "{text}");
        let variables = [("DWCP_LOG_LEVEL", "trace"), ("HOME", "/root")].map(|(n, v)| (n.into(), v.into()));
        assert_eq!(environment(variables.into_iter()), "DWCP_LOG_LEVEL='trace' ");
    }
}
