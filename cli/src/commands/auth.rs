//! `dwcp auth` and `dwcp audit`: API keys, tokens and the audit log.
use std::time::SystemTime;

use dwcp_api::client::Client;
use dwcp_api::{
    Applied, AuditEntry, AuditQuery, KeyCreated, KeyRequest, KeyStats, Role, SchemaName, Timestamp,
    TokenRequest,
};
use serde::Serialize;

use crate::applied;
use crate::arguments::{AuthKey, RoleName, TokenArguments};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::table::{Align, Table};
use crate::units;

pub(super) async fn keys(context: &Context, command: AuthKey) -> Result<Code, CliError> {
    let client = context.client()?;
    match command {
        AuthKey::Create { name, role, ttl, if_missing } => {
            let request = KeyRequest { name, role: role.into(), ttl_seconds: ttl.map(|ttl| ttl.as_secs()) };
            let existing = if if_missing { existing_key(&client, &request).await? } else { None };
            create_key(context, &client, &request, existing).await?;
        }
        AuthKey::List => {
            let list = client.api_keys().await?;
            if context.json {
                output::json(&list)?;
            } else if list.keys.is_empty() {
                context.note("no keys: create one with `dwcp auth key create`");
            } else {
                output::result(&table(&list.keys))?;
            }
        }
        AuthKey::Revoke { id } => {
            let list = client.revoke_api_key(&id).await?;
            if context.json {
                output::json(&list)?;
            }
            context.note(&format!("{}: revoked", plain(&id)));
        }
    }
    Ok(Code::Ok)
}

/// Output of `auth key create --json`.
#[derive(Serialize)]
struct KeyResult {
    schema: SchemaName,
    /// The node does not know the secret of an existing key.
    #[serde(skip_serializing_if = "Option::is_none")]
    key: Option<String>,
    #[serde(flatten)]
    stats: KeyStats,
}

/// Creates a key, unless an `existing` one fulfils the request.
async fn create_key(
    context: &Context,
    client: &Client,
    request: &KeyRequest,
    existing: Option<KeyStats>,
) -> Result<(), CliError> {
    let result = match existing {
        Some(stats) => Applied::unchanged(KeyResult { schema: KeyCreated::SCHEMA, key: None, stats }),
        None => {
            let KeyCreated { schema, key, figures } = client.create_api_key(request).await?;
            Applied::changed(KeyResult { schema, key: Some(key), stats: figures })
        }
    };
    let KeyResult { key, stats, .. } = &result.document;
    applied::report(context, &result, &format!("{} already has the key {}", stats.name, stats.id), |_| {
        output::result(&format!("{}\n", plain(key.as_deref().unwrap_or_default())))?;
        context.note("this is the only time that the key is shown; use it as `Authorization: Bearer KEY`");
        context.note(&format!("to undo: dwcp auth key revoke {}", plain(&stats.id)));
        Ok(())
    })
}

/// The unexpired key that has the request's name and terms. It is an error if the keys with that name have other terms.
async fn existing_key(client: &Client, request: &KeyRequest) -> Result<Option<KeyStats>, CliError> {
    let now = Timestamp::from(SystemTime::now());
    let mut keys = client.api_keys().await?.keys;
    keys.retain(|key| key.name == request.name && key.expires_at.is_none_or(|at| at > now));
    let lifetime_s = |key: &KeyStats| {
        key.expires_at.map(|at| at.unix_ms().saturating_sub(key.created_at.unix_ms()) / 1000)
    };
    // During a rotation, several keys have one name.
    if let Some(same) =
        keys.iter().find(|key| key.role == request.role && lifetime_s(key) == request.ttl_seconds)
    {
        return Ok(Some(same.clone()));
    }
    let Some(other) = keys.first() else { return Ok(None) };
    let difference = if other.role == request.role {
        let [present, wanted] = [lifetime_s(other), request.ttl_seconds]
            .map(|seconds| seconds.map_or_else(|| "unlimited".to_owned(), units::seconds));
        format!("its lifetime is {present} instead of {wanted}")
    } else {
        format!("its role is {} instead of {}", other.role.name(), request.role.name())
    };
    let (name, id) = (plain(&other.name), plain(&other.id));
    Err(CliError::new(Code::Refused, format!("{name} already has the key {id}, but {difference}")).with_hint(
        format!("run `dwcp auth key revoke {id}` first, or omit --if-missing to add a second key"),
    ))
}

/// Prints only the token on stdout, so that a script can capture it.
pub(super) async fn token(context: &Context, arguments: TokenArguments) -> Result<Code, CliError> {
    let TokenArguments { name, role, ttl } = arguments;
    let request = TokenRequest { name, role: role.into(), ttl_seconds: ttl.map(|ttl| ttl.as_secs()) };
    let issued = context.client()?.issue_token(&request).await?;
    if context.json {
        output::json(&issued)?;
    } else {
        output::result(&format!("{}\n", plain(&issued.token)))?;
        context.note(&format!("valid until {}; use it as `Authorization: Bearer TOKEN`", issued.expires_at));
        context.note("to undo: dwcp auth rotate, which invalidates all tokens");
    }
    Ok(Code::Ok)
}

pub(super) async fn rotate(context: &Context) -> Result<Code, CliError> {
    let list = context.client()?.rotate_token_keys().await?;
    if context.json {
        output::json(&list)?;
    }
    context.note("all previously issued tokens are now invalid");
    Ok(Code::Ok)
}

impl From<RoleName> for Role {
    fn from(name: RoleName) -> Self {
        match name {
            RoleName::Read => Self::Read,
            RoleName::Operate => Self::Operate,
            RoleName::Admin => Self::Admin,
        }
    }
}

fn table(keys: &[KeyStats]) -> String {
    let columns = [
        ("ID", Align::Left),
        ("ROLE", Align::Left),
        ("CREATED", Align::Left),
        ("EXPIRES", Align::Left),
        ("NAME", Align::Left),
    ];
    let mut table = Table::new(&columns).dropping(&["CREATED"]);
    for key in keys {
        let expires = key.expires_at.map_or_else(|| "never".to_owned(), |at| at.to_string());
        table.row([
            plain(&key.id),
            key.role.name().to_owned(),
            key.created_at.to_string(),
            expires,
            plain(&key.name),
        ]);
    }
    table.render()
}

pub(super) async fn audit(context: &Context, query: &AuditQuery) -> Result<Code, CliError> {
    let list = context.client()?.audit(query).await?;
    if context.json {
        output::json(&list)?;
        return Ok(Code::Ok);
    }
    if list.entries.is_empty() {
        context.note("the audit log is empty");
    } else {
        output::result(&audit_table(&list.entries))?;
    }
    if let Some(cursor) = &list.next_cursor {
        context.note(&format!("for older entries, add --cursor={}", plain(cursor)));
    }
    Ok(Code::Ok)
}

fn audit_table(entries: &[AuditEntry]) -> String {
    let columns = [
        ("WHEN", Align::Left),
        ("WHO", Align::Left),
        ("ROLE", Align::Left),
        ("METHOD", Align::Left),
        ("STATUS", Align::Right),
        ("PATH", Align::Left),
        ("WHAT", Align::Left),
    ];
    let mut table = Table::new(&columns).dropping(&["ROLE", "METHOD", "PATH"]);
    for entry in entries {
        let (who, role, path) = (plain(&entry.who), plain(&entry.role), plain(&entry.path));
        table.row([
            entry.timestamp.to_string(),
            who,
            role,
            plain(&entry.method),
            entry.status.to_string(),
            path,
            plain(&entry.detail),
        ]);
    }
    table.render()
}
