//! The methods of a database for its declared schema.

use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use pliantdb_core::access::administrator;
use pliantdb_core::backoff::Backoff;
use pliantdb_core::{
    ApiName, Body, CollectionName, Error, Operation, Rejection, Request, RequestId, Response,
};
use pliantdb_query::admin::{self, Command, Failure, Host, Report, SCHEMA_API, Status};
use pliantdb_query::{
    Additions, Call, Checked, CombinedWrites, Conflicts, CursorKey, CursorSeal, Parameters, Partial, Read,
    Reader, Schema, User, Writes,
};

use super::{record, tasks};
use crate::embedded::database::Database;
use crate::engine::declared::local_reader::{InlineReader, LocalReader};
use crate::engine::writes::generate_document_id;
use crate::resources::workers;

/// How long a call is repeated while its documents or the schema keep changing.
const CONFLICT_TIMEOUT: Duration = Duration::from_secs(10);

impl Database {
    /// Applies a declared schema, in YAML or JSON. Its indexes are built in the background, and its endpoints are served at
    /// once: see [`pliantdb_core::Connection::endpoint`].
    ///
    /// # Errors
    /// The errors in the schema, or those of a write. The previous schema then keeps serving.
    pub fn apply_schema(&self, source: &str) -> Result<Report, Failure> {
        self.change_schema(&Command::Apply {
            source: source.to_owned(),
            dry_run: false,
        })
    }

    /// Applies a declared schema, or confirms, rolls back or pauses its migration.
    ///
    /// # Errors
    /// As [`Database::apply_schema`].
    pub fn change_schema(&self, command: &Command) -> Result<Report, Failure> {
        admin::change(&Admin(self), command)
    }

    /// Reports the declared schema's index builds, its migration, and the documents that do not fit it.
    ///
    /// # Errors
    /// Any read error.
    pub fn schema_status(&self) -> Result<Status, Error> {
        admin::status(&Admin(self))
    }

    /// Returns the declared schema, if the database has one.
    ///
    /// # Errors
    /// Any read error.
    pub fn declared_schema(&self) -> Result<Option<Arc<Schema>>, Error> {
        self.entry()?;
        self.engine.declared(self.name())
    }

    /// Calls an endpoint as a user, whom row rules then apply to. Roles and rate limits are left to the program.
    ///
    /// # Errors
    /// [`Error::UnknownApi`], [`Error::Invalid`] for wrong parameters or an exceeded limit, [`Error::Refused`], [`Error::Denied`] by a row rule,
    /// and the errors of a read or write.
    pub fn call_endpoint(&self, name: &ApiName, parameters: Body, user: &User) -> Result<Body, Error> {
        let parameters = Parameters {
            text: Vec::new(),
            json: Some(parameters),
        };
        let invalid =
            |violations| Error::Invalid(format!("the parameters of {name} are invalid:{violations}"));
        let (version, unknown) = (parameters.version().map_err(invalid)?, || {
            Error::UnknownApi(name.clone())
        });
        let call = || {
            let schema = self.declared_schema()?.ok_or_else(unknown)?;
            let (endpoint, _) = schema.route(version, &[name.to_string()])?.ok_or_else(unknown)?;
            endpoint.check_usable()?;
            let mut call = match endpoint.check(&schema, &parameters, user, self.now_ms())? {
                Checked::Permitted(call) => call,
                Checked::Invalid(violations) => return Err(invalid(violations)),
                Checked::Denied => {
                    return Err(Error::Denied(format!(
                        "the user does not satisfy the rule of the endpoint {name}"
                    )));
                }
            };
            let Some(seal) = endpoint.cursor_seal(&call) else {
                return self.run_endpoint(&call);
            };
            if call.has_cursor() {
                seal.open(&self.cursor_key()?, &mut call).map_err(invalid)?;
            }
            match self.run_endpoint(&call)? {
                page if CursorSeal::has_next(&page) => seal.seal(&self.cursor_key()?, &page),
                page => Ok(page),
            }
        };
        retry(call, |rejection| {
            matches!(rejection, Rejection::SchemaMoved { .. })
        })
    }

    /// Reads the key, or creates it.
    pub(super) fn cursor_key(&self) -> Result<CursorKey, Error> {
        let send = |request| self.execute(request).map(CursorKey::from_response);
        match send(CursorKey::read()?)? {
            Some(key) => Ok(key),
            None => send(CursorKey::create(rand::random())?)?.ok_or_else(Error::unexpected_response),
        }
    }

    /// Runs a call that is already authorized.
    ///
    /// # Errors
    /// As [`Database::call_endpoint`], and [`Rejection::SchemaMoved`] if the call is for another generation of the schema.
    #[doc(hidden)]
    pub fn run_endpoint(&self, call: &Call) -> Result<Body, Error> {
        if !call.is_write() {
            let local = || {
                let schema = self.declared_schema()?.ok_or_else(Schema::moved)?;
                schema.run_read(call, &LocalReader::new(&self.engine, self.name())?)
            };
            return self.serve(local, |router| router.run_read(call));
        }
        let write = || {
            let writes = self.plan_endpoint(call)?;
            if !writes.changes.is_empty() {
                self.execute(Request::Transact(writes.changes))?;
            }
            Ok(writes.response)
        };
        let mut conflicts = Conflicts::of(call);
        retry(write, |rejection| conflicts.should_retry(rejection))
    }

    /// Computes the transaction of an authorized call, without committing it.
    ///
    /// # Errors
    /// As [`Database::run_endpoint`].
    #[doc(hidden)]
    pub fn plan_endpoint(&self, call: &Call) -> Result<Writes, Error> {
        self.serve(
            || self.plan_endpoints(std::slice::from_ref(call))?.into_single(),
            |router| router.plan(call),
        )
    }

    /// Like [`Database::plan_endpoint`], for as many of the calls as can commit together.
    ///
    /// # Errors
    /// Those that concern all calls, and [`Error::Closed`] on one of several shards.
    #[doc(hidden)]
    pub fn plan_endpoints(&self, calls: &[Call]) -> Result<CombinedWrites, Error> {
        let schema = self.declared_schema()?.ok_or_else(Schema::moved)?;
        let (reader, version) = (
            LocalReader::new(&self.engine, self.name())?,
            self.engine.apply_version(),
        );
        Ok(schema.plan_writes(calls, (&reader, version), &|_| generate_document_id()))
    }

    /// Prepares a write on one of several shards, with a reader of all. Equal `id_seed`s generate equal document ids.
    ///
    /// # Errors
    /// As [`crate::AsyncDatabase::prepare`], and the errors of `reader`.
    #[doc(hidden)]
    pub fn prepare_with(
        &self,
        request: Request,
        id: Option<RequestId>,
        reader: &dyn Reader,
        id_seed: RequestId,
    ) -> Result<(Operation, Additions), Error> {
        let prepared = self
            .engine
            .prepare(self.name(), request, id, Some((reader, id_seed)), false);
        // The replica may have closed meanwhile.
        self.entry()?;
        prepared
    }

    /// Runs a short read without blocking, if its data is in memory. After `None`, call [`Database::run_endpoint`], which
    /// also reports any error.
    #[doc(hidden)]
    #[must_use]
    pub fn try_run_endpoint(&self, call: &Call) -> Option<Body> {
        let schema = self.declared_schema().ok()??;
        if !schema.is_short(call) || !self.engine.is_whole(self.name()).ok()? {
            return None;
        }
        let reader = InlineReader::new(&self.engine, self.name()).ok()?;
        let body = workers::try_query_inline(self.name(), || schema.run_read(call, &reader).ok());
        schema.report_inline(call, body.is_some());
        if reader.has_exceeded_bytes() {
            schema.report_long(call);
        }
        body
    }

    /// Calls a custom API, and never an endpoint or a built-in API, which a server must authorize differently.
    ///
    /// # Errors
    /// [`Error::UnknownApi`], and the errors of the call.
    #[doc(hidden)]
    pub fn call_custom_api(&self, api: &ApiName, body: &Body) -> Result<Result<Body, Body>, Error> {
        self.apis.call(self, api, body)
    }

    /// Calls a custom API, a built-in one or an endpoint. An embedded program has all rights.
    pub(crate) fn call_api(&self, api: &ApiName, body: Body) -> Result<Result<Body, Body>, Error> {
        match api.as_str() {
            _ if self.apis.contains(api) => self.call_custom_api(api, &body),
            SCHEMA_API => admin::call(&Admin(self), &body),
            _ => self
                .call_endpoint(
                    api,
                    body,
                    &User {
                        roles: vec![administrator()],
                        ..User::default()
                    },
                )
                .map(Ok),
        }
    }
}

/// Repeats work that changed nothing because of a conflict.
fn retry(
    work: impl Fn() -> Result<Body, Error>,
    mut is_conflict: impl FnMut(&Rejection) -> bool,
) -> Result<Body, Error> {
    let (started, mut backoff) = (
        Instant::now(),
        Backoff::new(Duration::from_millis(1), Duration::from_millis(50)),
    );
    loop {
        match work() {
            Err(Error::Rejected(rejection)) if is_conflict(&rejection) => {
                if started.elapsed() > CONFLICT_TIMEOUT {
                    return Err(Error::Busy);
                }
                thread::sleep(backoff.next_delay().mul_f64(rand::random()));
            }
            result => return result,
        }
    }
}

/// Keeps the methods of [`Host`] out of the public interface.
struct Admin<'d>(&'d Database);

impl Host for Admin<'_> {
    fn schema(&self) -> Result<Option<Arc<Schema>>, Error> {
        self.0.declared_schema()
    }

    fn execute(&self, request: Request) -> Result<Response, Error> {
        self.0.execute(request)
    }

    fn has_rust_views(&self, collection: &CollectionName) -> Result<bool, Error> {
        let metadata = self.0.engine.state(self.0.name())?.state.metadata;
        Ok(metadata
            .rust_views()
            .any(|view| view.definition.collection == *collection))
    }

    fn read(&self, read: &Read) -> Result<Vec<Partial>, Error> {
        self.0.serve(
            || LocalReader::new(&self.0.engine, self.0.name())?.read(read),
            |router| router.read(read),
        )
    }

    fn apply_version(&self) -> u16 {
        self.0.engine.apply_version()
    }

    fn is_encrypted(&self) -> bool {
        self.0.engine.store.is_encrypted()
    }

    fn install(&self, base: u64, schema: &Schema) -> Result<(), Error> {
        let install = || record::install(self.0, base, schema);
        match self.schema()? {
            Some(old) if old.generation() == base => tasks::after_draining(self.0, (&old, schema), install),
            Some(_) => Err(Schema::moved()),
            None => install(),
        }
    }
}
