//! The two ends of a link, and rsync between them. Each measurement is the wall time of a command,
//! and starts after a `sync`.
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Instant;

use anyhow::{Result, ensure};
use dwcp_benches::emulated_link::{EmulatedLink, FIRST, SECOND, rsync_daemon_at};
use dwcp_benches::scratch::Scratch;
use dwcp_testkit::Process;
use dwcp_wan::Namespace;

/// The namespaces of the sender, at [`FIRST`], and of the receiver, at [`SECOND`].
#[derive(Clone, Copy)]
pub(crate) struct Ends<'a> {
    pub(crate) sender: &'a Namespace,
    pub(crate) receiver: &'a Namespace,
}

impl<'a> Ends<'a> {
    pub(crate) fn of(link: &'a EmulatedLink) -> Self {
        Self { sender: link.first(), receiver: link.second() }
    }

    pub(crate) fn time(self, command: &mut Command) -> Result<f64> {
        nix::unistd::sync();
        let start = Instant::now();
        let output = self.sender.run(|| command.stdin(Stdio::null()).output())?;
        ensure!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(start.elapsed().as_secs_f64())
    }
}

/// Two namespaces that a veth pair connects.
pub(crate) struct Veth([Namespace; 2]);

impl Veth {
    pub(crate) fn create() -> Result<Self> {
        let [sender, receiver] = [Namespace::new()?, Namespace::new()?];
        receiver.run(|| {
            let thread = nix::unistd::gettid();
            sender.ip(&format!("link add wan0 type veth peer name wan0 netns {thread}"))
        })?;
        for (end, address) in [(&sender, FIRST), (&receiver, SECOND)] {
            end.ip(&format!("address add {address}/24 dev wan0"))?;
            end.ip("link set wan0 up")?;
        }
        Ok(Self([sender, receiver]))
    }

    pub(crate) fn ends(&self) -> Ends<'_> {
        Ends { sender: &self.0[0], receiver: &self.0[1] }
    }
}

/// An rsync daemon at the receiver.
pub(crate) struct Rsync<'a> {
    ends: Ends<'a>,
    pub(crate) directory: PathBuf,
    _daemon: Process,
}

impl<'a> Rsync<'a> {
    pub(crate) fn start(ends: Ends<'a>, scratch: &Scratch) -> Result<Self> {
        let (daemon, directory) = rsync_daemon_at(ends.receiver, scratch, 873)?;
        Ok(Self { ends, directory, _daemon: daemon })
    }

    /// Runs `rsync -a` into a subdirectory of the module, and returns the seconds that it took.
    pub(crate) fn send(&self, source: &Path, to: &str, flags: &[&str]) -> Result<f64> {
        let target = format!("rsync://{SECOND}/data/{to}");
        self.ends.time(Command::new("rsync").arg("-a").args(flags).arg(source).arg(target))
    }
}
