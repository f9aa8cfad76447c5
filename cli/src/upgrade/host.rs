//! Performs the steps of an upgrade with dpkg, systemctl and the installed control.
use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::Path;
use std::process::{Command, Stdio};

use super::dpkg::{Dpkg, InstallError};
use super::procedure::Steps;
use super::saved::Saved;
use super::{health, package};
use crate::context::Context;
use crate::exit::CliError;
use crate::service::{self, CONTROL, DATAPLANE};

pub(super) struct Host<'a> {
    pub(super) context: &'a Context,
    pub(super) dpkg: &'a Dpkg,
    pub(super) previous: &'a Saved,
}

impl Steps for Host<'_> {
    fn note(&self, line: &str) {
        self.context.note(line);
    }

    fn install(&mut self, package: &Path) -> Result<(), InstallError> {
        self.dpkg.install(package)
    }

    fn install_previous(&mut self) -> Result<(), CliError> {
        let result = self.dpkg.install(&self.previous.package());
        result.map_err(|(InstallError::Unchanged(error) | InstallError::Incomplete(error))| error)
    }

    fn start_daemons(&mut self) -> Result<(), CliError> {
        service::systemctl(&["start", "--no-block", CONTROL, DATAPLANE]).map(drop)
    }

    fn stop_control(&mut self) -> Result<(), CliError> {
        service::systemctl(&["stop", CONTROL]).map(drop)
    }

    fn downgrade_database(&mut self) -> Result<(), CliError> {
        let schema = self.previous.record.schema.to_string();
        let output = service::run(control()?.args(["--downgrade", &schema]))?;
        output.lines().for_each(|line| self.note(line));
        Ok(())
    }

    fn restore_backup(&mut self) -> Result<(), CliError> {
        let path = self.previous.backup();
        let backup = File::open(&path).map_err(service::file_error(&path))?;
        let mut control = control()?;
        let status = control.args(["--backup", "restore"]).stdin(backup).stdout(Stdio::null()).status();
        match status {
            Ok(status) if status.success() => Ok(()),
            _ => Err(CliError::general(format!("cannot restore {}", path.display()))),
        }
    }

    async fn await_health(&mut self) -> Result<(), CliError> {
        self.start_daemons()?;
        health::wait(self.context, &self.previous.record.unhealthy).await
    }

    async fn is_control_up(&mut self) -> bool {
        match self.context.client() {
            Ok(client) => client.health().await.is_ok(),
            Err(_) => false,
        }
    }
}

/// The installed control, with the service's user and environment, and a time limit in case it hangs.
fn control() -> Result<Command, CliError> {
    let user = service::user()?;
    let environment = service::property(CONTROL, "Environment")?;
    let mut command = Command::new("/usr/bin/timeout");
    command.args(["--signal=KILL", "600", package::CONTROL]).current_dir("/").env_clear();
    command.envs(environment.split(' ').filter_map(|variable| variable.split_once('=')));
    command.uid(user.uid.as_raw()).gid(user.gid.as_raw()).process_group(0);
    Ok(command)
}
