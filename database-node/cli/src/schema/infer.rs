//! `pliant-node schema infer`.

use pliantdb_core::{CollectionName, Error, Listing, Request, Response, shorten};
use pliantdb_query::{Definition, Inference};
use serde::Serialize;

use crate::builtin;
use crate::failure::{Failure, Kind};
use crate::output::Output;
use crate::target::{TargetDatabase, execute};

/// Documents per list request.
const PAGE_SIZE: usize = 1000;

#[derive(Default, Serialize)]
struct Draft {
    definition: Definition,
    /// The paths of undeclared fields, starting with their collection.
    omitted: Vec<String>,
}

impl Draft {
    fn add(&mut self, name: &CollectionName, inference: &Inference) {
        let (collection, omitted) = inference.finish();
        self.omitted
            .extend(omitted.iter().map(|path| format!("{name}.{path}")));
        self.definition.collections.insert(name.clone(), collection);
    }

    fn to_yaml(&self) -> String {
        let mut yaml = self.definition.to_yaml().trim_end().to_owned();
        if !self.omitted.is_empty() {
            yaml.push_str(
                "\n# Omitted, because their values differ in type or their names cannot be declared:",
            );
        }
        for path in &self.omitted {
            yaml.push_str(&format!("\n#   {:?}", shorten(path)));
        }
        yaml
    }
}

pub(super) fn run(
    database: &TargetDatabase,
    collections: &[CollectionName],
    limit: usize,
    out: Output,
) -> Result<(), Failure> {
    let collections = match collections {
        [] => builtin::collections(database)?,
        named => named.to_vec(),
    };
    if collections.is_empty() {
        return Err(Failure::new(
            Kind::Failed,
            "the database has no documents; import some first",
        ));
    }
    let mut draft = Draft::default();
    // Apply refuses a version below the declared one.
    draft.definition.version =
        builtin::schema_if_any(database)?.map_or(1, |schema| schema.newest().version());
    for name in &collections {
        draft.add(name, &sample(database, name, limit)?);
    }
    out.untrusted_result(&draft.to_yaml(), &draft)
}

/// Reads the first `limit` documents in id order.
fn sample(
    database: &TargetDatabase,
    collection: &CollectionName,
    limit: usize,
) -> Result<Inference, Failure> {
    let (mut inference, mut after, mut count) = (Inference::default(), None, 0);
    loop {
        let listing = Listing {
            after,
            limit: PAGE_SIZE.min(limit - count),
            ..Listing::default()
        };
        let request = Request::List {
            collection: collection.clone(),
            listing,
        };
        let Response::Page(page) = execute(database, request)? else {
            return Err(Error::unexpected_response().into());
        };
        for document in &page.documents {
            inference.add(document.body.as_str());
        }
        count += page.documents.len();
        after = page.next;
        if after.is_none() || count >= limit {
            break;
        }
    }
    if count == 0 {
        let message = format!("the collection {collection} has no documents; check its name and --database");
        return Err(Failure::new(Kind::Failed, message));
    }
    Ok(inference)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn draft_parses_and_lists_omitted_fields_in_a_comment() {
        let (mut draft, mut inference) = (Draft::default(), Inference::default());
        inference.add(r#"{"n": 1, "mixed": 1, "a\nb": 1}"#);
        inference.add(r#"{"n": 2, "mixed": "x"}"#);
        draft.add(&"things".parse().unwrap(), &inference);
        let yaml = draft.to_yaml();
        assert!(
            yaml.ends_with("\n#   \"things.a\\nb\"\n#   \"things.mixed\""),
            "{yaml}"
        );
        assert_eq!(Definition::parse(&yaml).unwrap(), draft.definition);
    }
}
