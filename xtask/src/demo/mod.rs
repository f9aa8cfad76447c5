//! `demo`: installs missing tools, builds, starts two nodes, sends real files of this machine, fetches some back,
//! verifies everything and prints statistics. It ends with a cut of one of two links, and a comparison with rsync. This file
//! holds the sequence of steps. Nothing is left behind unless `--keep` is given.
mod cleanup;
mod cluster;
mod data;
mod emulator;
mod fleet;
mod json;
mod long_link;
mod nat;
mod network;
mod node;
mod release;
mod report;
mod star;
mod two_links;
mod verify;
mod versions;
mod work_dir;

use std::ffi::{OsStr, OsString};
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Instant;

use anyhow::{Context as _, Result, bail};
use dwcp_testkit::process;

use self::{cleanup::Janitor, json::Fields as _, node::Node, report::Job, verify::Equal};
use crate::build::Variant;
use crate::setup::{self, Group};
use crate::{Outcome, suggest};

/// Name of the node that sends.
const SENDER: &str = "berlin";

/// Entry point of the command.
///
/// # Errors
/// A step fails, or the received data differs from the source.
pub(crate) fn run(arguments: &[String]) -> Result<Outcome> {
    if arguments.first().is_some_and(|argument| argument == cleanup::ARGUMENT) {
        return Ok(if cleanup::serve() { Outcome::Done } else { Outcome::Failed(1) });
    }
    let options = match Options::parse(arguments) {
        Ok(options) => options,
        Err(message) => {
            eprintln!("xtask demo: {message}");
            return Ok(Outcome::Usage);
        }
    };
    let programs = match &options.programs {
        Some(directory) => directory.canonicalize().with_context(|| directory.display().to_string())?,
        None => {
            setup::prepare(match options.subject {
                Subject::Transfers | Subject::Cluster => &[Group::Demo],
                Subject::Fleet => &[Group::Demo, Group::Nat],
            });
            Variant::Lean.build_node()?;
            Variant::Lean.directory()
        }
    };
    let started = Instant::now();
    let mut janitor = Janitor::start()?;
    let result = match options.subject {
        Subject::Transfers => show(&options, &programs, &mut janitor),
        Subject::Cluster => cluster::show(&programs, &mut janitor),
        Subject::Fleet => fleet::show(&programs, options.afterwards, &mut janitor),
    };
    if result.is_err() {
        dwcp_testkit::logs::report();
    }
    if options.afterwards == Afterwards::Keep {
        janitor.keep()?;
    }
    let cleaned = janitor.finish();
    result?;
    cleaned?;
    let shown = match options.subject {
        Subject::Transfers => "everything is equal at both ends",
        Subject::Cluster => "all four nodes have the same committed state",
        Subject::Fleet => "the promise was kept although a node was killed",
    };
    println!("\ndemo: {shown} ({:.1} s)", started.elapsed().as_secs_f64());
    Ok(Outcome::Done)
}

#[derive(Debug, PartialEq, Eq)]
struct Options {
    data: Option<PathBuf>,
    programs: Option<PathBuf>,
    afterwards: Afterwards,
    subject: Subject,
    /// Skip the large file and truncate the versioned files.
    short: bool,
}

/// Which demo to run.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Subject {
    Transfers,
    Cluster,
    Fleet,
}

/// What happens to the nodes afterwards.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Afterwards {
    CleanUp,
    Keep,
}

impl Options {
    fn parse(arguments: &[String]) -> Result<Self, String> {
        let mut options = Self {
            data: None,
            programs: None,
            afterwards: Afterwards::CleanUp,
            subject: Subject::Transfers,
            short: false,
        };
        let mut words = arguments.iter();
        while let Some(word) = words.next() {
            match word.as_str() {
                "--data" => options.data = Some(words.next().ok_or("--data needs a directory")?.into()),
                "--programs" => {
                    options.programs = Some(words.next().ok_or("--programs needs a directory")?.into())
                }
                "--keep" => options.afterwards = Afterwards::Keep,
                "--cluster" => options.subject = Subject::Cluster,
                "--fleet" => options.subject = Subject::Fleet,
                "--short" => options.short = true,
                other => {
                    let known =
                        ["--data", "--programs", "--keep", "--cluster", "--fleet", "--short"].into_iter();
                    return Err(format!("unknown argument '{other}'{}", suggest::hint(other, known)));
                }
            }
        }
        Ok(options)
    }
}

/// Runs the transfer demo and registers every resource that it creates for cleanup.
fn show(options: &Options, programs: &Path, janitor: &mut Janitor) -> Result<()> {
    let choice = match &options.data {
        Some(directory) => data::named(directory)?,
        None => data::of_the_machine(),
    };
    if choice.directories.is_empty() {
        bail!(
            "this machine has nothing to send in /usr/share and /usr/lib: name a directory with --data DIR"
        );
    }
    let large_bytes = if options.data.is_none() && !options.short { data::LARGE_FILE_BYTES } else { 0 };
    let program_bytes = if options.short { versions::SHORT_BYTES } else { u64::MAX };
    // The directory must hold the copies at the receiver, the large file at the sender, and the fetched files.
    let long_link_bytes = if options.short { 0 } else { long_link::SPACE_BYTES };
    let fixed_bytes = 2 * large_bytes + long_link_bytes + SPACE_BYTES;
    let run = work_dir::find(choice.bytes.saturating_mul(2).saturating_add(fixed_bytes))?;
    janitor.directory(&run)?;
    fs::create_dir_all(&run).with_context(|| run.display().to_string())?;
    let (sites, network) = network::create(janitor);
    println!("\ndemo: two nodes, berlin and paris, on {network}; their files are in {}", run.display());
    let [first, second] = sites;
    let berlin = Node::start(SENDER, first, &run, programs, janitor)?;
    let paris = Node::start("paris", second, &run, programs, janitor)?;
    berlin.pair_with(&paris)?;
    println!(
        "demo: each node created an identity and added the other as a peer; paris is {}",
        paris.fingerprint().context("paris has no identity")?
    );
    let nodes = [&berlin, &paris];
    let (jobs, equal) = transfer(&choice, large_bytes, program_bytes, &run, programs, nodes)?;
    report::print(&jobs, nodes)?;
    println!(
        "\nCompared by BLAKE2b-512 at both ends: {} files with {} MiB; {} entries with modes, times and links",
        equal.files,
        equal.bytes >> 20,
        equal.entries
    );
    two_links::show(&run, programs, janitor)?;
    let scale = if options.short { long_link::SHORT } else { long_link::FULL };
    long_link::show(&run, programs, scale, janitor)?;
    if options.afterwards == Afterwards::Keep {
        print_keep_instructions(&run, programs, &nodes);
    }
    Ok(())
}

/// Runs all transfers, and compares each result with its source as soon as the transfer is done.
fn transfer(
    choice: &data::Choice,
    large_bytes: u64,
    program_bytes: u64,
    run: &Path,
    programs: &Path,
    nodes: [&Node; 2],
) -> Result<(Vec<Job>, Equal)> {
    let [berlin, paris] = nodes;
    let mut jobs = Vec::new();
    let mut equal = Equal::default();
    let arrived = paris.incoming();

    let mut arguments: Vec<OsString> = vec!["send".into()];
    arguments.extend(choice.directories.iter().map(|directory| directory.clone().into_os_string()));
    arguments.push(format!("paris:{}/tree", node::EXPORT).into());
    let directories = shown(&choice.directories);
    let command = format!("send {directories} paris:{}/tree", node::EXPORT);
    println!(
        "demo: {} directories with {} entries and {} MiB",
        choice.directories.len(),
        choice.entries,
        choice.bytes >> 20
    );
    jobs.push(make(
        &format!("tree of {} directories", choice.directories.len()),
        &command,
        &arguments,
        nodes,
    )?);
    for directory in &choice.directories {
        let name = directory.file_name().unwrap_or_default();
        equal = equal.and(verify::compare(directory, &arrived.join("tree").join(name))?);
    }

    if large_bytes > 0 {
        let large = run.join("large.bin");
        data::write_large_file(&large)?;
        let destination = format!("paris:{}/large.bin", node::EXPORT);
        let command = format!("send {} {destination}", large.display());
        let arguments = ["send".into(), large.clone().into_os_string(), destination.into()];
        jobs.push(make("one large file", &command, &arguments, nodes)?);
        equal = equal.and(verify::compare(&large, &arrived.join("large.bin"))?);
    }

    let small = data::small(&choice.directories);
    let name = small.file_name().unwrap_or_default();
    let mut source = OsString::from(format!("paris:{}/tree/", node::EXPORT));
    source.push(name);
    let back = run.join("back");
    let command = format!("fetch {} {}", source.display(), back.display());
    let arguments = ["fetch".into(), source, back.clone().into_os_string()];
    jobs.push(make(&format!("{} fetched back", name.display()), &command, &arguments, nodes)?);
    equal = equal.and(verify::compare(small, &back.join(name))?);

    let (versions, same) = versions::show(run, programs, program_bytes, nodes)?;
    jobs.extend(versions);
    equal = equal.and(same);

    berlin.show("status", &[OsStr::new("status")])?;
    Ok((jobs, equal))
}

/// Runs one transfer on the first node with visible output, and collects its statistics.
fn make(title: &str, command: &str, arguments: &[OsString], nodes: [&Node; 2]) -> Result<Job> {
    let cpu = || nodes.map(|node| process::cpu_s(node.dataplane()));
    let before = cpu();
    let arguments: Vec<&OsStr> = arguments.iter().map(OsString::as_os_str).collect();
    nodes[0].show(command, &arguments)?;
    let [sender, receiver] = cpu();
    let newest = nodes[0].try_json(&["transfers", "--limit", "1"])?;
    let Some(transfer) = newest.list("transfers").first().cloned() else {
        bail!("{title}: no transfer is known")
    };
    if transfer.text("state") != "done" {
        bail!("{title}: the transfer is {}: {}", transfer.text("state"), transfer.text("error"));
    }
    Ok(Job { title: title.to_owned(), transfer, cpu_s: [sender - before[0], receiver - before[1]] })
}

/// Abbreviates a list of directories for display.
fn shown(directories: &[PathBuf]) -> String {
    let names: Vec<_> = directories.iter().take(SHOWN_MAX).map(|path| path.display().to_string()).collect();
    let more = if directories.len() > SHOWN_MAX { " …" } else { "" };
    format!("{}{more}", names.join(" "))
}

fn print_keep_instructions(run: &Path, programs: &Path, nodes: &[&Node]) {
    println!("\nThe nodes are still running. To query them:");
    for node in nodes {
        println!("  {} --socket {} status", programs.join("dwcp").display(), node.socket().display());
        println!("  curl --unix-socket {} http://localhost/metrics", node.socket().display());
    }
    println!("To remove them:");
    println!("  kill{}", nodes.iter().map(|node| format!(" {}", node.supervisor())).collect::<String>());
    for name in nodes.iter().filter_map(|node| node.site.namespace.as_ref()) {
        println!("  ip netns delete {name}");
    }
    println!("  rm -r {}", run.display());
}

/// Space for both nodes' identities, logs and stores, the versioned file, and file system overhead.
const SPACE_BYTES: u64 = 512 << 20;
const SHOWN_MAX: usize = 4;

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Options, String> {
        Options::parse(&text.split_whitespace().map(String::from).collect::<Vec<_>>())
    }

    #[test]
    fn arguments_are_understood() {
        let options = parse("--keep --data /srv").unwrap();
        assert_eq!(options.data, Some(PathBuf::from("/srv")));
        assert_eq!(options.afterwards, Afterwards::Keep);
        assert_eq!(parse("").unwrap().afterwards, Afterwards::CleanUp);
        assert!(parse("--short").unwrap().short && !options.short);
    }

    #[test]
    fn errors_suggest_a_fix() {
        assert!(parse("--kepe").unwrap_err().contains("'--keep'"));
        assert!(parse("--data").unwrap_err().contains("needs a directory"));
    }
}
