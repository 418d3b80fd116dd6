//! The second phase of startup: certificates, the network, the driver and the background tasks.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use pliantdb_cluster::Settings;
use pliantdb_cluster::log::{Identity, read_identity};
use pliantdb_cluster::meta::{JOIN_REFUSED, KERNEL};
use pliantdb_cluster::node::{BootstrapNode, Event};
use pliantdb_cluster::wire::MESSAGE_LEVEL;
use pliantdb_cluster_driver::{Driver, Handle, Options as DriverOptions};
use pliantdb_cluster_transport::{Hooks, Network, Options as NetworkOptions, TransportEvent};
use pliantdb_core::sync::Mutex;
use pliantdb_core::{DatabaseName, SlotCount};
use pliantdb_storage::StorageError;
use pliantdb_storage::internal::node::{NodeDirectory, Opened};
use pliantdb_storage::internal::store::{Durability, OrderedStore};
use pliantdb_storage::internal::{FeedHistory, StateStore};
use tokio::sync::{Notify, watch};
use tokio::task::spawn_blocking;
use tokio_util::task::AbortOnDropHandle;

use crate::certificates::issuer::Issuer;
use crate::certificates::renewal::{renew, replicate_authority};
use crate::certificates::{CertificateSetup, load_or_obtain};
use crate::changes::{MetaClient, handle_encoded};
use crate::member::Member;
use crate::membership::{publish_attributes, sync_addresses};
use crate::options::{ADDRESS, Options, Startup};
use crate::resources::calibration::kernel_id;
use crate::resources::disk_space::{DiskSpaceMonitor, watch_disk_space};
use crate::resources::file_release::release_files;
use crate::resources::quarantine::release_quarantine;
use crate::resources::table_files::{maintain_files, maintain_log};
use crate::resources::usage::measure_usage;
use crate::services::Services;
use crate::startup::directory::Directory;
use crate::startup::opening::PendingMember;
use crate::startup::start_error::StartError;
use crate::status::events::AtomicCounters;
use crate::status::move_log::log_moves;

/// How often the certificate files are checked for changes.
const RELOAD_INTERVAL: Duration = Duration::from_secs(5);

impl Member {
    /// Opens the data directory and starts listening. Resumes as the node stored there, or bootstraps or joins a
    /// cluster. A joining node waits here for its certificate, then joins in the background ([`Member::joined`]).
    /// Requires a Tokio runtime.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn start(options: Options) -> Result<Self, StartError> {
        PendingMember::open(options).await?.start().await
    }
}

impl PendingMember {
    /// Continues the startup; see [`Member::start`].
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn start(self) -> Result<Member, StartError> {
        let Self {
            options,
            opened,
            identity,
        } = self;
        let Options {
            directory: path,
            name,
            mut attributes,
            listen,
            advertise,
            startup,
            certificates,
            memory: _,
            min_free_space,
            encryption: _,
            watch,
            services,
            timing,
            limits,
        } = options;
        let unusable = |reason| StartError::Directory {
            path: path.clone(),
            reason,
        };
        let directory = Directory::open(&path).map_err(unusable)?;
        let join_nonce = directory.join_nonce().map_err(unusable)?;
        let CertificateSetup { credentials, issuer } =
            load_or_obtain(&directory, &certificates, &startup).await?;
        let network = Network::bind_named(&name, listen, credentials.clone(), NetworkOptions::default())?;
        let address = advertise.unwrap_or_else(|| network.local_address().to_string());
        attributes.insert(ADDRESS.to_owned(), address);
        attributes.insert(MESSAGE_LEVEL.0.to_owned(), MESSAGE_LEVEL.1.to_owned());
        attributes.extend(kernel_id().map(|id| (KERNEL.to_owned(), id)));
        let settings = Settings {
            name,
            attributes: attributes.clone(),
            apply_version: pliantdb_core::APPLY_VERSION,
            seed: rand::random(),
            timing,
            limits,
        };
        let sender = network.sender();
        let joined = Arc::new(Notify::new());
        let notify_joined = Arc::clone(&joined);
        let events = Arc::new(AtomicCounters::default());
        let counters = Arc::clone(&events);
        let (refuse, join_refusal) = watch::channel(None);
        let on_event = move |event: Event| {
            match &event {
                Event::Joined(_) => notify_joined.notify_one(),
                Event::CannotJoin(reason) if reason.starts_with(JOIN_REFUSED) => {
                    refuse.send_replace(Some(reason.clone()));
                }
                _ => {}
            }
            counters.count(&event);
            log_event(event);
        };
        let bootstrap = startup.is_bootstrap().then(|| BootstrapNode {
            cluster: rand::random(),
            token: join_nonce,
            name: settings.name.clone(),
            attributes: settings.attributes.clone(),
            apply_version: settings.apply_version.min(limits.max_apply_version),
        });
        let data_path = path.clone();
        let open_driver = move || -> Result<_, StartError> {
            let (directory, identity) = prepare_directory(&data_path, opened, identity, bootstrap)?;
            let (log, state) = (Arc::clone(directory.log()), Arc::clone(directory.state()));
            let disk_space = DiskSpaceMonitor::new(&directory, min_free_space);
            let options = DriverOptions::default();
            let driver = Driver::open(settings, options, log, state, sender, watch, on_event)?;
            Ok((driver, disk_space, directory, identity))
        };
        let result = spawn_blocking(open_driver).await;
        let (driver, disk_space, directory, identity) =
            result.map_err(|error| unusable(io::Error::other(error)))??;
        let handle = driver.handle().clone();
        network.start(hooks(&handle, issuer.clone(), disk_space.clone(), services));
        network.set_join_service(issuer.as_ref().and_then(|issuer| issuer.join_service()));
        let network = Arc::new(network);
        let client = MetaClient { handle, network };
        let desired_attributes = watch::Sender::new(attributes);
        let backups = Arc::default();
        let mut tasks = vec![
            tokio::spawn(credentials.clone().reload_periodically(RELOAD_INTERVAL)),
            tokio::spawn(sync_addresses(client.clone(), joined)),
            tokio::spawn(publish_attributes(client.clone(), desired_attributes.subscribe())),
            tokio::spawn(watch_disk_space(client.handle.clone(), disk_space.clone())),
            tokio::spawn(log_moves(client.handle.meta_view())),
            tokio::spawn(maintain_files(
                client.handle.clone(),
                Arc::downgrade(directory.state()),
                disk_space.clone(),
                Arc::clone(&backups),
            )),
            tokio::spawn(maintain_log(
                client.handle.clone(),
                Arc::downgrade(directory.log()),
                disk_space.clone(),
                Arc::clone(&backups),
            )),
            tokio::spawn(release_files(disk_space.clone())),
            tokio::spawn(measure_usage(
                client.handle.clone(),
                disk_space.clone(),
                Arc::downgrade(directory.state()),
            )),
        ];
        if let Some(quarantine) = directory.quarantine() {
            tasks.push(tokio::spawn(release_quarantine(
                client.handle.clone(),
                quarantine,
            )));
        }
        if let Some(issuer) = &issuer {
            let (renewal_client, issuer) = (client.clone(), Arc::clone(issuer));
            tasks.push(tokio::spawn(renew(
                renewal_client,
                credentials.clone(),
                Arc::clone(&issuer),
            )));
            tasks.push(tokio::spawn(replicate_authority(
                client.clone(),
                credentials.clone(),
                issuer,
            )));
        }
        let seeds = match startup {
            Startup::Join { seeds, .. } => seeds,
            Startup::Bootstrap { .. } => Vec::new(),
        };
        let join_token = identity.is_none().then_some(join_nonce);
        tasks.push(tokio::spawn(find_peers(client.clone(), join_token, seeds)));
        Ok(Member {
            client,
            driver: Mutex::new(Some(driver)),
            issuer,
            disk_space,
            directory: Mutex::new(Some(directory)),
            attributes: desired_attributes,
            events,
            join_refusal,
            credentials,
            backups,
            transfer_requested: AtomicBool::new(false),
            tasks: Mutex::new(tasks.into_iter().map(AbortOnDropHandle::new).collect()),
        })
    }
}

/// Returns the node directory and, if it belongs to a cluster, the node's identity. Bootstraps the cluster first if
/// requested, adopting any standalone databases in the directory.
fn prepare_directory(
    path: &Path,
    opened: Opened,
    identity: Option<Identity>,
    bootstrap: Option<BootstrapNode>,
) -> Result<(NodeDirectory, Option<Identity>), StartError> {
    let directory = match (opened, bootstrap) {
        (Opened::Node(directory), Some(bootstrap)) if identity.is_none() => {
            // Like a new standalone server, a new cluster has the default database.
            let databases = [(DatabaseName::default_database(), SlotCount::default())];
            let batch = bootstrap.bootstrap(&databases)??;
            let written = directory.log().write(&batch, Durability::Synced);
            written?;
            directory
        }
        (Opened::Node(directory), _) => return Ok((directory, identity)),
        (Opened::Growing(growth), Some(mut bootstrap)) => {
            bootstrap.cluster = FeedHistory::continuing_cluster_id(path, bootstrap.cluster)?;
            if let Some(database) = growth.corrected_database(bootstrap.apply_version) {
                let message = format!(
                    "the schema of database {database} needs a higher apply version than {}; unset PLIANT_MAX_APPLY_VERSION",
                    bootstrap.apply_version
                );
                return Err(pliantdb_cluster::meta::MetaRejection::Invalid(message).into());
            }
            // The restore brings each database's placement rule, before any of its data.
            let reserved: Vec<_> = growth
                .reserved_databases()?
                .into_iter()
                .map(|(name, _)| name)
                .collect();
            let databases = growth.contents().databases.len();
            tracing::info!(
                databases,
                "converting standalone data to a node and bootstrapping a cluster"
            );
            let batch =
                bootstrap.bootstrap_from(growth.contents(), &growth.placement_filters()?, &reserved)?;
            growth.finish(&batch, &mut |step| {
                tracing::info!(?step, "converting the data directory");
            })?
        }
        // Standalone data can only bootstrap a cluster.
        (Opened::Growing(_), None) => {
            let path = path.to_owned();
            return Err(StorageError::HasDatabases { path }.into());
        }
    };
    let identity = read_identity(directory.log().as_ref())?;
    Ok((directory, identity))
}

/// Joins the cluster if there is a token, and from then on searches for peers that have moved.
async fn find_peers(client: MetaClient, join_token: Option<u128>, seeds: Vec<String>) {
    let MetaClient { handle, network } = client;
    if let Some(token) = join_token {
        network
            .join(token, &seeds, |peers| {
                // If the node has stopped, its owner learns that from the handle.
                let _ = handle.join(token, peers);
            })
            .await;
    }
    network.discover(&seeds).await;
}

fn hooks(
    handle: &Handle<StateStore>,
    issuer: Option<Arc<Issuer>>,
    disk_space: DiskSpaceMonitor,
    services: Option<Services>,
) -> Hooks {
    let (receiver, responder) = (handle.clone(), handle.clone());
    Hooks::new(move |envelope, bytes| receiver.receive_sized(envelope, bytes))
        .on_request(move |from, request| {
            let (handle, issuer, services) = (responder.clone(), issuer.clone(), services.clone());
            let disk_space = disk_space.clone();
            async move {
                match (crate::services::unwrap_payload(&request), services) {
                    (Some(request), Some(services)) => services.handle(from, request).await,
                    _ => handle_encoded(handle, issuer, disk_space, from, request).await,
                }
            }
        })
        .on_event(|TransportEvent::DuplicateNode { node, addresses }| {
            tracing::error!(%node, ?addresses, "two processes claim the same node identity; stop one of them");
        })
}

/// Logs a node event. The chaos runner and the Kubernetes tests match the forced failover, lost entry and switch
/// messages.
fn log_event(event: Event) {
    match event {
        Event::Joined(node) => tracing::info!(%node, "joined the cluster"),
        Event::CannotJoin(reason) => tracing::error!(reason, "cannot join the cluster"),
        Event::BecameLeader { group, term, .. } => tracing::info!(%group, term, "became leader"),
        Event::Halted { group, halt } => tracing::error!(%group, %halt, "replica halted"),
        Event::DamageFound(reason) => {
            tracing::error!(reason, "found damaged data; repairing it from other replicas");
        }
        Event::NoIntactCopy(group) => {
            tracing::error!(%group, "no other replica is intact; keeping the damaged files and serving the rest");
        }
        Event::Rebuilt(group) => tracing::info!(%group, "rebuilt a damaged replica"),
        Event::Forced {
            group, incarnation, ..
        } => {
            tracing::warn!(%group, %incarnation, "forcing a failover to the local replica");
        }
        Event::ForceConfirmed { group, incarnation } => {
            tracing::warn!(%group, %incarnation, "forced failover confirmed; the group has a new incarnation");
        }
        Event::Removed {
            group, from, lost, ..
        } if lost > 0 => {
            let hint = "pliant-node cluster lost-writes";
            tracing::warn!(%group, from, lost, hint, "removed the local replica; its unreplicated entries are lost");
        }
        Event::Removed { group, .. } => tracing::info!(%group, "removed the local replica"),
        Event::Switch { id, phase } => {
            tracing::info!(%id, ?phase, "mode or leader switch entered a new phase");
        }
        Event::Installed { group, at, .. } => {
            tracing::info!(%group, index = at.index, "installed a snapshot");
        }
        Event::ClockDrift { node, ppm } => {
            tracing::error!(%node, ppm, "clock drift relative to another node exceeds the limit");
        }
        Event::LogFailed(reason) => tracing::error!(reason, "the log is no longer writable"),
    }
}
