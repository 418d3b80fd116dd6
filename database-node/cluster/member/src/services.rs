//! Requests between servers, carried over the members' network.

use std::fmt;
use std::pin::Pin;
use std::sync::Arc;

use bytes::Bytes;
use pliantdb_cluster::NodeId;

/// The first byte of a server request. No member request starts with it.
const SERVICE_PREFIX: u8 = 0xff;

type ResponseFuture = Pin<Box<dyn Future<Output = Bytes> + Send>>;

/// The handler for requests that other servers send with [`crate::Member::request_in`].
#[derive(Clone)]
pub struct Services(Arc<dyn Fn(NodeId, Bytes) -> ResponseFuture + Send + Sync>);

impl Services {
    /// `handler` receives the sender and the request. Its future is dropped if the sender cancels.
    pub fn new<F: Future<Output = Bytes> + Send + 'static>(
        handler: impl Fn(NodeId, Bytes) -> F + Send + Sync + 'static,
    ) -> Self {
        Self(Arc::new(move |from, payload| Box::pin(handler(from, payload))))
    }

    pub(crate) async fn handle(&self, from: NodeId, payload: Bytes) -> Bytes {
        (self.0)(from, payload).await
    }
}

impl fmt::Debug for Services {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Services")
    }
}

/// Adds the server request prefix.
pub(crate) fn wrap(payload: &[u8]) -> Bytes {
    [&[SERVICE_PREFIX], payload].concat().into()
}

/// Strips the prefix; `None` for a member request.
pub(crate) fn unwrap_payload(request: &Bytes) -> Option<Bytes> {
    request.starts_with(&[SERVICE_PREFIX]).then(|| request.slice(1..))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn distinguishes_server_requests_from_member_requests() {
        assert_eq!(unwrap_payload(&wrap(b"what")), Some(Bytes::from_static(b"what")));
        let member_request = crate::rpc::encode(&crate::rpc::MemberRequest::Overview);
        assert_eq!(unwrap_payload(&member_request), None);
        assert_eq!(unwrap_payload(&Bytes::new()), None);
    }
}
