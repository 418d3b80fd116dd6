//! One subscriber of a live endpoint.

use std::sync::Arc;
use std::time::{Duration, Instant};

use pliantdb_core::Consistency;
use tokio::time::timeout;

use super::LiveBody;
use super::shared::{Membership, SharedResult};
use crate::access::Caller;
use crate::dispatch::{Dispatcher, EndpointRequest, NotCalled};
use crate::telemetry::metrics::InFlight;

/// How often an idle subscriber is authorized again.
const AUTHORIZATION_INTERVAL: Duration = Duration::from_secs(1);

impl Dispatcher {
    /// Authorizes a call without counting it towards the rate limit, and returns whether its endpoint is live.
    pub(crate) async fn is_live(
        &self,
        caller: &Caller,
        request: &EndpointRequest,
    ) -> Result<bool, NotCalled> {
        let schema = self
            .declared_schema(&request.database, Consistency::Linearizable)
            .await?;
        let (_, endpoint, _) = self
            .check_call(caller, request, schema.as_ref(), &mut true)
            .await?;
        Ok(endpoint.definition().live)
    }
}

pub(crate) struct LiveSubscription {
    dispatcher: Arc<Dispatcher>,
    caller: Caller,
    request: EndpointRequest,
    /// A subscription counts once towards the rate limit.
    is_counted: bool,
    membership: Option<Membership>,
    /// The digest of the last result.
    delivered: Option<Arc<str>>,
    _open: InFlight,
}

impl LiveSubscription {
    pub(crate) fn new(dispatcher: &Arc<Dispatcher>, caller: Caller, request: EndpointRequest) -> Self {
        Self {
            dispatcher: Arc::clone(dispatcher),
            caller,
            request,
            is_counted: false,
            membership: None,
            delivered: None,
            _open: InFlight::count(&dispatcher.live.metrics.subscribers),
        }
    }

    /// Waits until the call has another result or error than the last. It is cancel safe.
    ///
    /// # Errors
    /// Those of a call, and [`NotCalled::Unknown`] if the endpoint is not live.
    pub(crate) async fn changed(&mut self) -> Result<Arc<LiveBody>, NotCalled> {
        let delivered = self.delivered.clone();
        loop {
            self.caller.await_accounts().await?;
            let membership = self.authorize().await?;
            if let Some(new) = membership
                .latest()
                .filter(|latest| Some(&latest.digest) != delivered.as_ref())
            {
                self.delivered = Some(new.digest);
                return new.result.map_err(NotCalled::from);
            }
            let _ = timeout(AUTHORIZATION_INTERVAL, membership.changed()).await;
        }
    }

    /// Checks the call like a new one, and returns the result that it may see. New roles or a new schema can make that another.
    async fn authorize(&mut self) -> Result<&mut Membership, NotCalled> {
        let (dispatcher, database) = (&self.dispatcher, &self.request.database);
        let schema = dispatcher
            .cached_schema(&database.name)
            .ok_or(NotCalled::Unknown)?;
        let (_, endpoint, call) = dispatcher
            .check_call(&self.caller, &self.request, Some(&schema), &mut self.is_counted)
            .await?;
        self.is_counted = true;
        if !endpoint.definition().live || endpoint.is_write() {
            return Err(NotCalled::Unknown);
        }
        let key = (database.clone(), endpoint.cache_key(&call));
        let unchanged = self
            .membership
            .take()
            .filter(|membership| *membership.key() == key);
        let membership = unchanged.unwrap_or_else(|| {
            // Taken before the evaluator starts, so that its first evaluation serves this subscriber.
            let now = Instant::now();
            SharedResult::find_or_start(dispatcher, key, (&schema, endpoint), call).join(now)
        });
        Ok(self.membership.insert(membership))
    }
}
