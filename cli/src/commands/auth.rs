//! `dwcp auth` and `dwcp audit`: API keys, tokens and the audit log.
use dwcp_api::{AuditEntry, AuditQuery, KeyRequest, KeyStats, Role, TokenRequest};

use crate::arguments::{AuthKey, RoleName, TokenArguments};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::table::{Align, Table};

pub(super) async fn keys(context: &Context, command: AuthKey) -> Result<Code, CliError> {
    let client = context.client()?;
    match command {
        AuthKey::Create { name, role, ttl } => {
            let request = KeyRequest { name, role: role.into(), ttl_seconds: ttl.map(|ttl| ttl.as_secs()) };
            let created = client.create_api_key(&request).await?;
            if context.json {
                output::json(&created)?;
            } else {
                output::result(&format!("{}\n", plain(&created.key)))?;
                context.note(
                    "this is the only time that the key is shown; use it as `Authorization: Bearer KEY`",
                );
                context.note(&format!("to undo: dwcp auth key revoke {}", plain(&created.figures.id)));
            }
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
