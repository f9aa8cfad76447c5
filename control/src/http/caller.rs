//! The authenticated caller, which the middleware attaches to a request.
use dwcp_api::Role;

/// How the caller was authenticated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum AuthMethod {
    /// As a user of this host.
    Local,
    ApiKey,
    Token,
    Certificate,
    /// Not authenticated.
    Nothing,
}

/// How much a route that admits callers without a role may say. The middleware attaches it to every request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) enum Audience {
    /// The caller has no role. It gets states, counts and kinds of cause, but no path and no message.
    #[default]
    Public,
    /// The caller has at least the role `read`.
    Reader,
}

/// The identity of a caller.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Caller {
    /// For the audit log.
    pub(crate) name: String,
    /// The rate limiter's key.
    pub(crate) client: String,
    pub(crate) auth_method: AuthMethod,
    pub(crate) role: Option<Role>,
    /// Why authentication failed, if there is a more specific reason than missing credentials.
    pub(crate) why: Option<String>,
}

impl Caller {
    pub(crate) fn anonymous(name: impl Into<String>) -> Self {
        let name = name.into();
        Self { client: name.clone(), name, auth_method: AuthMethod::Nothing, role: None, why: None }
    }

    pub(crate) fn authenticated(name: String, auth_method: AuthMethod, role: Role) -> Self {
        Self { client: name.clone(), name, auth_method, role: Some(role), why: None }
    }

    /// Whether the caller's jobs must stay away from the node's own files. Those would make it an administrator.
    pub(crate) fn is_restricted(&self) -> bool {
        self.role != Some(Role::Admin)
    }

    pub(crate) fn audience(&self) -> Audience {
        if self.role.is_some() { Audience::Reader } else { Audience::Public }
    }

    pub(crate) fn with_reason(self, why: impl Into<String>) -> Self {
        Self { why: Some(why.into()), ..self }
    }
}
