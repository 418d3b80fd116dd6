//! The broker's part in deploying functions: it stores the code, and activates a version that every worker has compiled.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use pliantdb_core::{ApiName, DatabaseName, DocumentId, Error, Precondition};
use pliantdb_queue::{Deployment, MAX_FUNCTIONS, Version};

use super::Broker;
use super::store::{CODE, FUNCTIONS, Store, code_id, delete, parse, put};
use crate::backend::Databases;
use crate::execution::queue_protocol::Code;

fn record_id(name: &ApiName) -> Result<DocumentId, Error> {
    name.as_str().parse().map_err(Error::invalid)
}

impl Store<'_> {
    /// A function's record, which is empty if it was never deployed, and the precondition for changing it.
    pub(super) async fn deployment(&self, name: &ApiName) -> Result<(Deployment, Precondition), Error> {
        Ok(match self.get(FUNCTIONS, &record_id(name)?).await? {
            Some(document) => (parse(&document)?, Precondition::Revision(document.revision)),
            None => (Deployment::empty(name.clone()), Precondition::Absent),
        })
    }

    /// Replaces or deletes a record, and keeps exactly the code that the new one needs.
    async fn replace_deployment(
        &self,
        (old, unchanged): &(Deployment, Precondition),
        new: Option<&Deployment>,
        code: Option<&str>,
    ) -> Result<(), Error> {
        let (name, kept) = (
            &old.name,
            Vec::from_iter(new.into_iter().flat_map(Deployment::versions)),
        );
        let mut changes = vec![match new {
            Some(new) => put(FUNCTIONS, record_id(name)?, new, *unchanged)?,
            None => delete(FUNCTIONS, record_id(name)?, *unchanged)?,
        }];
        for version in old.versions().filter(|version| !kept.contains(version)) {
            changes.push(delete(CODE, code_id(name, version)?, Precondition::None)?);
        }
        if let Some((version, code)) = new.and_then(|new| new.pending.as_ref()).zip(code) {
            changes.push(put(CODE, code_id(name, version)?, &code, Precondition::None)?);
        }
        self.transact(changes).await
    }
}

impl Broker {
    pub(super) async fn load_functions(
        &self,
        databases: &Databases,
        database: &DatabaseName,
    ) -> Result<Vec<Deployment>, Error> {
        // Concurrent deployments can exceed the limit slightly.
        let page = Store::new(databases, database)
            .list(FUNCTIONS, None, 2 * MAX_FUNCTIONS)
            .await?;
        let functions: Vec<Deployment> = page.documents.iter().map(parse).collect::<Result<_, _>>()?;
        let mut state = self.state();
        if functions.is_empty() {
            state.functions.remove(database);
        } else {
            state.databases.insert(database.clone());
            state.functions.insert(database.clone(), functions.clone());
        }
        Ok(functions)
    }

    pub(super) async fn deploy(
        &self,
        databases: &Databases,
        database: &DatabaseName,
        name: &ApiName,
        code: &str,
    ) -> Result<Deployment, Error> {
        let bytes = STANDARD
            .decode(code)
            .map_err(|error| Error::Invalid(format!("the code is not in base64: {error}")))?;
        let (version, store) = (Version::of(&bytes)?, Store::new(databases, database));
        let old = store.deployment(name).await?;
        if old.1 == Precondition::Absent
            && self.load_functions(databases, database).await?.len() >= MAX_FUNCTIONS
        {
            return Err(Error::Invalid(format!(
                "the database has reached its limit of {MAX_FUNCTIONS} functions; delete one"
            )));
        }
        let new = old.0.clone().deploy(version);
        self.state().databases.insert(database.clone());
        store.replace_deployment(&old, Some(&new), Some(code)).await?;
        self.load_functions(databases, database).await?;
        Ok(new)
    }

    pub(super) async fn delete_function(
        &self,
        databases: &Databases,
        database: &DatabaseName,
        name: &ApiName,
    ) -> Result<(), Error> {
        let store = Store::new(databases, database);
        let old = store.deployment(name).await?;
        if old.1 == Precondition::Absent {
            return Err(Error::Invalid(format!(
                "there is no function {name}; see pliant-node function list"
            )));
        }
        store.replace_deployment(&old, None, None).await?;
        self.load_functions(databases, database).await.map(drop)
    }

    pub(super) fn wanted_code(&self) -> Vec<Code> {
        let mut code = Vec::new();
        for (database, functions) in &self.state().functions {
            for function in functions {
                code.extend(
                    function
                        .versions()
                        .map(|version| (database.clone(), function.name.clone(), version.clone())),
                );
            }
        }
        code
    }

    /// Activates or rejects the pending versions that the workers have reported on.
    pub(super) async fn settle_functions(&self, databases: &Databases) {
        let functions = self.state().functions.clone();
        for (database, functions) in &functions {
            for function in functions
                .iter()
                .filter(|function| self.settled(function) != **function)
            {
                if let Err(error) = self.settle(databases, database, &function.name).await {
                    tracing::debug!(%database, function = %function.name, %error, "Failed to activate a function; retrying");
                }
            }
        }
    }

    fn settled(&self, function: &Deployment) -> Deployment {
        let state = self.state();
        let result = |worker| {
            state
                .compiled
                .get(&worker)?
                .get(&function.pending.as_ref()?.sha256)
        };
        function
            .clone()
            .settle(&state.schedule.workers().map(result).collect::<Vec<_>>())
    }

    async fn settle(
        &self,
        databases: &Databases,
        database: &DatabaseName,
        name: &ApiName,
    ) -> Result<(), Error> {
        let store = Store::new(databases, database);
        let old = store.deployment(name).await?;
        let new = self.settled(&old.0);
        if new != old.0 {
            store.replace_deployment(&old, Some(&new), None).await?;
            match &new.rejected {
                Some((version, reason)) => {
                    tracing::warn!(%database, function = %name, sha256 = version.sha256, reason, "Rejected a function");
                }
                None => {
                    tracing::info!(%database, function = %name, sha256 = new.active.as_ref().map(|version| &version.sha256), "Activated a function");
                }
            }
        }
        self.load_functions(databases, database).await.map(drop)
    }
}
