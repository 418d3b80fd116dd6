//! Idempotency keys.
//!
//! The log deduplicates writes by [`RequestId`], a UUID that carries its creation time. Any other key is first bound to
//! a fresh request id by a conditional write to the database's own key-value store. The binding is therefore replicated
//! and durable, every node resolves a key to the same id, and no new log entry type or record format is needed.

use std::str::FromStr;
use std::time::Duration;
use std::{fmt, io};

use aws_lc_rs::digest::{Context, SHA256};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use pliantdb_core::protocol::DatabaseHandle;
use pliantdb_core::{Body, Error, Expiry, KeyAction, KeyCondition, Request, RequestId, Response};
use serde::{Deserialize, Serialize};

use crate::databases::Databases;
use crate::dispatch::Terms;

/// The key-value namespace of the bindings, which clients cannot access.
const NAMESPACE: &str = "pliantdb.idempotency-keys";

/// A binding outlives its request id, so that a late retry is refused as expired instead of being executed again.
const BINDING_LIFETIME: Duration = Duration::from_secs(60 * 60);

const MAX_KEY_LENGTH: usize = 255;

/// The value of an `Idempotency-Key` header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum IdempotencyKey {
    /// A version 7 UUID is its own request id.
    RequestId(RequestId),
    /// Any other string needs a binding.
    Opaque(String),
}

impl FromStr for IdempotencyKey {
    type Err = ();

    fn from_str(key: &str) -> Result<Self, ()> {
        let is_printable = key.bytes().all(|byte| matches!(byte, b' '..=b'~'));
        match key.parse() {
            Ok(id) => Ok(Self::RequestId(id)),
            Err(_) if is_printable && (1..=MAX_KEY_LENGTH).contains(&key.len()) => {
                Ok(Self::Opaque(key.to_owned()))
            }
            Err(_) => Err(()),
        }
    }
}

impl fmt::Display for IdempotencyKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::RequestId(id) => id.fmt(f),
            Self::Opaque(key) => key.fmt(f),
        }
    }
}

/// An opaque key together with the request that it was sent with. Only hashes are stored.
pub(crate) struct Claim {
    name: String,
    fingerprint: String,
}

/// The stored value of a key.
#[derive(Serialize, Deserialize)]
struct Binding {
    id: RequestId,
    fingerprint: String,
}

impl Claim {
    /// Hashes the whole request. Nodes of different versions must agree on the result, so `request` must have a frozen
    /// encoding.
    pub(crate) fn new(principal: &str, key: &str, request: &impl Serialize) -> Result<Self, Error> {
        Ok(Self {
            name: hash(&(principal, key))?,
            // Salted with the key, so that a binding does not allow guessing the request.
            fingerprint: hash(&(principal, key, request))?,
        })
    }

    /// Returns the request id for the key, and binds a new one on first use.
    ///
    /// # Errors
    /// [`key_reused`] if the key is bound to a different request, and the errors of a write.
    pub(crate) async fn bind(
        self,
        databases: &Databases,
        database: &DatabaseHandle,
    ) -> Result<RequestId, Error> {
        let proposed = Binding {
            id: RequestId::new(databases.now_ms(), uuid::Uuid::now_v7().as_u128()),
            fingerprint: self.fingerprint,
        };
        let request = Request::ChangeKey {
            namespace: NAMESPACE.parse()?,
            key: self.name.parse().map_err(Error::invalid)?,
            action: KeyAction::Set {
                value: Body::of(&proposed).map_err(Error::invalid)?,
                expiry: Expiry::After(BINDING_LIFETIME),
                condition: KeyCondition::Vacant,
            },
        };
        let (Response::Key(outcome), _) = databases.request(database, request, Terms::default()).await?
        else {
            return Err(Error::unexpected_answer());
        };
        match outcome.current.and_then(|value| value.read::<Binding>().ok()) {
            Some(bound) if bound.fingerprint == proposed.fingerprint => Ok(bound.id),
            _ => Err(key_reused()),
        }
    }
}

/// The error for a key that was first used with a different request.
pub(crate) fn key_reused() -> Error {
    Error::invalid(
        "this Idempotency-Key was already used with a different request, so nothing was written; resend the original \
         request unchanged, or use a new key",
    )
}

/// Refuses client requests that would read or change the bindings.
pub(crate) fn check_namespace(request: &Request) -> Result<(), Error> {
    match request {
        Request::GetKey { namespace, .. }
        | Request::ListKeys { namespace, .. }
        | Request::ChangeKey { namespace, .. }
            if namespace.as_str() == NAMESPACE =>
        {
            Err(Error::Invalid(format!(
                "the namespace {NAMESPACE} is reserved for the server; use a different name"
            )))
        }
        _ => Ok(()),
    }
}

fn hash(value: &impl Serialize) -> Result<String, Error> {
    let hasher = postcard::to_io(value, Hasher(Context::new(&SHA256))).map_err(Error::invalid)?;
    Ok(URL_SAFE_NO_PAD.encode(hasher.0.finish()))
}

struct Hasher(Context);

impl io::Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.update(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
