//! Environment variables that look as if they configured the node but do not. The loader warns of each by name; their
//! values may be secret and are never shown.
use crate::keys::KEYS;
use crate::model::{Config, StateBackend};
use crate::suggest::nearest;

/// What to use instead of a variable that sets no key, or `None` if the variable is not meant for the configuration.
pub(crate) fn instead(variable: &str, config: &Config) -> Option<String> {
    let is_postgres = config.state.backend == StateBackend::Postgres;
    let advice = match variable {
        "GOGC" | "GOMEMLIMIT" => "it tunes Go programs; use `dataplane.buffer_memory`",
        "GOMAXPROCS" => "it tunes Go programs; use `dataplane.workers`",
        "PGPASSWORD" | "PGPASSFILE" if is_postgres => "use `state.postgres_password_file`",
        _ if is_postgres && LIBPQ.iter().any(|prefix| variable.starts_with(prefix)) => {
            "put the parameter in `state.postgres_url`"
        }
        _ => return Some(format!("did you mean `{}`?", intended(variable)?)),
    };
    Some(advice.to_owned())
}

/// The variable that a misspelled `DWCP_…` name was probably meant to be. Other names with that prefix are ignored,
/// because container runtimes derive variables such as `DWCP_SERVICE_HOST` from the name of a service.
fn intended(variable: &str) -> Option<String> {
    if KNOWN.contains(&variable) {
        return None;
    }
    let name = variable.strip_prefix("DWCP_")?;
    let words = name.to_lowercase().replace("__", "_");
    let is_whole = |key: &&str| key.replace('.', "_") == words;
    let is_leaf = |key: &&str| key.rsplit('.').next() == Some(words.as_str());
    let keys = || KEYS.iter().map(|key| key.name);
    if let Some(key) = keys().find(is_whole).or_else(|| keys().find(is_leaf)) {
        return Some(format!("DWCP__{}", key.to_uppercase().replace('.', "__")));
    }
    let known = KNOWN.iter().filter_map(|known| known.strip_prefix("DWCP_"));
    nearest(name, known).map(|near| format!("DWCP_{near}"))
}

/// Variables that one of the programs reads.
const KNOWN: [&str; 12] = [
    "DWCP_CONFIG",
    "DWCP_CREDENTIALS",
    "DWCP_ENV",
    "DWCP_LOG_LEVEL",
    "DWCP_MODE",
    "DWCP_RUNTIME_DIR",
    "DWCP_SOCKET",
    "DWCP_STATE_DIR",
    "DWCP_SYNC_PORTS",
    "DWCP_SYNC_ROUTE",
    "DWCP_SYNC_STORAGE_CONCURRENCY",
    "DWCP_TRUST",
];
/// Prefixes of the variables from which libpq takes connection parameters.
const LIBPQ: [&str; 7] =
    ["PGHOST", "PGPORT", "PGUSER", "PGDATABASE", "PGSSL", "PGCHANNELBINDING", "PGSERVICE"];
