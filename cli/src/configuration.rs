//! Where this command finds a node's configuration, the same way as the daemons do. Used by whatever judges or needs
//! it; the reading itself is the config crate's.
use std::path::{Path, PathBuf};

use dwcp_api::ConfigDocument;
use dwcp_config::{Changes, Config, Findings, Layer, Loaded, OVERRIDES_NAME, Overrides};
use serde_json::Value;

use crate::context::Context;
use crate::exit::{Code, Failure};

/// `file`, else `$DWCP_CONFIG`, else the first of the usual places that exists.
pub(crate) fn locate(file: Option<&Path>) -> Option<PathBuf> {
    dwcp_config::locate(file, std::env::var_os("DWCP_CONFIG").map(Into::into))
}

/// The values that a node uses, as far as this version knows them.
pub(crate) fn values_of(said: &ConfigDocument) -> Option<Config> {
    // JSON is YAML, and a file may have keys with their whole names, too.
    dwcp_config::parse_known(&said.config.to_string(), "the running node").ok().map(|(config, _)| config)
}

/// A node's file, and what was set beside it by command: the file may speak of a peer that was added so. Any other file
/// is judged alone.
#[derive(Debug, Default)]
pub(crate) struct Node {
    file: Option<PathBuf>,
    set: Overrides,
}

impl Node {
    /// That of this host. It says itself what it uses while it runs, else `state` is looked into.
    pub(crate) async fn find(context: &Context, state: &Path) -> Self {
        // One that was named by its address may be another host's.
        let client = if context.has_address() { None } else { context.client().ok() };
        let said = match client {
            Some(client) => client.config_with_origins().await.ok(),
            None => None,
        };
        Self::new(said.as_ref(), state)
    }

    /// The same, where it was asked already.
    pub(crate) fn new(said: Option<&ConfigDocument>, state: &Path) -> Self {
        let source = said.and_then(|said| said.source.as_ref());
        let file = source.map(|source| source.as_path().to_owned()).or_else(|| locate(None));
        Self { file, set: said.and_then(added).unwrap_or_else(|| kept(state)) }
    }

    /// One that is to be started with this file and state directory.
    pub(crate) fn starting(file: Option<&Path>, state: &Path) -> Self {
        Self { file: locate(file), set: kept(state) }
    }

    /// Loads `file`, else the node's own, and this process's environment.
    pub(crate) fn load(&self, file: Option<&Path>) -> Result<Loaded, Findings> {
        // Variables that are not UTF-8 cannot mean a key.
        let environment = std::env::vars_os()
            .filter_map(|(name, value)| Some((name.into_string().ok()?, value.into_string().ok()?)));
        let (own, file) = (self.file.as_deref(), file.or(self.file.as_deref()));
        let real = |file: Option<&Path>| file.and_then(|file| file.canonicalize().ok());
        let nothing = Overrides::default();
        let values = if real(file) == real(own) { &self.set } else { &nothing };
        dwcp_config::load_with(file, &[Layer { values, name: OVERRIDES_NAME }], environment)
    }

    /// Whether this user may not read what [`Node::load`] would.
    pub(crate) fn is_closed(&self, file: Option<&Path>) -> bool {
        file.or(self.file.as_deref()).is_some_and(dwcp_config::is_closed)
    }

    /// As [`Node::load`], for commands that need a valid one.
    pub(crate) fn require(&self, file: Option<&Path>) -> Result<Loaded, Failure> {
        self.load(file).map_err(|findings| {
            let count = findings.0.len();
            let what = if count == 1 { "a mistake".to_owned() } else { format!("{count} mistakes") };
            Failure::new(Code::Configuration, format!("the configuration has {what}\n{findings}"))
        })
    }
}

/// The keys, peers and exports that were set by command on a running node. `None` if the node does not report the
/// origin of each entry, which happens while it uses its last good configuration.
fn added(said: &ConfigDocument) -> Option<Overrides> {
    let origins = said.origins.as_ref()?;
    let mut added = Changes::new();
    for key in dwcp_config::KEYS {
        if origins.get(key.name).is_some_and(|origin| Path::new(origin).ends_with(OVERRIDES_NAME))
            && let Some(value) = said.config.get(key.name)
        {
            let text = match value.as_array() {
                Some(items) => items.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(","),
                None => dwcp_config::text_of(key.name, value),
            };
            added.insert(key.name.to_owned(), Some(text));
        }
    }
    for list in ["peers", "exports"] {
        for entry in said.config[list].as_array().into_iter().flatten() {
            let mut entry = entry.as_object()?.clone();
            let key = format!("{list}.{}", entry.remove("name")?.as_str()?);
            if Path::new(origins.get(&key)?).ends_with(OVERRIDES_NAME) {
                added.insert(key, Some(Value::from(entry).to_string()));
            }
        }
    }
    Some(Overrides::default().with(&added))
}

/// What a state directory has kept. Who may not look there does without.
fn kept(state: &Path) -> Overrides {
    dwcp_config::read_overrides(&state.join(OVERRIDES_NAME)).unwrap_or_default()
}
