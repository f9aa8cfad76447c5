//! Reaches a node's models through control, or through the state directory if control is not running.
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use dwcp_api::client::Client;
use dwcp_api::{LearnedComponent, ModelBytes, ModelImport, ModelList};
use dwcp_inference::catalog::AnyModel;
use dwcp_inference::model::Component;
use dwcp_models::{ChangeError, ModelDirectory};

use crate::context::Context;
use crate::exit::{CliError, Code};

/// Where the models are accessed: through control, or in the state directory.
pub(super) enum Node {
    Running(Box<Client>),
    Stopped(ModelDirectory),
}

/// A change of a component's models.
#[derive(Clone, Copy)]
pub(super) enum Change<'a> {
    Propose(&'a AnyModel),
    Activate(&'a AnyModel),
    Promote(Component),
    RollBack(Component),
}

impl Node {
    pub(super) fn open(context: &Context, state_dir: &Path) -> Result<Self, CliError> {
        if !context.is_stopped() {
            return Ok(Self::Running(Box::new(context.client()?)));
        }
        let directory = ModelDirectory::new(state_dir);
        if is_closed(&directory) {
            let message = format!("the node is not running, and you may not read {}", state_dir.display());
            return Err(CliError::new(Code::Permission, message).with_hint("use sudo"));
        }
        context.note(&format!("the node is not running; using {}", directory.path().display()));
        Ok(Self::Stopped(directory))
    }

    /// Describes one component or all.
    pub(super) async fn list(&self, only: Option<Component>) -> Result<ModelList, CliError> {
        let mut list = match self {
            Self::Running(client) => client.models().await?,
            Self::Stopped(directory) => {
                let components = Component::ALL.map(|component| describe_stopped(directory, component));
                ModelList { schema: ModelList::SCHEMA, components: components.into() }
            }
        };
        list.components.retain(|described| only.is_none_or(|only| described.component == only.name()));
        Ok(list)
    }

    /// A component's active model.
    pub(super) async fn active(&self, component: Component) -> Result<AnyModel, CliError> {
        let model = match self {
            Self::Running(client) => {
                let export = client.export_model(component.name()).await?;
                AnyModel::load_for(component, &export.file.0).map_err(|error| error.to_string())
            }
            Self::Stopped(directory) => directory.active(component).model,
        };
        model.map_err(|error| CliError::general(format!("the active model is unusable: {error}")))
    }

    /// Fails if a change cannot succeed, so that no training is wasted.
    pub(super) fn check_writable(&self) -> Result<(), CliError> {
        let Self::Stopped(directory) = self else { return Ok(()) };
        let state_dir = dwcp_sys::fs::parent(directory.path());
        let metadata = state_dir.metadata().map_err(|error| {
            CliError::new(Code::Unreachable, format!("no node state in {}: {error}", state_dir.display()))
                .with_hint("start the node, or specify its state directory with --state-dir DIR")
        })?;
        // The daemon could not replace files in a directory that another user created.
        if metadata.uid() != nix::unistd::geteuid().as_raw() {
            let message = format!("{} belongs to another user", state_dir.display());
            return Err(CliError::new(Code::Permission, message)
                .with_hint("start the node, or run this command as the node's user"));
        }
        Ok(())
    }

    /// Makes a change, and describes the component afterwards.
    pub(super) async fn change(&self, change: Change<'_>) -> Result<ModelList, CliError> {
        self.check_writable()?;
        let import = |model: &AnyModel, promote| ModelImport {
            file: ModelBytes(model.file().bytes().to_vec()),
            promote,
        };
        let directory = match self {
            Self::Stopped(directory) => directory,
            Self::Running(client) => {
                return Ok(match change {
                    Change::Propose(model) => client.import_model(&import(model, false)).await,
                    Change::Activate(model) => client.import_model(&import(model, true)).await,
                    Change::Promote(component) => client.promote_model(component.name()).await,
                    Change::RollBack(component) => client.roll_back_model(component.name()).await,
                }?);
            }
        };
        let (component, result) = match change {
            Change::Propose(model) => (model.component(), directory.propose(model)),
            Change::Activate(model) => (model.component(), directory.activate(model)),
            Change::Promote(component) => (component, directory.promote(component)),
            Change::RollBack(component) => (component, directory.roll_back(component)),
        };
        result.map_err(|error| {
            let code = if matches!(error, ChangeError::Write { .. }) { Code::General } else { Code::Refused };
            CliError::new(code, error.to_string())
        })?;
        self.list(Some(component)).await
    }
}

/// Whether this user may not look into the directory.
pub(super) fn is_closed(directory: &ModelDirectory) -> bool {
    directory
        .path()
        .join(".")
        .metadata()
        .is_err_and(|error| error.kind() == std::io::ErrorKind::PermissionDenied)
}

fn describe_stopped(directory: &ModelDirectory, component: Component) -> LearnedComponent {
    let models = [directory.active(component)].into_iter().chain(directory.inactive(component));
    LearnedComponent {
        component: component.name().to_owned(),
        mode: "unknown".to_owned(),
        source: "none".to_owned(),
        reason: "the node is not running".to_owned(),
        scored: 0,
        gain: None,
        fallbacks: Default::default(),
        models: models.map(|stored| stored.info()).collect(),
        training: None,
    }
}
