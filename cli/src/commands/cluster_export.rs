//! The export that an invitation to a cluster asks for: `cluster token --export` and `cluster join --directory`.
use dwcp_api::client::Client;
use dwcp_api::{
    ClusterAttributes, ClusterInvitationQuery, ClusterRoster, InvitationText, RequestedExport, paths,
};
use serde_json::{Value, json};

use super::export_directory::{ExportDirectory, IfMissing};
use crate::context::Context;
use crate::exit::CliError;
use crate::output::{plain, quoted};

/// Makes an invitation ask for an export to which this member may write.
pub(super) fn request(
    attributes: &mut ClusterAttributes,
    export: String,
    roster: &ClusterRoster,
) -> Result<(), CliError> {
    dwcp_config::check_name(&export).map_err(|why| CliError::usage(format!("--export: {}", plain(&why))))?;
    let own = roster.members.iter().find(|member| member.replica == roster.replica);
    let own = own.ok_or_else(|| CliError::general("this node is no longer a member"))?;
    attributes.labels.insert(RequestedExport::NAME_LABEL.to_owned(), export);
    attributes.labels.insert(RequestedExport::WRITER_LABEL.to_owned(), own.name.clone());
    Ok(())
}

/// An export that is added once the node has joined. Only then has the cluster verified the invitation.
pub(super) struct PendingExport {
    export: RequestedExport,
    /// `None` if the operator has named no directory, and so has not agreed to the export.
    directory: Option<ExportDirectory>,
    /// The export of an earlier join, which stays as it is.
    exists: bool,
}

impl PendingExport {
    /// Checks everything that it can before the join uses the invitation up.
    pub(super) async fn prepare(
        context: &Context,
        client: &Client,
        token: &str,
        directory: Option<&str>,
    ) -> Result<Option<Self>, CliError> {
        let directory =
            directory.map(|path| ExportDirectory::open(context, path, IfMissing::Create)).transpose()?;
        let path = directory.as_ref().map(|directory| directory.path.clone());
        let query = ClusterInvitationQuery { token: InvitationText(token.to_owned()), directory: path };
        let terms = client.cluster_invitation_terms(&query).await;
        let Some(directory) = directory else {
            // The join reports a damaged invitation.
            let export = terms.ok().and_then(|terms| terms.export);
            return Ok(export.map(|export| Self { export, directory: None, exists: false }));
        };
        let export = terms?.export.filter(is_valid).ok_or_else(|| {
            CliError::usage("--directory needs an invitation that asks for an export, and this one does not")
                .with_hint("create one with `dwcp cluster token --export NAME`, or join without --directory")
        })?;
        if let Some(obstacle) = directory.obstacle(context, "write") {
            return Err(obstacle);
        }
        let config = client.config().await?.config;
        let existing =
            config["exports"].as_array().into_iter().flatten().find(|it| it["name"] == *export.name);
        let is_same = |it: &Value| {
            it["path"] == *directory.path && it["members"] == *export.writer && it["access"] != "read"
        };
        if existing.is_some_and(|it| !is_same(it)) {
            let failure =
                CliError::usage(format!("this node already has another export named {}", export.name));
            return Err(failure.with_hint("join without --directory, or remove that export first"));
        }
        Ok(Some(Self { exists: existing.is_some(), export, directory: Some(directory) }))
    }

    /// Whether [`Self::add`] would add an export or keep a new directory.
    pub(super) fn is_change(&self) -> bool {
        self.directory.as_ref().is_some_and(|directory| !self.exists || directory.is_created())
    }

    pub(super) async fn add(self, context: &Context, client: &Client) -> Result<(), CliError> {
        let RequestedExport { name, writer } = &self.export;
        let command = |path: &str| {
            format!(
                "dwcp exports add {} {path} --create --access write --members {}",
                quoted(name),
                quoted(writer)
            )
        };
        let Some(directory) = self.directory else {
            context
                .note(&format!("{} asks for a directory to write to; to give it one, run:", plain(writer)));
            context.note(&format!("  {}", command("DIRECTORY")));
            return Ok(());
        };
        let path = directory.path.clone();
        directory.keep(context);
        let entry = json!({"path": path, "access": "write", "peers": [], "members": writer});
        if !self.exists {
            client.set_entry(paths::EXPORT_PATTERN, name, Some(&entry)).await.map_err(|error| {
                let hint = format!(
                    "this node has joined, but lacks the export; add it with: {}",
                    command(&quoted(&path))
                );
                super::config::as_configuration(error).with_hint(hint)
            })?;
        }
        context.note(&format!("{writer} may write to {}, as the export {name}", plain(&path)));
        Ok(())
    }
}

/// The writer must be one member's name, and no selector of several.
fn is_valid(export: &RequestedExport) -> bool {
    dwcp_config::check_name(&export.name).is_ok()
        && dwcp_config::is_selector_word(&export.writer)
        && export.writer != "all"
}
