//! Locates a node's configuration in the same way as the daemons, for the commands that validate or need it. The config
//! crate does the parsing.
use std::path::{Path, PathBuf};

use dwcp_api::ConfigDocument;
use dwcp_config::{Changes, Config, Diagnostics, Layer, Loaded, OVERRIDES_NAME, Overrides};
use serde_json::Value;

use crate::context::Context;
use crate::exit::{CliError, Code};

/// `file`, else `$DWCP_CONFIG`, else the first default location that exists.
pub(crate) fn locate(file: Option<&Path>) -> Option<PathBuf> {
    dwcp_config::locate(file, std::env::var_os("DWCP_CONFIG").map(Into::into))
}

/// The effective configuration of a node, limited to the keys that this version knows.
pub(crate) fn values_of(document: &ConfigDocument) -> Option<Config> {
    // JSON is valid YAML, and files may use full dotted key names.
    dwcp_config::parse_known(&document.config.to_string(), "the running node").ok().map(|(config, _)| config)
}

/// A node's configuration file and the overrides set by command. The file may refer to a peer that was added by
/// command. Any other file is validated without overrides.
#[derive(Debug, Default)]
pub(crate) struct Node {
    file: Option<PathBuf>,
    set: Overrides,
    state: Option<PathBuf>,
}

impl Node {
    /// Finds the local node's configuration: from the daemon if it is running, otherwise from `state`.
    pub(crate) async fn find(context: &Context, state: &Path) -> Self {
        // A daemon given by --addr may be on another host.
        let client = if context.has_address() { None } else { context.client().ok() };
        let document = match client {
            Some(client) => client.config_with_origins().await.ok(),
            None => None,
        };
        Self::new(document.as_ref(), state)
    }

    /// Like [`Node::find`], with the daemon's response already fetched.
    pub(crate) fn new(document: Option<&ConfigDocument>, state: &Path) -> Self {
        let source = document.and_then(|document| document.source.as_ref());
        let file = source.map(|source| source.as_path().to_owned()).or_else(|| locate(None));
        Self {
            file,
            set: document.and_then(added).unwrap_or_else(|| stored_overrides(state)),
            state: Some(state.to_owned()),
        }
    }

    /// The configuration of a node that is about to start with this file and state directory.
    pub(crate) fn starting(file: Option<&Path>, state: &Path) -> Self {
        Self { file: locate(file), set: stored_overrides(state), state: Some(state.to_owned()) }
    }

    /// Loads `file`, or else the node's own, together with this process's environment.
    pub(crate) fn load(&self, file: Option<&Path>) -> Result<Loaded, Diagnostics> {
        // Variables that are not UTF-8 cannot name a key.
        let environment = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
        let (own, file) = (self.file.as_deref(), file.or(self.file.as_deref()));
        let real = |file: Option<&Path>| file.and_then(|file| file.canonicalize().ok());
        let nothing = Overrides::default();
        let values = if real(file) == real(own) { &self.set } else { &nothing };
        dwcp_config::load_for_node(
            file,
            self.state.as_deref(),
            &[Layer { values, name: OVERRIDES_NAME }],
            environment,
        )
    }

    /// Whether this user lacks permission to read the files that [`Node::load`] needs.
    pub(crate) fn is_closed(&self, file: Option<&Path>) -> bool {
        file.or(self.file.as_deref()).is_some_and(dwcp_config::is_unreadable)
    }

    /// Like [`Node::load`], for commands that need a valid configuration.
    pub(crate) fn require(&self, file: Option<&Path>) -> Result<Loaded, CliError> {
        self.load(file).map_err(|findings| {
            let count = findings.0.len();
            let what = if count == 1 { "an error".to_owned() } else { format!("{count} errors") };
            CliError::new(Code::Configuration, format!("the configuration has {what}\n{findings}"))
        })
    }
}

/// The keys, peers and exports that were set by command on a running node. `None` if the node does not report the
/// origin of each entry, which happens while it uses its last good configuration.
fn added(document: &ConfigDocument) -> Option<Overrides> {
    let origins = document.origins.as_ref()?;
    let mut added = Changes::new();
    for key in dwcp_config::KEYS {
        if origins.get(key.name).is_some_and(|origin| Path::new(origin).ends_with(OVERRIDES_NAME))
            && let Some(value) = document.config.get(key.name)
            // The node has validated a secret, and does not show it.
            && value != dwcp_config::MASK
        {
            let text = match value.as_array() {
                Some(items) => items.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(","),
                None => dwcp_config::text_of(key.name, value),
            };
            added.insert(key.name.to_owned(), Some(text));
        }
    }
    for list in ["peers", "exports", "schedules"] {
        for entry in document.config[list].as_array().into_iter().flatten() {
            let mut entry = entry.as_object()?.clone();
            let key = format!("{list}.{}", entry.remove("name")?.as_str()?);
            if Path::new(origins.get(&key)?).ends_with(OVERRIDES_NAME) {
                added.insert(key, Some(Value::from(entry).to_string()));
            }
        }
    }
    Some(Overrides::default().with(&added))
}

/// The overrides stored in a state directory, or none if they are unreadable.
fn stored_overrides(state: &Path) -> Overrides {
    dwcp_config::read_overrides(&state.join(OVERRIDES_NAME)).unwrap_or_default()
}
