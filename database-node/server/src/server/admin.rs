//! The admin listener. It serves during startup, normal operation and shutdown.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use pliantdb_core::sync::RwLock;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::config::Settings;
use crate::limits::file_limit::MAX_ADMIN_CONNECTIONS;
use crate::protocol::connections::{self, Limits};
use crate::security::certificate::{self, Certificate, CertificateError};

/// How long admin connections get to finish at the end of a shutdown.
const GRACE: Duration = Duration::from_secs(1);

/// The running admin listener. Dropping it stops the listener.
pub(crate) struct Admin {
    routes: Arc<RwLock<Router>>,
    stop: CancellationToken,
    serving: AbortOnDropHandle<()>,
    /// The task that reloads the certificate files.
    _certificate_watcher: Option<AbortOnDropHandle<()>>,
}

impl Admin {
    /// Serves `routes` until [`Self::set_routes`] replaces them. Fails if the admin certificate is unusable.
    pub(crate) fn serve(
        listener: TcpListener,
        settings: &Settings,
        routes: Router,
    ) -> Result<Self, CertificateError> {
        let certificate = settings
            .admin_certificate
            .clone()
            .map(Certificate::open)
            .transpose()?;
        let tls = certificate.as_ref().map(certificate::https).transpose()?;
        let limits = Limits {
            connections: MAX_ADMIN_CONNECTIONS,
            header_timeout: settings.header_timeout,
            // The probes need a free permit.
            idle_timeout: Duration::ZERO,
            send_timeout: settings.request_timeout,
            linger: Duration::ZERO,
            max_age: Duration::MAX,
        };
        let (routes, stop) = (Arc::new(RwLock::new(routes)), CancellationToken::new());
        let current = current(Arc::clone(&routes));
        let serving = connections::serve(listener, current, None, limits, tls, None, stop.clone());
        Ok(Self {
            routes,
            stop,
            serving: AbortOnDropHandle::new(tokio::spawn(serving)),
            _certificate_watcher: certificate
                .map(|certificate| AbortOnDropHandle::new(tokio::spawn(certificate.watch()))),
        })
    }

    /// Replaces the routes, for existing connections too.
    pub(crate) fn set_routes(&self, routes: Router) {
        *self.routes.write() = routes;
    }

    /// Stops the listener, with a grace period for requests in flight.
    pub(crate) async fn shutdown(self) {
        self.stop.cancel();
        // Connections that are still open after the timeout are aborted.
        let _ = tokio::time::timeout(GRACE, self.serving).await;
    }
}

/// Delegates each request to the routes that are current when it arrives.
fn current(routes: Arc<RwLock<Router>>) -> Router {
    Router::new().fallback(move |request: Request| {
        let routes = routes.read().clone();
        TowerToHyperService::new(routes).call(request)
    })
}
