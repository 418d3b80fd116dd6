//! Runs `find` on a database that has all slots.

use pliantdb_core::{Body, Error};
use pliantdb_query::admin::FindRequest;

use crate::embedded::database::Database;
use crate::engine::declared::local_reader::LocalReader;

impl Database {
    /// Runs a `find` that is already authorized.
    ///
    /// # Errors
    /// As [`FindRequest::run`], and [`Error::Closed`] on one of several shards.
    #[doc(hidden)]
    pub fn run_find(&self, request: &FindRequest) -> Result<Body, Error> {
        let schema = self.declared_schema()?;
        let reader = LocalReader::new(&self.engine, self.name())?;
        request.run(schema.as_deref(), self.now_ms(), &reader)
    }
}
