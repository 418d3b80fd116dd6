//! Creating databases.

use pliantdb_cluster::meta::Layout;
use pliantdb_core::protocol::{Reply, SchemaOffer, ServerRequest};
use pliantdb_core::{DatabaseName, Error};

use super::{Dispatcher, Outcome};
use crate::access::Caller;
use crate::access::audit::AuditedAction;

impl Dispatcher {
    /// Like [`Dispatcher::dispatch`] for [`ServerRequest::CreateDatabase`], which cannot carry a layout itself.
    pub(crate) async fn dispatch_create(
        &self,
        caller: &Caller,
        command: ServerRequest,
        layout: Layout,
    ) -> Result<Outcome, Error> {
        caller.check(&command)?;
        let (Some(change), ServerRequest::CreateDatabase { name, schema }) =
            (AuditedAction::of(&command), command)
        else {
            return Err(Error::unexpected_response());
        };
        let result = Box::pin(self.create(name.clone(), schema, layout)).await;
        caller.record(change.action, Some(name.as_str()), None, result.as_ref().err());
        result.map(Outcome::from)
    }

    pub(super) async fn create(
        &self,
        name: DatabaseName,
        schema: Option<SchemaOffer>,
        layout: Layout,
    ) -> Result<Reply, Error> {
        // Check the schema first, to avoid creating a database that cannot be opened.
        self.databases.check(schema.as_ref())?;
        self.databases.create(&name, layout).await?;
        self.databases.open(name, schema).await.map(Reply::Database)
    }
}
