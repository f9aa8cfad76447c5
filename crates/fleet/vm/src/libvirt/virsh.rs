//! Runs `virsh` and `qemu-img`. No shell is involved, and domains are named by their UUIDs, because `virsh` would take a
//! numeric name for an ID.
use std::fs::File;
use std::io::{self, Write as _};
use std::os::fd::AsRawFd as _;
use std::os::unix::process::CommandExt as _;
use std::process::{Command, Output, Stdio};
use std::sync::OnceLock;

use crate::Problem;
use crate::decide::{Domain, State};

/// Starts the programs that work on one guest.
#[derive(Default)]
pub(super) struct Programs {
    /// Each program inherits the guest's lock, so a rerun waits for those that a killed command has left running.
    lock: Option<File>,
    qemu_owner: OnceLock<(u32, u32)>,
}

impl Programs {
    pub(super) fn holding(lock: File) -> Self {
        Self { lock: Some(lock), ..Self::default() }
    }

    /// The program gets its own process group, so that Ctrl-C cannot interrupt it halfway.
    pub(super) fn command(&self, program: &str) -> Result<Command, Problem> {
        let mut command = Command::new(program);
        command.env("LC_ALL", "C").process_group(0).stdin(self.lock()?);
        if program == "virsh" {
            command.args(["--connect", "qemu:///system"]);
        }
        Ok(command)
    }

    /// The guest's lock, as a standard stream of a program.
    pub(super) fn lock(&self) -> Result<Stdio, Problem> {
        let lock =
            self.lock.as_ref().map(File::try_clone).transpose().map_err(Problem::at("share", "the lock"))?;
        Ok(lock.map_or_else(Stdio::null, Stdio::from))
    }

    /// Returns the program's standard output.
    pub(super) fn run(&self, program: &str, arguments: &[&str]) -> Result<String, Problem> {
        result_of(program, arguments[0], self.command(program)?.args(arguments).output())
    }

    pub(super) fn virsh(&self, arguments: &[&str]) -> Result<String, Problem> {
        self.run("virsh", arguments)
    }

    /// Asks several questions about a domain in one process, which takes little longer than one.
    pub(super) fn ask_all<const N: usize>(
        &self,
        uuid: &str,
        subcommands: [&str; N],
    ) -> Result<[String; N], Problem> {
        // No definition can contain a number that is drawn now.
        let separator = format!("{:016x}", super::random());
        let script = subcommands.map(|subcommand| format!("{subcommand} --domain {uuid} ; echo {separator}"));
        let output = self.command("virsh")?.args(["--quiet", &script.join(" ; ")]).output();
        // The exit status is that of the last `echo`.
        if let Ok(output) = &output
            && output.stderr.starts_with(b"error")
        {
            return Err(failure("virsh", subcommands[0], output));
        }
        let text = result_of("virsh", subcommands[0], output)?;
        let mut answers = text.split(&separator);
        Ok(subcommands.map(|_| answers.next().unwrap_or_default().trim_start_matches('\n').to_owned()))
    }

    /// The UUID and the name of each domain.
    pub(super) fn domains(&self) -> Result<Vec<(String, String)>, Problem> {
        let listed = self.virsh(&["list", "--all", "--uuid", "--name"]).map_err(|problem| {
            let hint = problem
                .hint
                .unwrap_or_else(|| "start libvirt, which must have version 9.0 or later".to_owned());
            Problem::refusal(problem.message, hint)
        })?;
        let columns = listed.lines().filter_map(|line| line.split_once(' '));
        Ok(columns.map(|(uuid, name)| (uuid.to_owned(), name.trim_end().to_owned())).collect())
    }

    pub(super) fn domain(&self, name: &str) -> Result<Option<Domain>, Problem> {
        let find = || Ok(self.domains()?.into_iter().find(|(_, own)| own == name).map(|(uuid, _)| uuid));
        let Some(uuid) = find()? else { return Ok(None) };
        let info = match self.virsh(&["dominfo", &uuid]) {
            // A domain can vanish between the two calls.
            Err(_) if find()?.is_none() => return Ok(None),
            info => info?,
        };
        let state = Self::state_in(&info);
        let has_crashed = state == State::Off && self.is_off_because(&uuid, "crashed");
        Ok(Some(Domain {
            uuid,
            state,
            is_persistent: field(&info, "Persistent") == Some("yes"),
            has_crashed,
        }))
    }

    /// The state in the output of `virsh dominfo`.
    pub(super) fn state_in(info: &str) -> State {
        match field(info, "State") {
            Some("running" | "idle" | "in shutdown") => State::Running,
            Some("shut off") => State::Off,
            _ => State::Paused,
        }
    }

    /// libvirt forgets the reason when its daemon restarts.
    pub(super) fn is_off_because(&self, uuid: &str, reason: &str) -> bool {
        self.virsh(&["domstate", uuid, "--reason"])
            .is_ok_and(|state| state.trim() == format!("shut off ({reason})"))
    }

    /// The definition with which the domain will start the next time, in the form for another host.
    pub(super) fn persistent_xml(&self, uuid: &str) -> Result<String, Problem> {
        self.virsh(&["dumpxml", uuid, "--inactive", "--migratable", "--security-info"])
    }

    /// The same definition, in the form for this host.
    pub(super) fn stored_xml(&self, uuid: &str) -> Result<String, Problem> {
        self.virsh(&["dumpxml", uuid, "--inactive", "--security-info"])
    }

    /// Runs a subcommand of `virsh` whose last argument is a file with this document.
    pub(super) fn virsh_with_xml(&self, arguments: &[&str], xml: &str) -> Result<String, Problem> {
        let document = Document::new(xml)?;
        self.virsh(&[arguments, &[&document.path()]].concat())
    }

    /// What `qemu-img info` reports, even about an image that a guest is using.
    pub(super) fn image_info(&self, format: &str, path: &str) -> Result<serde_json::Value, Problem> {
        let info = self.run("qemu-img", &["info", "--force-share", "--output=json", "-f", format, path])?;
        serde_json::from_str(&info).map_err(Problem::at("understand what qemu-img reports about", path))
    }

    /// The user and the group as which libvirt runs QEMU.
    pub(super) fn qemu_owner(&self) -> Result<(u32, u32), Problem> {
        if let Some(owner) = self.qemu_owner.get() {
            return Ok(*owner);
        }
        let capabilities = self.virsh(&["capabilities"])?;
        let document = super::definition::parse(&capabilities)?;
        let labels = document.descendants().filter(|node| node.has_tag_name("baselabel"));
        let owner = labels.filter_map(|label| label.text()?.split_once(':')).find_map(|(user, group)| {
            Some((user.strip_prefix('+')?.parse().ok()?, group.strip_prefix('+')?.parse().ok()?))
        });
        Ok(*self.qemu_owner.get_or_init(|| owner.unwrap_or((0, 0))))
    }
}

pub(super) fn result_of(program: &str, subject: &str, output: io::Result<Output>) -> Result<String, Problem> {
    let output = output.map_err(|error| {
        Problem::refusal(format!("cannot run {program}: {error}"), "install libvirt's client and qemu-img")
    })?;
    if output.status.success() {
        return Ok(String::from_utf8_lossy(&output.stdout).into_owned());
    }
    Err(failure(program, subject, &output))
}

/// The messages of a program, on one line.
pub(super) fn failure(program: &str, subject: &str, output: &Output) -> Problem {
    let text =
        String::from_utf8_lossy(if output.stderr.is_empty() { &output.stdout } else { &output.stderr });
    let lines =
        text.lines().map(|line| line.trim().trim_start_matches("error: ")).filter(|line| !line.is_empty());
    let reason = Some(lines.collect::<Vec<_>>().join("; ")).filter(|reason| !reason.is_empty());
    Problem::failure(format!("{program} {subject}: {}", reason.unwrap_or_else(|| output.status.to_string())))
}

/// An XML file for `virsh`. It may contain the password of a display, so it has no name that a killed command could leave.
pub struct Document(File);

impl Document {
    pub(super) fn new(xml: &str) -> Result<Self, Problem> {
        let write = || {
            let mut file = tempfile::tempfile()?;
            file.write_all(xml.as_bytes())?;
            io::Result::Ok(Self(file))
        };
        write().map_err(Problem::at("create a file in", std::env::temp_dir()))
    }

    pub(super) fn path(&self) -> String {
        path_of(&self.0)
    }
}

/// The path by which a program can open one of this process's files, even one without a name.
pub(super) fn path_of(file: &File) -> String {
    format!("/proc/{}/fd/{}", std::process::id(), file.as_raw_fd())
}

/// The value in a line of the form `name: value`.
pub(super) fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| Some(line.strip_prefix(name)?.strip_prefix(':')?.trim()))
}
