//! Values that stand where a field can, but that the document does not store.

use std::collections::BTreeSet;
use std::sync::Arc;

use cel::IdedExpr;

use crate::execution::call::Arguments;
use crate::expression::{Bound, Expression, Variables, failure, tree, values};
use crate::planning::lookup::Lookup;
use crate::schema::definition::{Field, FieldType};
use crate::values::json::{self, Doc, Object, Value};
use crate::values::path::FieldPath;

#[derive(Debug)]
pub(crate) enum Derived {
    Expression(Expression),
    /// The coordinator adds its value to the document, under the path's name, before anything reads it.
    Lookup(Box<Lookup>),
}

/// Top-level fields, possibly with `id`.
pub(crate) type FieldNames = BTreeSet<String>;

impl FieldPath {
    pub(crate) fn derive(name: String, field: Option<Field>, derived: Derived) -> Self {
        Self {
            segments: vec![name],
            array_at: None,
            field,
            is_id: false,
            derived: Some(Arc::new(derived)),
        }
    }

    /// The value of an expression. It equals the path of an index on the same expression.
    pub(crate) fn compute(source: &IdedExpr, variables: Variables<'_>) -> Result<Self, String> {
        let expression = Expression::compile(source, variables)?;
        expression.check_assignable(None)?;
        Ok(match expression.as_field() {
            Some(path) => path.clone(),
            None => Self::derive(
                tree::print(source),
                expression.declaration(),
                Derived::Expression(expression),
            ),
        })
    }

    /// Makes the path of an array stand for its members.
    pub(crate) fn into_members(mut self) -> Self {
        if self.kind() == Some(FieldType::Array) && !self.is_multiple() {
            self.array_at = Some(self.segments.len());
            self.field = self.field.and_then(|field| field.items).map(|items| *items);
        }
        self
    }

    /// The declaration of the value in a result. The object around a required field can be missing.
    pub(crate) fn declaration(&self) -> Option<Field> {
        self.field.clone().map(|field| Field {
            required: field.required && self.segments.len() == 1,
            ..field
        })
    }

    pub(crate) fn expression(&self) -> Option<&Expression> {
        match self.derived.as_deref()? {
            Derived::Expression(expression) => Some(expression),
            Derived::Lookup(_) => None,
        }
    }

    /// The lookups that the value needs, with their names.
    pub(crate) fn lookups(&self) -> Vec<(&str, &Lookup)> {
        match self.derived.as_deref() {
            None => Vec::new(),
            Some(Derived::Lookup(lookup)) => vec![(self.top(), lookup)],
            Some(Derived::Expression(expression)) => expression.fields().flat_map(Self::lookups).collect(),
        }
    }

    pub(crate) fn reads_relations(&self) -> bool {
        !self.lookups().is_empty()
    }

    /// The document's own fields that the value depends on.
    pub(crate) fn inputs(&self) -> FieldNames {
        match self.derived.as_deref() {
            None => [self.top().to_owned()].into(),
            Some(Derived::Expression(expression)) => expression.fields().flat_map(Self::inputs).collect(),
            Some(Derived::Lookup(lookup)) => {
                let key = lookup.hops.first().map(|hop| &hop.join.local);
                key.into_iter()
                    .chain(&lookup.outer)
                    .flat_map(Self::inputs)
                    .collect()
            }
        }
    }

    pub(crate) fn bind(&self, arguments: &Arguments) -> Getter<'_> {
        Getter {
            path: self,
            bound: self.expression().map(|expression| expression.bind(arguments)),
        }
    }
}

fn has_object_for_array(source: &str, field: &Field) -> bool {
    match (Value::of(source), &field.items) {
        (Value::Object(_), _) if field.kind == FieldType::Array => true,
        (Value::Object(source), _) => {
            Object::parse(source)
                .unwrap_or_default()
                .iter()
                .any(|(name, member)| {
                    field
                        .fields
                        .get(name)
                        .is_some_and(|field| has_object_for_array(member, field))
                })
        }
        (Value::Array(source), Some(items)) => json::members(source)
            .into_iter()
            .any(|member| has_object_for_array(member, items)),
        _ => false,
    }
}

/// Reads a path in one call.
pub(crate) struct Getter<'a> {
    pub(crate) path: &'a FieldPath,
    bound: Option<Bound<'a>>,
}

impl Getter<'_> {
    /// As [`FieldPath::visit`]. An expression that cannot be evaluated is null.
    pub(crate) fn visit(&self, doc: &Doc<'_>, visit: &mut dyn FnMut(&str)) {
        if self.try_visit(doc, visit).is_err() {
            self.path.descend("null", 1, false, visit);
        }
    }

    /// Like [`Getter::visit`], but only a null operand makes an expression null. The error quotes no value.
    fn try_visit(&self, doc: &Doc<'_>, visit: &mut dyn FnMut(&str)) -> Result<(), String> {
        let Some(bound) = &self.bound else {
            self.path.visit(doc, visit);
            return Ok(());
        };
        let json = match bound.evaluate(doc) {
            Ok(_) if self.reads_object_as_array(doc) => {
                return Err("a declared array is an object".to_owned());
            }
            Ok(value) => values::to_json(&value)?,
            Err(error) if failure::is_caused_by_null(&error) => "null".to_owned(),
            Err(error) => return Err(failure::describe(&error)),
        };
        self.path.descend(&json, 1, false, visit);
        Ok(())
    }

    /// A document from before the schema can do that. A loop over an object has no fixed order, so replicas would index different keys.
    fn reads_object_as_array(&self, doc: &Doc<'_>) -> bool {
        let mut inputs = self.path.expression().into_iter().flat_map(Expression::fields);
        inputs.any(|input| {
            let composite = input
                .field
                .as_ref()
                .filter(|field| matches!(field.kind, FieldType::Array | FieldType::Object));
            composite.is_some_and(|field| has_object_for_array(&input.json(doc), field))
        })
    }

    /// Like [`Getter::try_values`]. It spares the result of arithmetic the conversion to JSON and back.
    pub(crate) fn visit_value(&self, doc: &Doc<'_>, mut visit: impl FnMut(&Value<'_>)) -> Result<(), String> {
        match self
            .path
            .expression()
            .and_then(|expression| expression.arithmetic(doc))
        {
            Some(number) => visit(&number),
            None if self.path.is_id => visit(&Value::String(doc.id.into())),
            None => return self.try_visit(doc, &mut |json| visit(&Value::of(json))),
        }
        Ok(())
    }

    /// Like [`Getter::values`], but fails as [`Getter::try_visit`] does.
    pub(crate) fn try_values(&self, doc: &Doc<'_>) -> Result<Vec<String>, String> {
        let mut values = Vec::new();
        self.try_visit(doc, &mut |json| values.push(json.to_owned()))?;
        Ok(values)
    }

    /// The value, or each array member, as JSON.
    pub(crate) fn values(&self, doc: &Doc<'_>) -> Vec<String> {
        let mut values = Vec::new();
        self.visit(doc, &mut |json| values.push(json.to_owned()));
        values
    }

    pub(crate) fn json(&self, doc: &Doc<'_>) -> String {
        self.values(doc).pop().unwrap_or_else(|| "null".to_owned())
    }
}
