//! Decides whether a call that one schema has accepted can still run under its successor.

use pliantdb_core::access::Action;

use crate::endpoint::Endpoint;
use crate::execution::call::{Parameters, User};
use crate::schema::Schema;
use crate::schema::definition::{Field, Fields};
use crate::values::json::Value;
use crate::values::key;

/// A call that waits in the task queue.
#[derive(Debug)]
pub struct AcceptedCall {
    pub path: Vec<String>,
    pub parameters: Parameters,
}

impl AcceptedCall {
    /// Why the call must finish before `new` replaces `old`. Access rules are no reason, so a revocation never waits.
    #[must_use]
    pub fn conflict(&self, old: &Schema, new: &Schema) -> Option<String> {
        let before = self.resolve(old).ok()?;
        if new.model(Some(before.version)).is_err() {
            return Some(format!("version {} would no longer be served", before.version));
        }
        match self.resolve(new) {
            Err(reason) => Some(reason),
            Ok(after) if after.name != before.name => {
                Some(format!("its path would belong to the endpoint {}", after.name))
            }
            Ok(after) if after.is_write() && !before.is_write() => {
                Some("its endpoint would start to write".to_owned())
            }
            Ok(after) => narrowed_collection(after, old, new),
        }
    }

    fn resolve<'s>(&self, schema: &'s Schema) -> Result<&'s Endpoint, String> {
        let version = self.parameters.version().ok().flatten();
        let route = schema.route(version, &self.path).ok().flatten();
        let (endpoint, in_path) = route.ok_or("its endpoint or path would no longer exist")?;
        let mut parameters = self.parameters.clone();
        parameters.text.extend(in_path);
        let Err(violations) = endpoint.call(schema, &parameters, &User::default(), 0) else {
            return Ok(endpoint);
        };
        // Only the caller and administrators may see the values.
        let names = Vec::from_iter(violations.0.into_iter().map(|violation| violation.field));
        Err(format!("its parameter {} would be refused", names.join(", ")))
    }
}

/// Finds a collection that the endpoint may write, and that would refuse a document that it accepts now.
fn narrowed_collection(endpoint: &Endpoint, old: &Schema, new: &Schema) -> Option<String> {
    let (actions, is_function) = (endpoint.actions(), endpoint.definition.function.is_some());
    // During a migration, a write must fit both versions.
    new.models().find_map(|model| {
        let same_version = old.model(Some(model.version())).ok();
        let opens_migration = same_version.is_none() && model.version() != new.current().version();
        let previous = &same_version.unwrap_or(old.current()).definition.collections;
        let mut collections = model.definition.collections.iter();
        collections.find_map(|(name, after)| {
            let before = previous.get(name);
            let before = before.filter(|_| is_function || actions.contains(&(Action::Write, name)))?;
            let is_narrowed = match new.open_migration(name).filter(|_| opens_migration) {
                Some(migration) => after.fields.iter().any(|(name, after)| {
                    let before = migration.old_name(name).and_then(|name| before.fields.get(name));
                    before.is_some_and(|before| narrows(before, after))
                }),
                None => narrows_fields(&before.fields, &after.fields),
            };
            (is_narrowed || (after.strict && !before.strict))
                .then(|| format!("the collection {name} would accept fewer values"))
        })
    })
}

fn narrows_fields(before: &Fields, after: &Fields) -> bool {
    after.iter().any(|(name, after)| match before.get(name) {
        Some(before) => narrows(before, after),
        None => after.required && after.default.is_none(),
    })
}

/// Whether `after` may refuse a value that `before` accepts.
fn narrows(before: &Field, after: &Field) -> bool {
    fn lowers<T: Ord>(before: Option<T>, after: Option<T>) -> bool {
        after.is_some_and(|after| before.is_none_or(|before| after < before))
    }
    let bound = |bound: &Option<serde_json::Number>| {
        bound
            .as_ref()
            .map(|bound| key::of(&Value::of(&bound.to_string()), false))
    };
    let keeps_values = after.values.is_empty()
        || (!before.values.is_empty() && before.values.iter().all(|value| after.values.contains(value)));
    let loses_default = before.default.is_some() && after.default.is_none();
    before.kind != after.kind
        || !keeps_values
        || (after.required && (!before.required || loses_default))
        || bound(&after.minimum) > bound(&before.minimum)
        || lowers(bound(&before.maximum), bound(&after.maximum))
        || after.min_length > before.min_length
        || lowers(before.max_length, after.max_length)
        || (after.pattern.is_some() && after.pattern != before.pattern)
        || (after.references.is_some() && after.references != before.references)
        || narrows_fields(&before.fields, &after.fields)
        || after
            .items
            .as_ref()
            .is_some_and(|after| before.items.as_ref().is_none_or(|before| narrows(before, after)))
}

#[cfg(test)]
mod tests {
    use super::super::{Status, evolution};
    use super::*;
    use crate::Definition;

    const SCHEMA: &str = "
version: 1
collections:
  notes: {fields: {size: {type: integer, maximum: 9}}}
  other: {fields: {name: {type: string}}}
endpoints:
  add:
    queued: true
    path: /notes/{n}
    parameters: {n: {type: integer, required: true}}
    write: [{insert: notes, set: {size: params.n}}]
";

    fn applied(old: Option<&Schema>, source: &str) -> Schema {
        let record = evolution::apply(old, &Status::default(), Definition::parse(source).unwrap());
        Schema::compile(&record.unwrap(), 1).unwrap()
    }

    fn call(version: Option<&str>) -> AcceptedCall {
        let text = Vec::from_iter(version.map(|version| ("schemaVersion".to_owned(), version.to_owned())));
        AcceptedCall {
            path: vec!["notes".to_owned(), "7".to_owned()],
            parameters: Parameters { text, json: None },
        }
    }

    #[test]
    fn only_edits_that_may_fail_a_call_conflict_with_it() {
        let old = applied(None, SCHEMA);
        let conflict = |from, to| call(None).conflict(&old, &applied(Some(&old), &SCHEMA.replace(from, to)));
        for (from, to, reason) in [
            ("/notes/", "/memos/", "no longer exist"),
            ("add:", "create:", "the endpoint create"),
            ("required: true", "required: true, maximum: 6", "parameter n"),
            ("{n: ", "{m: {type: string, required: true}, n: ", "parameter m"),
            ("maximum: 9", "maximum: 8", "fewer values"),
            ("maximum: 9", "minimum: -1", "fewer values"),
            ("maximum: 9", "enum: [1]", "fewer values"),
            ("maximum: 9", "required: true", "fewer values"),
            ("notes: {", "notes: {strict: true, ", "fewer values"),
        ] {
            let conflict = conflict(from, to).unwrap_or_default();
            assert!(conflict.contains(reason), "{to}: {conflict}");
        }
        for (from, to) in [
            ("version: 1", "version: 2"),
            ("version: 1", "version: 2\nmigration: {}"),
            ("queued: true", "access: {roles: [staff]}"),
            ("required: true", "required: true, maximum: 7"),
            ("params.n", "params.n + 1"),
            ("maximum: 9", "maximum: 10"),
            ("{fields: {size", "{fields: {tag: {type: string}, size"),
            ("{type: string}", "{type: string, required: true}"),
        ] {
            assert_eq!(conflict(from, to), None, "{to}");
        }
    }

    #[test]
    fn migration_conflicts_with_the_calls_of_the_version_that_it_retires() {
        let source = SCHEMA.replace("size", "length").replace(
            "version: 1",
            "version: 2\nmigration: {steps: {notes: [{rename: size, to: length}]}}",
        );
        let old = applied(None, SCHEMA);
        let open = applied(Some(&old), &source);
        assert_eq!(call(None).conflict(&old, &open), None);
        let narrower = applied(Some(&old), &source.replace("maximum: 9", "maximum: 5"));
        assert!(call(None).conflict(&old, &narrower).is_some());

        let conflicts = |record| {
            let new = Schema::compile(&record, 2).unwrap();
            [None, Some("1"), Some("2")].map(|version| call(version).conflict(&open, &new).is_some())
        };
        let confirmed = evolution::confirm(open.record.clone(), &Status::default());
        assert_eq!(conflicts(confirmed.unwrap()), [true, true, false]);
        assert_eq!(
            conflicts(evolution::roll_back(&open, [].into()).unwrap()),
            [false, false, true]
        );
    }
}
