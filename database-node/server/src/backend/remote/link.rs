//! One connection to a storage node.

use std::time::Duration;

use pliantdb_client::{AsyncClient, Options, Trust};
use pliantdb_core::protocol::{Credentials, Reply, Secret, ServerRequest};
use pliantdb_core::{Body, DatabaseName, Error, Request, Response};
use rand::seq::SliceRandom;
use tokio_util::sync::CancellationToken;

use crate::STORAGE_API;
use crate::backend::storage_api::{self, StorageResponse};
use crate::config::role::StorageNodes;

const CONNECT_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) struct Link {
    pub(super) client: AsyncClient,
    pub(super) token: Secret,
    /// Cancelled when the node has stopped responding, which ends the requests in flight.
    pub(super) abandoned: CancellationToken,
}

impl Link {
    /// Tries the nodes in random order, which spreads the servers over them. The client keeps that order when it reconnects.
    pub(super) async fn open(nodes: &StorageNodes, token: Secret) -> Result<Self, Error> {
        let mut addresses: Vec<_> = nodes
            .addresses
            .iter()
            .map(|address| address.replacen("http", "ws", 1))
            .collect();
        addresses.shuffle(&mut rand::rng());
        let options = Options {
            credentials: Some(Credentials::Token(token.clone())),
            trust: nodes.ca_file.clone().map_or(Trust::System, Trust::Authorities),
            connect_timeout: CONNECT_TIMEOUT * u32::try_from(addresses.len()).unwrap_or(u32::MAX),
            answer_timeout: None,
            finds_nodes: false,
        };
        let client = AsyncClient::connect(&addresses.join(","), options).await?;
        Ok(Self {
            client,
            token,
            abandoned: CancellationToken::new(),
        })
    }

    /// The inner result is the storage node's. Of the outer errors, only [`Error::Disconnected`] and
    /// [`Error::UnknownOutcome`] leave the outcome unknown.
    pub(super) async fn call(&self, request: &Body) -> Result<Result<StorageResponse, Error>, Error> {
        let request = ServerRequest::Request {
            database: DatabaseName::default_database().into(),
            request: Request::Call {
                api: STORAGE_API.parse()?,
                body: request.clone(),
            },
        };
        match self
            .abandoned
            .run_until_cancelled(Box::pin(self.client.request(request)))
            .await
        {
            Some(Ok(Reply::Response(Response::Called(Ok(response))))) => {
                storage_api::decode(&response).map_err(|error| Error::Disconnected(error.to_string()))
            }
            Some(Ok(_)) => Err(Error::unexpected_response()),
            Some(Err(Error::UnknownApi(_))) => Err(Error::Unavailable(
                "the storage address is not a node's admin listener; set PLIANT_STORAGE to its adminListen"
                    .to_owned(),
            )),
            Some(Err(error)) => Err(error),
            None => Err(Error::Disconnected("the request to the storage node".to_owned())),
        }
    }
}
