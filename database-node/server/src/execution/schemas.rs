//! The registry of schemas that are compiled into the server.

use std::collections::BTreeSet;

use pliantdb_core::protocol::SchemaOffer;
use pliantdb_core::{
    Error, InvalidSchema, Operation, Rejection, Schema, SchemaName, Schematic, ViewDefinition,
};
use pliantdb_storage::{Database, Storage};

use crate::security::certificate;

/// A schema with the code of its views.
struct Registered {
    offer: SchemaOffer,
    /// Sets a database's schema.
    define: fn(&Database) -> Result<(), Error>,
    /// Registers the view code with a database, for use once the database has this schema.
    learn: fn(&Database) -> Result<bool, Error>,
}

/// The schemas, and the names of the custom APIs. Schemas with the same name are versions of one schema.
#[derive(Default)]
pub(crate) struct Schemas(Vec<Registered>, BTreeSet<&'static str>);

impl Schemas {
    pub(crate) fn add<S: Schema>(&mut self) -> Result<(), InvalidSchema> {
        if let Some(offer) = SchemaOffer::of(&Schematic::of::<S>()?) {
            self.0.push(Registered {
                offer,
                define: Database::define_schema::<S>,
                learn: Database::learn_schema::<S>,
            });
        }
        Ok(())
    }

    pub(crate) fn add_api(&mut self, name: &'static str) {
        self.1.insert(name);
    }

    pub(crate) fn has_api(&self, name: &str) -> bool {
        self.1.contains(name)
    }

    /// The most recently added version of the schema with this name.
    pub(crate) fn by_name(&self, name: &SchemaName) -> Option<SchemaOffer> {
        let registered = self.0.iter().rfind(|registered| registered.offer.name == *name);
        registered.map(|registered| registered.offer.clone())
    }

    /// Attaches view code to every database whose schema is registered. Uses the matching version, or else the most
    /// recently added one.
    pub(crate) fn define_all(&self, storage: &Storage) -> Result<(), Error> {
        for name in storage.names() {
            let Some(current) = storage.schema(&name)? else {
                continue;
            };
            let by_name = || {
                self.0
                    .iter()
                    .filter(|registered| registered.offer.name == current.name)
            };
            let Some(registered) = by_name()
                .find(|registered| are_equivalent(&registered.offer, &current))
                .or(by_name().next_back())
            else {
                tracing::warn!(database = %name, schema = %current.name, "The database's schema is not registered with this server");
                continue;
            };
            (registered.define)(&storage.get(&name)?)?;
        }
        Ok(())
    }

    /// Registers all schemas with a database, so that it is usable as soon as another node defines one of them.
    pub(crate) fn register_with(&self, database: &Database) -> Result<(), Error> {
        self.0
            .iter()
            .try_for_each(|registered| (registered.learn)(database).map(drop))
    }

    /// A hash that is equal on servers that added the same schemas in the same order. `None` without schemas.
    pub(crate) fn fingerprint(&self) -> Option<String> {
        let offers: Vec<_> = self.0.iter().map(|registered| &registered.offer).collect();
        let encoded = postcard::to_stdvec(&offers).ok().filter(|_| !offers.is_empty())?;
        Some(certificate::fingerprint(&encoded))
    }

    /// Upgrades a database's schema if its current version is not registered. Never downgrades. May block.
    pub(crate) fn upgrade(&self, database: &Database) -> Result<(), Error> {
        let Some(current) = database.schema()? else {
            return Ok(());
        };
        let mut by_name = self
            .0
            .iter()
            .filter(|registered| registered.offer.name == current.name);
        if by_name
            .clone()
            .any(|registered| are_equivalent(&registered.offer, &current))
        {
            return Ok(());
        }
        match by_name.next_back() {
            Some(registered) if is_newer(&registered.offer, &current) => (registered.define)(database),
            _ => Ok(()),
        }
    }

    /// Fails if the schema has views whose code is not registered.
    pub(crate) fn check(&self, schema: Option<&SchemaOffer>) -> Result<(), Error> {
        schema.map_or(Ok(()), |schema| self.find_code(schema).map(drop))
    }

    /// Sets a database's schema. May block.
    ///
    /// # Errors
    /// As [`Schemas::check`], [`Rejection::OtherSchema`] if it has a schema of another name, and the errors of a write.
    pub(crate) fn apply(&self, database: &Database, schema: SchemaOffer) -> Result<(), Error> {
        match self.find_code(&schema)? {
            Some(registered) => (registered.define)(database),
            None => define_without_views(database, schema.name),
        }
    }

    /// Finds the registered schema. Returns `None` for an unregistered schema without views, which needs no code.
    fn find_code(&self, schema: &SchemaOffer) -> Result<Option<&Registered>, Error> {
        let registered = self
            .0
            .iter()
            .find(|registered| are_equivalent(&registered.offer, schema));
        match registered {
            Some(registered) => Ok(Some(registered)),
            None if schema.views.is_empty() => Ok(None),
            None => {
                let views: Vec<_> = schema.views.iter().map(|view| view.name.as_str()).collect();
                Err(Error::Invalid(format!(
                    "this server does not have the code of the schema {} with the views {}: views run on the \
                     server, so register the schema version that you use with \
                     Server::builder(…).schema::<S>()",
                    schema.name,
                    views.join(", ")
                )))
            }
        }
    }
}

/// Compares two schemas, ignoring the order of views.
pub(crate) fn are_equivalent(one: &SchemaOffer, other: &SchemaOffer) -> bool {
    one.name == other.name
        && one.views.len() == other.views.len()
        && one.views.iter().all(|view| other.views.contains(view))
}

/// Whether `one` is unambiguously newer than `other`: no view has a lower version, and either a view has a higher
/// version or `one` is a strict superset.
fn is_newer(one: &SchemaOffer, other: &SchemaOffer) -> bool {
    let version_in_one = |view: &ViewDefinition| {
        let same = |registered: &&ViewDefinition| {
            (&registered.collection, &registered.name) == (&view.collection, &view.name)
        };
        one.views.iter().find(same).map(|registered| registered.version)
    };
    let versions = || {
        other
            .views
            .iter()
            .map(|view| (version_in_one(view), view.version))
    };
    let has_higher = versions().any(|(ours, theirs)| ours.is_some_and(|ours| ours > theirs));
    let has_lower = versions().any(|(ours, theirs)| ours.is_some_and(|ours| ours < theirs));
    let has_all_and_more = one.views.len() > other.views.len() && versions().all(|(ours, _)| ours.is_some());
    !has_lower && (has_higher || has_all_and_more)
}

/// Defines a schema that has no views and therefore needs no code.
fn define_without_views(database: &Database, schema: SchemaName) -> Result<(), Error> {
    match database.schema()? {
        Some(current) if current.name != schema => Err(Rejection::OtherSchema {
            database: database.name().clone(),
            current: current.name,
            wanted: schema,
        }
        .into()),
        Some(current) if !current.views.is_empty() => Err(Error::Invalid(format!(
            "the schema {schema} of the database {:?} has {} views, but yours has none: use the database's \
             current schema",
            database.name(),
            current.views.len()
        ))),
        Some(_) => Ok(()),
        None => {
            database.propose(Operation::DefineSchema {
                database: database.name().clone(),
                schema,
                views: Vec::new(),
            })?;
            Ok(())
        }
    }
}

#[cfg(test)]
mod tests {
    use pliantdb_core::ViewPolicy;

    use super::*;

    fn offer(views: &[(&str, u64)]) -> SchemaOffer {
        let view = |&(name, version): &(&str, u64)| ViewDefinition {
            collection: "users".parse().unwrap(),
            name: name.parse().unwrap(),
            version,
            policy: ViewPolicy::Lazy,
            reduces: false,
        };
        SchemaOffer {
            name: "shop".parse().unwrap(),
            views: views.iter().map(view).collect(),
        }
    }

    #[test]
    fn at_most_one_of_two_versions_is_newer() {
        let later = [
            (vec![("a", 1)], vec![("a", 0)]),
            (vec![("a", 0), ("b", 0)], vec![("a", 0)]),
            // One view was removed and another changed.
            (vec![("a", 1)], vec![("a", 0), ("b", 0)]),
            (vec![("a", 0)], vec![]),
        ];
        for (one, other) in later {
            assert!(is_newer(&offer(&one), &offer(&other)), "{one:?} {other:?}");
            assert!(!is_newer(&offer(&other), &offer(&one)), "{other:?} {one:?}");
        }
        // Neither version is newer.
        let unclear = [
            (vec![("a", 0)], vec![("b", 0)]),
            (vec![("a", 0), ("b", 0)], vec![("a", 0), ("c", 0)]),
            (vec![("a", 1), ("b", 0)], vec![("a", 0), ("b", 1)]),
            (vec![("a", 0)], vec![("a", 0)]),
        ];
        for (one, other) in unclear {
            assert!(!is_newer(&offer(&one), &offer(&other)), "{one:?} {other:?}");
            assert!(!is_newer(&offer(&other), &offer(&one)), "{other:?} {one:?}");
        }
    }
}
