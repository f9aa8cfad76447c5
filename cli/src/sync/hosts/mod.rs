//! Supplies the facts about other hosts that `dwcp-rsync` needs for a plan.
mod peers;
mod remote_list;

use std::fs::File;

use dwcp_rsync::{Hosts, SshPlan};

use crate::context::Context;
use crate::exit::CliError;

impl Hosts for Context {
    async fn is_peer(&self, name: &str) -> Result<bool, CliError> {
        peers::is_peer(self, name).await
    }

    async fn read_list(&self, ssh: &SshPlan, path: &[u8]) -> Result<File, CliError> {
        remote_list::read(self, ssh, path).await
    }
}
