//! This node's copies of declared schemas, and the commands that change them.

use std::collections::HashMap;
use std::sync::Arc;

use pliantdb_core::access::{Action, Need, Resource};
use pliantdb_core::protocol::DatabaseHandle;
use pliantdb_core::sync::RwLock;
use pliantdb_core::{Body, Consistency, DatabaseName, Error, Response};
use pliantdb_query::Schema;
use pliantdb_query::admin::{Command, Stored};

use super::Dispatcher;
use crate::access::Caller;
use crate::execution::schema_version::check_apply_version;
use crate::execution::work::DeclaredWork;

/// An endpoint or a function can expose or change any document, and reports quote documents.
pub(super) const ALL_ACTIONS: &[Action] = &[Action::Define, Action::Read, Action::Write, Action::Delete];

/// A copy may be outdated. A call names the generation that it was checked against, and fails where the data has another.
#[derive(Default)]
pub(super) struct SchemaCache {
    schemas: RwLock<HashMap<DatabaseName, Arc<Schema>>>,
    /// Keeps concurrent requests from compiling the same schema.
    compiling: tokio::sync::Mutex<()>,
}

impl Dispatcher {
    pub(crate) fn cached_schema(&self, database: &DatabaseName) -> Option<Arc<Schema>> {
        self.declared.schemas.read().get(database).cloned()
    }

    /// The database's current declared schema. It does not authorize.
    pub(crate) async fn declared_schema(
        &self,
        database: &DatabaseHandle,
        consistency: Consistency,
    ) -> Result<Option<Arc<Schema>>, Error> {
        let cached = self.cached_schema(&database.name);
        let known = cached.as_ref().map_or(0, |schema| schema.generation());
        let stored: Option<Stored> = match self
            .databases
            .declared(database, DeclaredWork::Fetch { known }, consistency)
            .await
        {
            Ok((Response::Value(None), _)) => return Ok(cached),
            Ok((Response::Value(Some(stored)), _)) => stored.read().map_err(Error::invalid)?,
            Ok(_) => return Err(Error::unexpected_response()),
            Err(error) => {
                if matches!(error, Error::UnknownDatabase(_)) {
                    self.declared.schemas.write().remove(&database.name);
                }
                return Err(error);
            }
        };
        let Some(stored) = stored else {
            self.declared.schemas.write().remove(&database.name);
            return Ok(None);
        };
        let _compiling = self.declared.compiling.lock().await;
        if let Some(schema) = self
            .cached_schema(&database.name)
            .filter(|schema| schema.generation() == stored.generation)
        {
            return Ok(Some(schema));
        }
        let schema = Arc::new(
            tokio::task::spawn_blocking(move || stored.compile())
                .await
                .map_err(|_| Error::Closed)??,
        );
        self.declared
            .schemas
            .write()
            .insert(database.name.clone(), Arc::clone(&schema));
        Ok(Some(schema))
    }

    /// Whether the schema has a property. It asks the database only if the copy does not have it.
    pub(crate) async fn schema_satisfies(
        &self,
        database: &DatabaseHandle,
        consistency: Consistency,
        test: impl Fn(&Schema) -> bool,
    ) -> Result<bool, Error> {
        if self
            .cached_schema(&database.name)
            .is_some_and(|schema| test(&schema))
        {
            return Ok(true);
        }
        match self.declared_schema(database, consistency).await {
            Err(Error::UnknownDatabase(_)) => Ok(false),
            schema => Ok(schema?.is_some_and(|schema| test(&schema))),
        }
    }

    /// Authorizes, runs and audits a command. The inner error is [`pliantdb_query::SchemaErrors`].
    pub(crate) async fn schema_command(
        &self,
        caller: &Caller,
        database: &DatabaseHandle,
        command: &Command,
    ) -> Result<Result<Body, Body>, Error> {
        let (actions, audited): (&[Action], _) = match command {
            Command::Get => (&[], None),
            Command::Status => (&[Action::Read], None),
            Command::Apply { dry_run, .. } => (ALL_ACTIONS, (!dry_run).then_some("apply schema")),
            Command::Confirm => (ALL_ACTIONS, Some("confirm migration")),
            Command::Rollback => (ALL_ACTIONS, Some("roll back migration")),
            Command::Convert { .. } => (ALL_ACTIONS, Some("permit conversion")),
        };
        actions.iter().try_for_each(|action| {
            caller.check_need(&Need::Action(*action, Resource::Database(&database.name)))
        })?;
        caller.check_need(&Need::Any(&database.name))?;
        check_apply_version(command, self.databases.apply_version()?).await?;
        let _invalidation = audited.map(|_| self.responses.invalidate_after(&database.name, || None));
        let is_repeatable = !matches!(command, Command::Confirm | Command::Rollback);
        let work = DeclaredWork::Command {
            command: Body::of(command).map_err(Error::invalid)?,
            is_repeatable,
        };
        let result = self
            .databases
            .declared(database, work, Consistency::default())
            .await
            .and_then(|(response, _)| match response {
                Response::Called(result) => Ok(result),
                _ => Err(Error::unexpected_response()),
            });
        if let Some(action) = audited {
            let refused = Error::invalid("the schema change was refused");
            let error = result
                .as_ref()
                .map_or_else(Some, |result| result.is_err().then_some(&refused));
            caller.record(action, Some(database.name.as_str()), None, error);
        }
        result
    }
}
