//! Idempotency keys.
//!
//! The log deduplicates writes by [`RequestId`], a UUID that carries its creation time. A key is first bound to its
//! request and to a request id by a conditional write to the database's own key-value store. The binding is therefore
//! replicated and durable, every node resolves a key to the same id, and no new log entry type or record format is needed.
//!
//! Older nodes use a version 7 UUID as the request id, without a binding. To deduplicate against their writes, such a key
//! is bound to itself for the first caller that uses it. Other callers get a fresh id, as with any other key.

use std::collections::BTreeSet;
use std::str::FromStr;
use std::time::Duration;
use std::{fmt, io};

use aws_lc_rs::digest::{Context, SHA256};
use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use pliantdb_core::access::administrator;
use pliantdb_core::protocol::DatabaseHandle;
use pliantdb_core::{Body, Error, Expiry, KeyAction, KeyCondition, Request, RequestId, Response};
use pliantdb_query::{Endpoint, User};
use serde::{Deserialize, Serialize};

use crate::access::Caller;
use crate::backend::Databases;
use crate::execution::work::RequestOptions;

/// The key-value namespace of the bindings, which clients cannot access.
const NAMESPACE: &str = "pliantdb.idempotency-keys";

/// A binding outlives its request id, so that a late retry is refused as expired instead of being executed again.
const BINDING_LIFETIME: Duration = Duration::from_secs(60 * 60);

const MAX_KEY_LENGTH: usize = 255;

/// Callers without an id share their keys, so those must be too long to collide or to be guessed.
const MIN_SHARED_KEY_LENGTH: usize = 20;

/// The value of an `Idempotency-Key` header.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum IdempotencyKey {
    /// A version 7 UUID, which can be its own request id.
    RequestId(RequestId),
    /// Any other string.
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

/// The sender of a key. One principal can hold the tokens of several tenants, so the attributes that an endpoint reads count too.
pub(crate) struct Sender {
    principal: String,
    user: User,
    attributes: BTreeSet<String>,
}

impl Sender {
    pub(crate) fn new(caller: &Caller, endpoint: Option<&Endpoint>) -> Result<Self, Error> {
        Ok(Self {
            principal: caller.principal(),
            user: caller.endpoint_user()?,
            attributes: endpoint
                .map(Endpoint::user_attributes)
                .cloned()
                .unwrap_or_default(),
        })
    }

    fn check_length(&self, key: &str) -> Result<(), Error> {
        let is_shared = self.user.id.is_none() && !self.user.roles.contains(&administrator());
        if is_shared && key.len() < MIN_SHARED_KEY_LENGTH {
            return Err(Error::Invalid(format!(
                "the Idempotency-Key has {} characters, but anonymous callers share their keys, and need at least \
                 {MIN_SHARED_KEY_LENGTH}; send a random UUID",
                key.len()
            )));
        }
        Ok(())
    }
}

/// A key together with the request that it was sent with. Only hashes are stored.
pub(crate) struct Claim {
    /// The hash of the caller and the key.
    name: String,
    fingerprint: String,
    /// The key, if it is a version 7 UUID.
    uuid: Option<RequestId>,
    sender: Sender,
}

/// The stored value of a key.
#[derive(Serialize, Deserialize)]
struct Binding {
    id: RequestId,
    fingerprint: String,
    /// The name of the claim that made the binding.
    #[serde(default)]
    owner: String,
    /// The attributes that the endpoint read then, and the hash of their values. A retry is recognized by the same ones, also if
    /// the schema has changed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    scope: Option<(BTreeSet<String>, String)>,
}

impl Claim {
    /// Hashes the whole request. Nodes of different versions must agree on the result, so `request` must have a frozen
    /// encoding.
    pub(crate) fn new(sender: Sender, key: &IdempotencyKey, request: &impl Serialize) -> Result<Self, Error> {
        let (principal, text) = (&sender.principal, key.to_string());
        sender.check_length(&text)?;
        Ok(Self {
            name: hash(&(principal, &text))?,
            // Salted with the key, so that a binding does not allow guessing the request.
            fingerprint: hash(&(principal, &text, request))?,
            uuid: match key {
                IdempotencyKey::RequestId(id) => Some(*id),
                IdempotencyKey::Opaque(_) => None,
            },
            sender,
        })
    }

    /// Returns the request id for the key, and binds one on first use. `unbound_id` is the id that an older node would
    /// use for this request, if it accepts the request at all.
    ///
    /// # Errors
    /// [`Error::KeyReused`] if the key is bound to a different request, and the errors of a write.
    pub(crate) async fn bind(
        self,
        databases: &Databases,
        database: &DatabaseHandle,
        unbound_id: Option<RequestId>,
    ) -> Result<RequestId, Error> {
        let fresh = RequestId::new(databases.now_ms(), uuid::Uuid::now_v7().as_u128());
        // All callers share one binding of a UUID, so that only one of them gets it as a request id.
        if let Some(uuid) = self.uuid {
            let (name, id) = (hash(&uuid)?, unbound_id.unwrap_or(fresh));
            match (self.store(databases, database, &name, id).await, unbound_id) {
                // Deletes must work on a full disk, which has no space for a binding.
                (Err(Error::DiskFull(_)), Some(id)) => return Ok(id),
                (Err(error), _) => return Err(error),
                (Ok(bound), _) if bound.owner == self.name && self.other_scope(&bound)?.is_none() => {
                    return self.check(&bound);
                }
                (Ok(_), _) => {}
            }
        }
        let mut name = self.name.clone();
        loop {
            let bound = self.store(databases, database, &name, fresh).await?;
            match self.other_scope(&bound)? {
                Some(scope) => name = hash(&(name, scope))?,
                None => return self.check(&bound),
            }
        }
    }

    fn scope(&self, attributes: &BTreeSet<String>) -> Result<String, Error> {
        hash(&(&self.name, self.sender.user.attributes(attributes)))
    }

    /// The sender's scope, if the binding is that of another.
    fn other_scope(&self, bound: &Binding) -> Result<Option<String>, Error> {
        let Some((attributes, theirs)) = &bound.scope else {
            return Ok(None);
        };
        Ok(Some(self.scope(attributes)?).filter(|own| own != theirs))
    }

    fn check(&self, bound: &Binding) -> Result<RequestId, Error> {
        if bound.fingerprint == self.fingerprint {
            Ok(bound.id)
        } else {
            Err(Error::KeyReused)
        }
    }

    /// Binds `name` to `id` unless it is bound already, and returns its binding.
    async fn store(
        &self,
        databases: &Databases,
        database: &DatabaseHandle,
        name: &str,
        id: RequestId,
    ) -> Result<Binding, Error> {
        let attributes = &self.sender.attributes;
        let scope = (!attributes.is_empty()).then(|| self.scope(attributes));
        let proposed = Binding {
            scope: scope.transpose()?.map(|scope| (attributes.clone(), scope)),
            id,
            fingerprint: self.fingerprint.clone(),
            owner: self.name.clone(),
        };
        let request = Request::ChangeKey {
            namespace: NAMESPACE.parse()?,
            key: name.parse().map_err(Error::invalid)?,
            action: KeyAction::Set {
                value: Body::of(&proposed).map_err(Error::invalid)?,
                expiry: Expiry::After(BINDING_LIFETIME),
                condition: KeyCondition::Vacant,
            },
        };
        let (Response::Key(outcome), _) = databases
            .request(database, request, RequestOptions::default())
            .await?
        else {
            return Err(Error::unexpected_response());
        };
        let bound = outcome.current.and_then(|value| value.read().ok());
        bound.ok_or(Error::KeyReused)
    }
}

/// Refuses client requests that would read or change the bindings.
pub(crate) fn check_namespace(request: &Request) -> Result<(), Error> {
    match request {
        Request::GetKey { namespace, .. }
        | Request::ListKeys { namespace, .. }
        | Request::ChangeKey { namespace, .. }
            if matches!(namespace.as_str(), NAMESPACE | pliantdb_query::admin::SCHEMA_API) =>
        {
            Err(Error::Invalid(format!(
                "the namespace {namespace} is reserved for the server; use a different name"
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
