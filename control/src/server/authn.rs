//! Authenticates a request by its connection, client certificate, API key or token. Authorization is done in the
//! middleware.
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use axum::http::{HeaderMap, header};
use dwcp_abi::ipc::TUNNEL_TARGET_DSCP;
use dwcp_api::Role;
use dwcp_config::{LoopbackRole, Mechanism, Security, SubjectRole};

use crate::http::{AuthMethod, Caller, ServerHandle};

/// Where a request comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PeerKind {
    /// The Unix socket. Its file mode controls who can connect.
    Unix {
        /// The client's user ID.
        uid: u32,
    },
    /// Loopback TCP. The two addresses identify the client's socket, and thus its owner.
    Loopback {
        /// The client's address.
        client: SocketAddr,
        /// The listener's address.
        server: SocketAddr,
    },
    /// Another host, in plaintext.
    Remote {
        /// The client's address.
        ip: IpAddr,
    },
    /// Any host, over TLS.
    Secure {
        /// The client's address.
        ip: IpAddr,
    },
}

/// The names in a verified client certificate.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct CertificateNames {
    /// Set only if the subject has exactly one common name.
    pub(crate) common_name: Option<String>,
    pub(crate) dns_names: Vec<String>,
}

impl CertificateNames {
    /// Extracts the names from a verified certificate, skipping those that cannot be parsed.
    pub(crate) fn of(certificate: &[u8]) -> Option<Arc<Self>> {
        let (_, parsed) = x509_parser::parse_x509_certificate(certificate).ok()?;
        let mut names = parsed.subject().iter_common_name();
        let first = names.next().and_then(|name| name.as_str().ok()).map(str::to_owned);
        let common_name = if names.next().is_none() { first } else { None };
        let dns_names = crate::auth::certificates::dns_names(&parsed);
        Some(Arc::new(Self { common_name, dns_names }))
    }

    fn name(&self) -> String {
        let name = self.common_name.as_ref().or(self.dns_names.first());
        name.map_or_else(|| "without a name".into(), |name| crate::util::clean(name.as_bytes()))
    }
}

/// Determines the caller's name and role.
pub(crate) fn identify(
    server: &ServerHandle,
    kind: PeerKind,
    client_certificate: Option<&CertificateNames>,
    headers: &HeaderMap,
) -> Caller {
    let settings = server.node.settings();
    let security = &settings.config.security;
    match kind {
        PeerKind::Unix { uid } => local(Some(uid), Some(Role::Read)),
        PeerKind::Loopback { client, server } if security.trust_loopback => {
            let owner = dwcp_sys::sock_diag::owner(client, server).unwrap_or_default();
            if owner.dscp == TUNNEL_TARGET_DSCP {
                return Caller::anonymous("tunnel")
                    .with_reason("requests through a peer's tunnel are not trusted as local");
            }
            let others = match security.loopback_role {
                LoopbackRole::None => None,
                // A socket whose owner is unknown may change nothing. It could be a tunnel connection that was reset
                // after it sent its request.
                _ if owner.user.is_none() => Some(Role::Read),
                LoopbackRole::Read => Some(Role::Read),
                LoopbackRole::Operate => Some(Role::Operate),
                LoopbackRole::Admin => Some(Role::Admin),
            };
            local(owner.user, others)
        }
        PeerKind::Loopback { .. } => Caller::anonymous("loopback"),
        PeerKind::Remote { ip } => Caller::anonymous(ip.to_string()),
        PeerKind::Secure { ip } => {
            let anonymous = Caller::anonymous(ip.to_string());
            match headers.get(header::AUTHORIZATION) {
                // An Authorization header takes precedence, even if it is invalid and the certificate would have
                // sufficed.
                Some(value) => match value.to_str().ok().and_then(bearer) {
                    Some(text) => {
                        by_bearer(server, security, text).unwrap_or_else(|why| anonymous.with_reason(why))
                    }
                    None => anonymous.with_reason("Authorization must be `Bearer` and an API key or a token"),
                },
                None => match client_certificate {
                    Some(client_certificate) => by_certificate(security, client_certificate)
                        .unwrap_or_else(|why| anonymous.with_reason(why)),
                    None if security.mechanisms.0 == [Mechanism::MutualTls] => {
                        anonymous.with_reason(ONLY_CERTIFICATES)
                    }
                    None => anonymous,
                },
            }
        }
    }
}

/// A local user. Root and control's own user are admins; other users get the role `others`.
fn local(uid: Option<u32>, others: Option<Role>) -> Caller {
    let is_ours = uid.is_some_and(|uid| uid == 0 || uid == nix::unistd::geteuid().as_raw());
    let name = uid.map_or_else(|| "loopback".to_owned(), |uid| format!("uid {uid}"));
    let role = if is_ours { Some(Role::Admin) } else { others };
    Caller { auth_method: AuthMethod::Local, role, ..Caller::anonymous(name) }
}

fn role(configured: SubjectRole) -> Role {
    match configured {
        SubjectRole::Read => Role::Read,
        SubjectRole::Operate => Role::Operate,
        SubjectRole::Admin => Role::Admin,
    }
}

fn bearer(text: &str) -> Option<&str> {
    let (scheme, rest) = text.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| rest.trim())
}

/// Tokens contain dots and API keys do not. The error does not reveal why a key was rejected.
fn by_bearer(server: &ServerHandle, security: &Security, text: &str) -> Result<Caller, String> {
    let is_enabled = |mechanism| security.mechanisms.0.contains(&mechanism);
    let now_ms = server.node.now().unix_ms;
    if text.contains('.') {
        if !is_enabled(Mechanism::Jwt) {
            return Err("tokens are disabled (security.authentication.mechanism)".into());
        }
        let result = crate::util::lock(&server.keyring).verify(text, &server.node.node_id, now_ms);
        let claims = result.map_err(|error| format!("invalid token: {error}"))?;
        let caller = Caller::authenticated(
            format!("token {} {}", claims.sub, claims.jti),
            AuthMethod::Token,
            claims.role,
        );
        return Ok(Caller { client: format!("token {}", claims.sub), ..caller });
    }
    if !is_enabled(Mechanism::ApiKey) {
        return Err("API keys are disabled (security.authentication.mechanism)".into());
    }
    let state = server.node.lock();
    let key = state.keys.verify(text, now_ms).ok_or("invalid API key")?;
    // Several keys may have one name, so the ID follows it.
    Ok(Caller::authenticated(format!("key {} {}", key.name, key.id), AuthMethod::ApiKey, key.role))
}

fn by_certificate(security: &Security, client_certificate: &CertificateNames) -> Result<Caller, String> {
    if !security.mechanisms.0.contains(&Mechanism::MutualTls) {
        return Err("certificates are disabled (security.authentication.mechanism)".into());
    }
    let rules = &security.allowed_subjects;
    match dwcp_config::subject_role(
        rules,
        client_certificate.common_name.as_deref(),
        &client_certificate.dns_names,
    ) {
        Some(found) => Ok(Caller::authenticated(
            format!("certificate {}", client_certificate.name()),
            AuthMethod::Certificate,
            role(found),
        )),
        None => Err(format!(
            "the certificate of {} is not mapped to a role (security.authentication.allowed_subjects)",
            client_certificate.name()
        )),
    }
}

const ONLY_CERTIFICATES: &str = "this node accepts only client certificates (security.authentication.mechanism), and \
    requests them only if security.enable_mtls is on";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bearer_scheme_is_case_insensitive_and_needs_a_space() {
        assert_eq!(bearer("Bearer abc"), Some("abc"));
        assert_eq!(bearer("bEARER  abc "), Some("abc"));
        for text in ["", "Bearer", "Bearerabc", "Basic abc", "abc"] {
            assert_eq!(bearer(text), None, "{text}");
        }
    }

    #[test]
    fn names_are_extracted_from_a_certificate() {
        let mut params = rcgen::CertificateParams::new(["node-1.example".to_owned()]).unwrap();
        params.distinguished_name.push(rcgen::DnType::CommonName, "node-1");
        let key = rcgen::KeyPair::generate().unwrap();
        let client_certificate = CertificateNames::of(params.self_signed(&key).unwrap().der()).unwrap();
        assert_eq!(client_certificate.common_name.as_deref(), Some("node-1"));
        assert_eq!(client_certificate.dns_names, ["node-1.example"]);
        assert_eq!(CertificateNames::of(b"nothing"), None);
    }
}
