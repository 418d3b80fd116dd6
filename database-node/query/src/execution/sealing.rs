//! Encrypts the cursors whose position contains a field that the endpoint does not return.
//!
//! The process that authorizes a call opens its cursor and seals that of the response, so nodes exchange only plain
//! positions. AES-GCM-SIV (RFC 8452) with a fixed nonce is deterministic, which keeps a page's `ETag` the same on every node.

use std::fmt;

use aws_lc_rs::aead::{AES_256_GCM_SIV, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::hmac;
use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use pliantdb_core::{Body, Error, Expiry, KeyAction, KeyCondition, Request, Response};

use crate::admin::SCHEMA_API;
use crate::endpoint::{Endpoint, Operation};
use crate::error::Violations;
use crate::execution::call::{Call, OFFSET, foreign_cursor};
use crate::planning::sort::Cursor;
use crate::values::json::{self, Object, Value};

/// Starts a sealed cursor. A plain one has no dot.
pub(crate) const PREFIX: &str = "s.";
/// Sorts after the schema's records, so their cleanup leaves it.
const KEY_NAME: &str = "secret.cursors";
/// A position is padded to a power of two, and to at least this many bytes, to hide its length.
const MIN_PADDED_BYTES: usize = 128;

/// A database's secret for cursors. It is stored in a namespace that clients cannot read, and never changes.
pub struct CursorKey(hmac::Key);

impl fmt::Debug for CursorKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("CursorKey")
    }
}

impl CursorKey {
    /// The request that reads the key.
    ///
    /// # Errors
    /// None in practice: the names are valid.
    pub fn read() -> Result<Request, Error> {
        Ok(Request::GetKey {
            namespace: SCHEMA_API.parse()?,
            key: KEY_NAME.parse().map_err(Error::invalid)?,
        })
    }

    /// The request that stores a random secret as the key, unless the database has one.
    ///
    /// # Errors
    /// As [`CursorKey::read`].
    pub fn create(secret: [u8; 32]) -> Result<Request, Error> {
        Ok(Request::ChangeKey {
            namespace: SCHEMA_API.parse()?,
            key: KEY_NAME.parse().map_err(Error::invalid)?,
            action: KeyAction::Set {
                value: Body::from_checked(json::quote(&URL_SAFE_NO_PAD.encode(secret))),
                expiry: Expiry::Never,
                condition: KeyCondition::Vacant,
            },
        })
    }

    /// The key in the response to either request.
    #[must_use]
    pub fn from_response(response: Response) -> Option<Self> {
        let secret = match response {
            Response::Value(value) => value,
            Response::Key(outcome) => outcome.current,
            _ => None,
        }?;
        Some(Self(hmac::Key::new(
            hmac::HMAC_SHA256,
            secret.as_str().as_bytes(),
        )))
    }
}

/// Opens and seals the cursors of one call.
#[derive(Debug, Clone)]
pub struct CursorSeal {
    tag: u32,
    /// Identifies the list of items. In another list, a cursor would compare hidden values across the two.
    scope: String,
}

impl Endpoint {
    /// Returns `None` if the call's cursors contain only fields that the endpoint returns.
    #[must_use]
    pub fn cursor_seal(&self, call: &Call) -> Option<CursorSeal> {
        call.seal.get_or_init(|| self.compute_seal(call)).clone()
    }

    pub(super) fn compute_seal(&self, call: &Call) -> Option<CursorSeal> {
        let Operation::Documents(node) = &self.operation else {
            return None;
        };
        if !self.is_paged() || (node.projection.covers(&[]) && node.query.deferred_sort().is_none()) {
            return None;
        }
        let sort = node.query.bound_sort(&call.arguments)?;
        if !sort.is_deferred()
            && sort
                .fields
                .iter()
                .all(|(path, _)| node.projection.covers(&path.segments))
        {
            return None;
        }
        let mut parameters = serde_json::from_str(call.parameters())
            .unwrap_or_else(|_| serde_json::Value::from(call.parameters()));
        if let Some(members) = parameters.as_object_mut().filter(|_| self.definition.total) {
            members.remove(OFFSET);
        }
        parameters.sort_all_objects();
        // The claims change whenever a token is renewed.
        let user = Object::parse(call.user()).unwrap_or_default();
        let reads_user = node
            .query
            .conditions
            .iter()
            .any(|condition| condition.expression.reads_user())
            || (self.is_extended && self.inventory.reads_user);
        Some(CursorSeal {
            tag: self.cursor_tag(&call.arguments),
            scope: serde_json::json!([self.name, parameters, user.get("id").filter(|_| reads_user)])
                .to_string(),
        })
    }
}

impl CursorSeal {
    fn cipher(&self, key: &CursorKey) -> Option<(LessSafeKey, Nonce)> {
        let derived = UnboundKey::new(
            &AES_256_GCM_SIV,
            hmac::sign(&key.0, self.scope.as_bytes()).as_ref(),
        )
        .ok()?;
        Some((
            LessSafeKey::new(derived),
            Nonce::assume_unique_for_key([0; NONCE_LEN]),
        ))
    }

    /// Decrypts the cursor of a call that [has one](Call::has_cursor).
    ///
    /// # Errors
    /// If the cursor was not sealed for this query. A forged position would let the caller search for hidden values.
    pub fn open(&self, key: &CursorKey, call: &mut Call) -> Result<(), Violations> {
        let open = |text: String| {
            let (mut bytes, (cipher, nonce)) = (URL_SAFE_NO_PAD.decode(text).ok()?, self.cipher(key)?);
            let plain = cipher.open_in_place(nonce, Aad::empty(), &mut bytes).ok()?;
            Cursor::decode(&URL_SAFE_NO_PAD.encode(plain), self.tag)
        };
        call.after = Some(
            call.sealed_after
                .take()
                .and_then(open)
                .ok_or_else(foreign_cursor)?,
        );
        Ok(())
    }

    /// Whether a page has a cursor to seal.
    #[must_use]
    pub fn has_next(page: &Body) -> bool {
        !page.as_str().ends_with(r#""next":null}"#)
    }

    /// Encrypts the cursor of a page that [has one](CursorSeal::has_next).
    ///
    /// # Errors
    /// If the body is not such a page.
    pub fn seal(&self, key: &CursorKey, page: &Body) -> Result<Body, Error> {
        let seal = |mut page: Object<'_>| {
            let mut bytes = URL_SAFE_NO_PAD
                .decode(Value::of(page.get("next")?).into_id()?.as_bytes())
                .ok()?;
            bytes.resize(bytes.len().next_power_of_two().max(MIN_PADDED_BYTES), 0);
            let (cipher, nonce) = self.cipher(key)?;
            cipher
                .seal_in_place_append_tag(nonce, Aad::empty(), &mut bytes)
                .ok()?;
            page.set(
                "next",
                json::quote(&format!("{PREFIX}{}", URL_SAFE_NO_PAD.encode(bytes))),
            );
            Some(Body::from_checked(page.to_json()))
        };
        Object::parse(page.as_str())
            .and_then(seal)
            .ok_or_else(Error::unexpected_response)
    }
}
