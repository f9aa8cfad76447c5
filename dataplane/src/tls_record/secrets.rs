//! A lane's traffic secrets, converted from the form in which rustls exports them. The connector creates them and a
//! worker consumes them. No keys are derived here.
use rustls::{ConnectionTrafficSecrets, ExtractedSecrets};

use super::cipher::{Key, Library};
use super::{RecordError, Sequence};

/// The supported cipher suites.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Suite {
    /// `TLS_AES_128_GCM_SHA256`.
    Aes128Gcm,
    /// `TLS_AES_256_GCM_SHA384`.
    Aes256Gcm,
    /// `TLS_CHACHA20_POLY1305_SHA256`.
    ChaCha20Poly1305,
}

/// Key, IV and next sequence number of one direction. The key is wiped when this is dropped.
pub struct DirectionSecrets {
    suite: Suite,
    secrets: ConnectionTrafficSecrets,
    sequence: u64,
}

/// Both directions of a lane.
#[derive(Debug)]
pub struct LaneSecrets {
    /// Secrets for sending.
    pub send: DirectionSecrets,
    /// Secrets for receiving.
    pub receive: DirectionSecrets,
}

impl LaneSecrets {
    /// Converts the result of [`rustls::Connection::dangerous_extract_secrets`].
    ///
    /// # Errors
    /// [`RecordError::Library`] for an unsupported suite.
    pub fn from_extracted(extracted: ExtractedSecrets) -> Result<Self, RecordError> {
        Ok(Self {
            send: DirectionSecrets::from_traffic(extracted.tx.0, extracted.tx.1)?,
            receive: DirectionSecrets::from_traffic(extracted.rx.0, extracted.rx.1)?,
        })
    }

    /// The suite of both directions.
    #[must_use]
    pub fn suite(&self) -> Suite {
        self.send.suite
    }
}

impl DirectionSecrets {
    fn from_traffic(sequence: u64, secrets: ConnectionTrafficSecrets) -> Result<Self, RecordError> {
        let suite = match &secrets {
            ConnectionTrafficSecrets::Aes128Gcm { .. } => Suite::Aes128Gcm,
            ConnectionTrafficSecrets::Aes256Gcm { .. } => Suite::Aes256Gcm,
            ConnectionTrafficSecrets::Chacha20Poly1305 { .. } => Suite::ChaCha20Poly1305,
            _ => return Err(RecordError::Library),
        };
        Ok(Self { suite, secrets, sequence })
    }

    pub(super) fn key(&self) -> Result<(Key, Sequence), RecordError> {
        let (key, iv) = match &self.secrets {
            ConnectionTrafficSecrets::Aes128Gcm { key, iv }
            | ConnectionTrafficSecrets::Aes256Gcm { key, iv }
            | ConnectionTrafficSecrets::Chacha20Poly1305 { key, iv } => (key.as_ref(), iv.as_ref()),
            _ => return Err(RecordError::Library),
        };
        let iv = iv.try_into().map_err(|_| RecordError::Library)?;
        Ok((Key::new(Library::fastest(), self.suite, key)?, Sequence { iv, next: self.sequence }))
    }
}

/// Omits the key and IV.
impl std::fmt::Debug for DirectionSecrets {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut shown = f.debug_struct("DirectionSecrets");
        shown.field("suite", &self.suite).field("sequence", &self.sequence).finish_non_exhaustive()
    }
}
