//! `kubectl pliant dashboard`: serves a node's dashboard on loopback, and adds the maintenance windows and decisions.

mod calendar;
mod launch;
mod proxy;
mod tunnel;

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;

use serde_json::json;
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};

use crate::access::Access;
use crate::failure::Failure;
use crate::output::Output;
use launch::Launch;
use proxy::Proxy;
use tunnel::Tunnel;

pub(crate) const ABOUT: &str = "The browser is the program in $BROWSER, or else the system's default. It is signed in as the administrator if you may \
     read the Secret NAME-admin. The printed URL contains no credentials, and shows a sign-in form.";

/// The arguments of `dashboard`.
#[derive(Debug, clap::Args)]
pub(crate) struct DashboardArgs {
    /// The PliantCluster
    name: String,

    /// The node whose request rate and latency are shown [default: a ready node]
    #[arg(long, value_name = "POD")]
    node: Option<String>,

    /// The port on 127.0.0.1 [default: a free port]
    #[arg(long, value_name = "PORT")]
    port: Option<u16>,

    /// Only print the URL, without opening a browser or reading the admin token
    #[arg(long)]
    no_open: bool,
}

pub(crate) async fn run(args: DashboardArgs, access: Access, out: Output) -> Result<(), Failure> {
    let listen =
        |kind| signal(kind).map_err(|error| Failure::failed(format!("cannot handle signals: {error}")));
    let mut interrupt = listen(SignalKind::interrupt())?;
    let mut terminate = listen(SignalKind::terminate())?;
    let mut hangup = listen(SignalKind::hangup())?;
    // A signal must end the command by returning, because dropping the tunnel stops its kubectl.
    tokio::select! {
        result = serve(args, access, out) => result,
        _ = interrupt.recv() => Ok(()),
        _ = terminate.recv() => Ok(()),
        _ = hangup.recv() => Ok(()),
    }
}

async fn serve(args: DashboardArgs, access: Access, out: Output) -> Result<(), Failure> {
    let port = args.port.unwrap_or(0);
    let cannot_listen = |error: io::Error| {
        Failure::failed(format!(
            "cannot listen on 127.0.0.1:{port}: {error}; choose another port with --port"
        ))
    };
    let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, port))
        .await
        .map_err(cannot_listen)?;
    let url = format!("http://{}/ui/", listener.local_addr().map_err(cannot_listen)?);

    let access = Arc::new(access);
    let tunnel = Tunnel::new(Arc::clone(&access), args.name.clone(), args.node);
    tunnel.check_dashboard().await?;
    out.result(&url, &json!({ "url": url }))?;

    let launch = Launch::default();
    if !args.no_open {
        launch.open_browser(&url, &access, &args.name, out).await;
    }
    out.note(&format!(
        "Serving the dashboard of {}. Press Ctrl-C to stop.",
        args.name
    ));
    let proxy = Proxy {
        access,
        cluster: args.name,
        tunnel,
        launch,
    };
    let served = axum::serve(listener, proxy.into_router()).await;
    served.map_err(|error| Failure::failed(format!("cannot serve the dashboard: {error}")))
}
