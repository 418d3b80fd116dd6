//! The rebalancing and placement routes of the admin API.

use hyper::{Method, StatusCode};
use pliantdb_core::DatabaseName;
use pliantdb_core::admin::capacity::CapacityStatus;
use pliantdb_core::admin::placement::{Explanation, Placement, Topology};
use pliantdb_core::admin::rebalance::{Permit, RebalanceStatus, SettingsPatch};
use pliantdb_core::admin::shards::ShardLimits;
use serde::de::DeserializeOwned;

use super::client::{CHANGE_TIMEOUT, NO_BODY, NodeClient, READ_TIMEOUT, check_status, node_path, read};
use super::error::{NodeError, Problem};
use super::exchange::Address;

/// The shards and slots of a new database. The node chooses the omitted numbers.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Layout {
    pub shards: Option<i32>,
    pub slots: Option<i32>,
}

impl NodeClient {
    /// The rebalancing status.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn rebalance_status(&self, node: &Address) -> Result<RebalanceStatus, NodeError> {
        self.get(node, "/rebalance").await
    }

    /// The disk use and the load. `removals` names pods in the order in which they would leave.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn capacity(&self, node: &Address, removals: &[String]) -> Result<CapacityStatus, NodeError> {
        self.get(node, &format!("/capacity?remove={}", removals.join(",")))
            .await
    }

    /// Changes the rebalancing settings.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn set_rebalance_settings(
        &self,
        node: &Address,
        patch: &SettingsPatch,
    ) -> Result<(), NodeError> {
        self.change(node, Method::PATCH, "/rebalance/settings", Some(patch))
            .await
            .map(drop)
    }

    /// Replaces the permit of a plan.
    ///
    /// # Errors
    /// [`NodeError::Refused`] if the plan has ended.
    pub async fn set_permit(&self, node: &Address, plan: u64, permit: &Permit) -> Result<(), NodeError> {
        let path = format!("/rebalance/plans/{plan}/permit");
        self.change(node, Method::PUT, &path, Some(permit))
            .await
            .map(drop)
    }

    /// Revokes the permit of a plan.
    ///
    /// # Errors
    /// [`NodeError::Refused`] if the plan has ended.
    pub async fn revoke_permit(&self, node: &Address, plan: u64) -> Result<(), NodeError> {
        let path = format!("/rebalance/plans/{plan}/permit");
        self.change(node, Method::DELETE, &path, NO_BODY).await.map(drop)
    }

    /// Cancels a plan.
    ///
    /// # Errors
    /// [`NodeError::Refused`] if the plan has ended.
    pub async fn cancel_plan(&self, node: &Address, plan: u64) -> Result<(), NodeError> {
        let path = format!("/rebalance/plans/{plan}/cancel");
        self.change(node, Method::POST, &path, NO_BODY).await.map(drop)
    }

    /// The placement of a database; `None` if the database does not exist.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn placement(
        &self,
        node: &Address,
        database: &DatabaseName,
    ) -> Result<Option<Explanation>, NodeError> {
        let path = format!("/databases/{database}/placement");
        let response = self
            .request(node, Method::GET, &path, NO_BODY, READ_TIMEOUT)
            .await?;
        match response.status {
            StatusCode::NOT_FOUND => Ok(None),
            _ => read(&check_status(response)?).map(Some),
        }
    }

    /// Sets the placement of a database, and creates the database with `layout` if it is missing.
    ///
    /// # Errors
    /// [`NodeError::Refused`] if the rule is invalid or, except in a dry run, cannot be met.
    pub async fn set_placement(
        &self,
        node: &Address,
        database: &DatabaseName,
        placement: &Placement,
        layout: Layout,
        dry_run: bool,
    ) -> Result<Explanation, NodeError> {
        let dry_run = if dry_run { "&dryRun=true" } else { "" };
        let parameter =
            |name, value: Option<i32>| value.map(|value| format!("&{name}={value}")).unwrap_or_default();
        let (shards, slots) = (
            parameter("shards", layout.shards),
            parameter("slots", layout.slots),
        );
        let path = format!("/databases/{database}/placement?create=true{shards}{slots}{dry_run}");
        read(&self.change(node, Method::PUT, &path, Some(placement)).await?)
    }

    /// The limits on a database's number of shards.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn shard_limits(
        &self,
        node: &Address,
        database: &DatabaseName,
    ) -> Result<ShardLimits, NodeError> {
        self.get(node, &format!("/databases/{database}/shards")).await
    }

    /// Changes the limits of an existing database.
    ///
    /// # Errors
    /// [`NodeError::Refused`] if the database cannot have that many shards.
    pub async fn set_shard_limits(
        &self,
        node: &Address,
        database: &DatabaseName,
        limits: ShardLimits,
    ) -> Result<(), NodeError> {
        let path = format!("/databases/{database}/shards");
        self.change(node, Method::PUT, &path, Some(&limits))
            .await
            .map(drop)
    }

    /// Deletes a database. A missing database is not an error.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn delete_database(&self, node: &Address, database: &DatabaseName) -> Result<(), NodeError> {
        let path = format!("/databases/{database}");
        let response = self
            .request(node, Method::DELETE, &path, NO_BODY, CHANGE_TIMEOUT)
            .await?;
        if Problem::of(&response).is("unknown-database") {
            Ok(())
        } else {
            check_status(response).map(drop)
        }
    }

    /// Sets the attributes that the member `name` cannot find out itself.
    ///
    /// # Errors
    /// [`NodeError`].
    pub async fn set_topology(
        &self,
        node: &Address,
        name: &str,
        topology: &Topology,
    ) -> Result<(), NodeError> {
        let path = format!("{}/topology", node_path(name));
        self.change(node, Method::PUT, &path, Some(topology))
            .await
            .map(drop)
    }

    async fn get<T: DeserializeOwned>(&self, node: &Address, path: &str) -> Result<T, NodeError> {
        let response = self
            .request(node, Method::GET, path, NO_BODY, READ_TIMEOUT)
            .await?;
        read(&check_status(response)?)
    }
}
