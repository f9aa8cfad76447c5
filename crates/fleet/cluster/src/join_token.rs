//! Join tokens. A token holds a secret and the fingerprint of the member that issued it. The joining node uses the
//! fingerprint to authenticate that member. The token's text form is `dwcp1-` followed by 96 hexadecimal digits.
use std::fmt;
use std::str::FromStr;

use dwcp_sys::identity::Fingerprint;

use crate::text::from_hex;

/// A join token.
#[derive(Clone, PartialEq, Eq)]
pub struct JoinToken {
    pub(crate) secret: [u8; 16],
    pub(crate) fingerprint: Fingerprint,
}

impl fmt::Display for JoinToken {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(PREFIX)?;
        write!(formatter, "{}{}", hex::encode(self.secret), hex::encode(self.fingerprint.0))
    }
}

/// Omits the secret, to keep it out of logs.
impl fmt::Debug for JoinToken {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "token of {}", self.fingerprint)
    }
}

impl FromStr for JoinToken {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        const NO_TOKEN: &str = "a token starts with `dwcp2-`, or is `dwcp1-` and 96 hexadecimal digits, as `dwcp cluster token` prints it";
        let bytes: [u8; 48] = text.trim().strip_prefix(PREFIX).and_then(from_hex).ok_or(NO_TOKEN)?;
        let (mut secret, mut fingerprint) = ([0; 16], [0; 32]);
        secret.copy_from_slice(&bytes[..16]);
        fingerprint.copy_from_slice(&bytes[16..]);
        Ok(Self { secret, fingerprint: Fingerprint(fingerprint) })
    }
}

const PREFIX: &str = "dwcp1-";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tokens_round_trip_through_text() {
        let token = JoinToken { secret: [0xab; 16], fingerprint: Fingerprint([7; 32]) };
        let text = token.to_string();
        assert_eq!(text.parse(), Ok(token.clone()));
        assert_eq!(format!(" {text}\n").parse(), Ok(token));
        for wrong in
            ["", "dwcp1-", &text[6..], &text[..101], &text.replace('a', "g"), &text.replace("ab", "+b")]
        {
            assert!(wrong.parse::<JoinToken>().is_err(), "{wrong}");
        }
    }
}
