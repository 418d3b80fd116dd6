//! The request and the response of `find`, which all protocols share.

use pliantdb_core::{Body, CollectionName, Document, DocumentId, Error};
use serde::{Deserialize, Serialize};
use serde_json::Value;
use serde_json::value::RawValue;

use crate::execution::protocol::too_large;
use crate::limits::MAX_RESULT_BYTES;
use crate::{Find, Reader, Schema};

/// A server's built-in API that takes a [`FindRequest`] and returns a [`FindResponse`].
pub const FIND_API: &str = "pliantdb.find";

/// Nodes exchange it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FindRequest {
    pub collection: CollectionName,
    pub find: Find,
}

/// The JSON form of [`crate::Found`].
#[derive(Debug, Serialize, Deserialize)]
pub struct FindResponse {
    documents: Vec<JsonDocument>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub next: Option<String>,
    /// A [`crate::QueryPlan`].
    pub plan: Value,
    /// The plan as text.
    pub explanation: String,
}

/// The body stays raw, so that numbers keep all their digits.
#[derive(Debug, Serialize, Deserialize)]
struct JsonDocument {
    id: DocumentId,
    revision: String,
    body: Box<RawValue>,
}

impl FindRequest {
    /// Runs [`Schema::find`], and returns an encoded [`FindResponse`]. It blocks.
    ///
    /// # Errors
    /// As [`Schema::find`], and [`Error::Invalid`] if the page exceeds [`MAX_RESULT_BYTES`].
    pub fn run(&self, schema: Option<&Schema>, now: u64, reader: &dyn Reader) -> Result<Body, Error> {
        let undeclared = Schema::undeclared();
        let found = schema
            .unwrap_or(&undeclared)
            .find(&self.collection, &self.find, now, reader)?;
        let mut documents = Vec::new();
        for Document { id, revision, body } in found.documents {
            documents.push(JsonDocument {
                id,
                revision: revision.to_string(),
                body: serde_json::from_str(body.as_str()).map_err(Error::invalid)?,
            });
        }
        let response = FindResponse {
            documents,
            next: found.next,
            plan: serde_json::to_value(&found.plan).map_err(Error::invalid)?,
            explanation: found.plan.to_string(),
        };
        let json = serde_json::to_string(&response).map_err(Error::invalid)?;
        // Each shard has checked only its own share.
        if json.len() > MAX_RESULT_BYTES {
            return Err(too_large());
        }
        // The envelope must not count towards a document's nesting limit.
        Ok(Body::from_checked(json))
    }
}

impl FindResponse {
    /// The documents of the page.
    ///
    /// # Errors
    /// [`Error::Invalid`] if a revision is malformed.
    pub fn documents(&self) -> Result<Vec<Document>, Error> {
        let decode = |document: &JsonDocument| -> Result<Document, Error> {
            Ok(Document {
                id: document.id.clone(),
                revision: document.revision.parse().map_err(Error::invalid)?,
                body: Body::from_checked(document.body.get().to_owned()),
            })
        };
        self.documents.iter().map(decode).collect()
    }
}
