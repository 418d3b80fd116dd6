//! The MessagePack encoding of protocol messages.

use rmp_serde::config::BytesMode;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{FromClient, FromServer, Greeting, Hello, RequestEnvelope, ServerRequest};
use crate::{Change, ChangeAction, Error, InvalidBody, KeyAction, KeyCondition, Request};

/// The maximum nesting depth, far above that of any valid message. Bodies are strings and add no depth.
const MAX_DEPTH: usize = 64;

/// The error for bytes that are not a valid message.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Malformed {
    /// The bytes do not decode as a message.
    #[error("the message is not valid in protocol version {version}: {reason}", version = super::PROTOCOL_VERSION)]
    Form {
        /// What is wrong.
        reason: String,
    },
    /// The request decodes, but contains a body that is not valid JSON.
    #[error("{error}")]
    Body {
        /// The request's number.
        number: u64,
        /// What is wrong with the body.
        error: InvalidBody,
    },
}

impl From<Malformed> for Error {
    fn from(error: Malformed) -> Self {
        Self::invalid(error)
    }
}

/// A top-level protocol message.
pub trait WireMessage: Serialize + DeserializeOwned {
    /// Validates the bodies, which deserialization does not check.
    ///
    /// # Errors
    /// [`Malformed::Body`].
    fn check(&self) -> Result<(), Malformed> {
        Ok(())
    }
}

impl WireMessage for Hello {}
impl WireMessage for Greeting {}
// The server validated these bodies when it received them.
impl WireMessage for FromServer {}

impl WireMessage for FromClient {
    fn check(&self) -> Result<(), Malformed> {
        let Self::Ask(RequestEnvelope {
            number, ask: call, ..
        }) = self
        else {
            return Ok(());
        };
        let (ServerRequest::Request { request, .. } | ServerRequest::RequestAt { request, .. }) = call else {
            return Ok(());
        };
        check_bodies(request).map_err(|error| Malformed::Body {
            number: *number,
            error,
        })
    }
}

fn check_bodies(request: &Request) -> Result<(), InvalidBody> {
    match request {
        Request::Transact(changes) => changes.iter().try_for_each(|Change { action, .. }| match action {
            ChangeAction::Insert { body, .. } | ChangeAction::Put { body, .. } => body.check(),
            ChangeAction::Delete { .. } | ChangeAction::Check { .. } => Ok(()),
        }),
        Request::ChangeKey { action, .. } => {
            let condition = |condition: &KeyCondition| match condition {
                KeyCondition::Equals(body) => body.check(),
                KeyCondition::Always | KeyCondition::Present | KeyCondition::Vacant => Ok(()),
            };
            match action {
                KeyAction::Set {
                    value,
                    condition: expected,
                    ..
                } => value.check().and_then(|()| condition(expected)),
                KeyAction::Delete { condition: expected } => condition(expected),
                KeyAction::Increment { .. } | KeyAction::Expire { .. } => Ok(()),
            }
        }
        Request::Publish(message) => message.payload.check(),
        Request::Call { body, .. } => body.check(),
        _ => Ok(()),
    }
}

/// Encodes a message.
///
/// # Errors
/// [`Error::Invalid`] if serialization fails, which cannot happen for this module's messages.
pub fn encode<T: WireMessage>(message: &T) -> Result<Vec<u8>, Error> {
    let mut bytes = Vec::with_capacity(512);
    let mut serializer = rmp_serde::Serializer::new(&mut bytes).with_bytes(BytesMode::ForceAll);
    message.serialize(&mut serializer).map_err(Error::invalid)?;
    Ok(bytes)
}

/// Decodes and validates a message.
///
/// # Errors
/// [`Malformed`], which includes the request's number if only a body is invalid.
pub fn decode<T: WireMessage>(bytes: &[u8]) -> Result<T, Malformed> {
    let malformed = |reason: String| Malformed::Form { reason };
    let mut rest = bytes;
    let mut deserializer = rmp_serde::Deserializer::new(&mut rest);
    deserializer.set_max_depth(MAX_DEPTH);
    let message = T::deserialize(&mut deserializer).map_err(|error| malformed(error.to_string()))?;
    if !rest.is_empty() {
        return Err(malformed("trailing bytes follow the message".to_owned()));
    }
    message.check()?;
    Ok(message)
}
