//! The admin listener: it answers from the moment at which it listens to the last, whatever the server does meanwhile.

use std::sync::{Arc, PoisonError, RwLock};
use std::time::Duration;

use axum::Router;
use axum::extract::Request;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;
use tokio::net::TcpListener;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;

use crate::certificate::{self, Certificate, CertificateError};
use crate::config::Settings;
use crate::connections::{self, Limits};

/// How many connections it serves at once.
pub(crate) const CONNECTIONS: usize = 64;

/// How long they may take to finish once everything else has.
const GRACE: Duration = Duration::from_secs(1);

/// The admin listener, until this is dropped.
pub(crate) struct Admin {
    routes: Arc<RwLock<Router>>,
    stop: CancellationToken,
    serving: AbortOnDropHandle<()>,
    /// Reads the files of its certificate again.
    _following: Option<AbortOnDropHandle<()>>,
}

impl Admin {
    /// Serves what is asked by these routes, until others take their place.
    ///
    /// # Errors
    /// [`CertificateError`] of the certificate that it is to be served with.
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
            connections: CONNECTIONS,
            header_timeout: settings.header_timeout,
            send_timeout: settings.request_timeout,
            linger: Duration::ZERO,
        };
        let (routes, stop) = (Arc::new(RwLock::new(routes)), CancellationToken::new());
        let current = current(Arc::clone(&routes));
        let serving = connections::serve(listener, current, limits, tls, None, stop.clone());
        Ok(Self {
            routes,
            stop,
            serving: AbortOnDropHandle::new(tokio::spawn(serving)),
            _following: certificate
                .map(|certificate| AbortOnDropHandle::new(tokio::spawn(certificate.follow()))),
        })
    }

    /// From now on requests go by these routes, also on connections that are there.
    pub(crate) fn set_routes(&self, routes: Router) {
        *self.routes.write().unwrap_or_else(PoisonError::into_inner) = routes;
    }

    /// Ends it, after a moment for who is being answered.
    pub(crate) async fn end(self) {
        self.stop.cancel();
        // Whoever is not done by then is cut off.
        let _ = tokio::time::timeout(GRACE, self.serving).await;
    }
}

/// Hands each request to the routes as they are then.
fn current(routes: Arc<RwLock<Router>>) -> Router {
    Router::new().fallback(move |request: Request| {
        let routes = routes.read().unwrap_or_else(PoisonError::into_inner).clone();
        TowerToHyperService::new(routes).call(request)
    })
}
