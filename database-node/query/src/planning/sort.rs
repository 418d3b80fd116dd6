//! Sort orders, and cursors into them.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use pliantdb_core::key::encode_str;
use serde::{Deserialize, Serialize};

use crate::expression::Expression;
use crate::limits::MAX_KEY_FIELDS;
use crate::values::json::Doc;
use crate::values::key::Key;
use crate::values::path::{FieldPath, Shape};

/// A total order: the id breaks ties.
#[derive(Debug, Clone, Default)]
pub(crate) struct Sort {
    /// Each field, and whether it descends.
    pub(crate) fields: Vec<(FieldPath, bool)>,
    pub(crate) id_descends: bool,
}

/// Splits `-name` into the name and whether it descends.
pub(crate) fn direction(entry: &str) -> (&str, bool) {
    entry
        .strip_prefix('-')
        .map_or((entry, false), |name| (name, true))
}

pub(crate) fn append(order: &mut Vec<u8>, key: &[u8], descends: bool) {
    append_with(order, descends, |to| to.extend_from_slice(key));
}

/// Appends the key that `encode` writes. Keys are prefix-free, so inverting their bytes reverses their order.
fn append_with(order: &mut Vec<u8>, descends: bool, encode: impl FnOnce(&mut Key)) {
    let start = order.len();
    encode(order);
    if descends {
        order.iter_mut().skip(start).for_each(|byte| *byte = !*byte);
    }
}

impl Sort {
    /// Returns `None` for an empty list.
    pub(crate) fn parse(
        entries: &[String],
        shape: Shape<'_>,
        computed: &[(String, FieldPath)],
    ) -> Result<Option<Self>, String> {
        if entries.len() > MAX_KEY_FIELDS {
            return Err(format!(
                "it has {} fields, but the limit is {MAX_KEY_FIELDS}",
                entries.len()
            ));
        }
        let mut sort = Self::default();
        for entry in entries {
            let (name, descends) = direction(entry);
            let path = match computed.iter().find(|(other, _)| other == name) {
                Some((_, path)) => path.clone(),
                None => shape.parse(name, false)?,
            };
            if path.is_composite() {
                return Err(format!(
                    "{name} is an array or an object, which has no order; sort by another field"
                ));
            }
            // An index has this order when it is read backwards.
            sort.id_descends = descends;
            if path.is_id {
                break;
            }
            sort.fields.push((path, descends));
        }
        Ok((!entries.is_empty()).then_some(sort))
    }

    pub(crate) fn paths(&self) -> impl Iterator<Item = &FieldPath> {
        self.fields.iter().map(|(path, _)| path)
    }

    /// Whether a position depends on more than the document, so that the coordinator sorts.
    pub(crate) fn is_deferred(&self) -> bool {
        self.paths()
            .any(|path| path.reads_relations() || path.expression().is_some_and(Expression::reads_arguments))
    }

    pub(crate) fn position(&self, doc: &Doc<'_>) -> Cursor {
        Cursor {
            parts: self.fields.iter().map(|(path, _)| path.key(doc)).collect(),
            id: doc.id.to_owned(),
        }
    }

    /// The [`Sort::order`] of a document's position, with one allocation.
    pub(crate) fn order_of(&self, doc: &Doc<'_>) -> Vec<u8> {
        self.order_with(self.paths(), doc.id, |path, to| path.append_key(doc, to))
    }

    /// Bytes that sort like the positions.
    pub(crate) fn order(&self, position: &Cursor) -> Vec<u8> {
        self.order_with(position.parts.iter(), &position.id, |part, to| {
            to.extend_from_slice(part);
        })
    }

    /// `parts` has one item for each field, and `encode` appends its key.
    fn order_with<P>(
        &self,
        parts: impl Iterator<Item = P>,
        id: &str,
        encode: impl Fn(P, &mut Key),
    ) -> Vec<u8> {
        let mut order = Vec::with_capacity(64);
        for ((_, descends), part) in self.fields.iter().zip(parts) {
            append_with(&mut order, *descends, |to| encode(part, to));
        }
        append_with(&mut order, self.id_descends, |to| encode_str(id, to));
        order
    }
}

/// The position of the last item of a page. [`crate::CursorSeal`] encrypts one that contains hidden fields.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(crate) struct Cursor {
    pub(crate) parts: Vec<Key>,
    pub(crate) id: String,
}

impl Cursor {
    /// `tag` identifies the order.
    pub(crate) fn encode(&self, tag: u32) -> String {
        URL_SAFE_NO_PAD.encode(postcard::to_stdvec(&(tag, self)).unwrap_or_default())
    }

    pub(crate) fn decode(text: &str, tag: u32) -> Option<Self> {
        let (found, cursor): (u32, Self) = postcard::from_bytes(&URL_SAFE_NO_PAD.decode(text).ok()?).ok()?;
        (found == tag).then_some(cursor)
    }
}
