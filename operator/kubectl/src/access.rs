//! Access to the Kubernetes API server.

use std::env;
use std::error::Error;
use std::path::PathBuf;
use std::process::Command;

use hyper_util::client::proxy::matcher::Matcher;
use k8s_openapi::NamespaceResourceScope;
use k8s_openapi::api::core::v1::Pod;
use kube::api::{ListParams, Patch, PatchParams};
use kube::config::{KubeConfigOptions, Kubeconfig, KubeconfigError};
use kube::{Api, Client, Config, Resource, ResourceExt};
use pliant_crds::PliantCluster;
use serde_json::{Value, json};

use crate::cli::GLOBAL_OPTIONS;
use crate::failure::{Failure, Kind, error_chain};
use crate::objects;

/// Flux removes the fields of managers whose names start with `kubectl`.
const FIELD_MANAGER: &str = "pliant-plugin";

const MAX_CONFLICT_ATTEMPTS: usize = 10;

/// Selects the Kubernetes cluster and namespace.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct AccessArgs {
    /// The kubeconfig file [default: $KUBECONFIG, or ~/.kube/config]
    #[arg(long, global = true, value_name = "FILE", help_heading = GLOBAL_OPTIONS)]
    kubeconfig: Option<PathBuf>,

    /// The kubeconfig context [default: the current context]
    #[arg(long, global = true, value_name = "NAME", help_heading = GLOBAL_OPTIONS)]
    context: Option<String>,

    /// The namespace [default: the context's namespace]
    #[arg(short, long, global = true, value_name = "NAME", help_heading = GLOBAL_OPTIONS)]
    namespace: Option<String>,
}

/// A Kubernetes client bound to one namespace.
pub(crate) struct Access {
    args: AccessArgs,
    pub(crate) client: Client,
    pub(crate) namespace: String,
}

impl AccessArgs {
    /// Builds the client from the kubeconfig, without sending a request.
    pub(crate) async fn open(self) -> Result<Access, Failure> {
        let no_access = |error: &dyn Error| {
            let message = format!(
                "cannot configure access to a Kubernetes cluster: {}",
                error_chain(error)
            );
            Failure::usage(message)
        };
        let mut config = self.config().await.map_err(|error| no_access(&error))?;
        if should_bypass_proxy(&config) {
            config.proxy_url = None;
        }
        let namespace = self.namespace.clone();
        Ok(Access {
            namespace: namespace.unwrap_or_else(|| config.default_namespace.clone()),
            client: Client::try_from(config).map_err(|error| no_access(&error))?,
            args: self,
        })
    }

    async fn config(&self) -> Result<Config, KubeconfigError> {
        let options = KubeConfigOptions {
            context: self.context.clone(),
            ..KubeConfigOptions::default()
        };
        if let Some(file) = &self.kubeconfig {
            return Config::from_custom_kubeconfig(Kubeconfig::read_from(file)?, &options).await;
        }
        match Config::from_kubeconfig(&options).await {
            // A pod may have no kubeconfig.
            Err(error) if self.context.is_none() => Config::incluster().map_err(|_| error),
            config => config,
        }
    }
}

/// Whether the proxy comes from the environment and `NO_PROXY` exempts the API server. kube wrongly matches `NO_PROXY`
/// against the proxy's own address.
fn should_bypass_proxy(config: &Config) -> bool {
    let env_proxies = ["HTTPS_PROXY", "https_proxy"].map(|name| env::var(name).ok()?.parse().ok());
    env_proxies.contains(&config.proxy_url) && Matcher::from_env().intercept(&config.cluster_url).is_none()
}

impl Access {
    pub(crate) fn api<K>(&self) -> Api<K>
    where
        K: Resource<Scope = NamespaceResourceScope, DynamicType = ()>,
    {
        Api::namespaced(self.client.clone(), &self.namespace)
    }

    /// Fetches a PliantCluster, and distinguishes a missing object from a missing CRD.
    pub(crate) async fn cluster(&self, name: &str) -> Result<PliantCluster, Failure> {
        let found = self.api::<PliantCluster>().get(name).await;
        found.map_err(|error| match &error {
            kube::Error::Api(status) if status.code == 404 && status.reason == "NotFound" => {
                Failure::failed(format!(
                    "PliantCluster \"{name}\" not found in namespace \"{}\"; list all with: kubectl get \
                     pliantclusters -A",
                    self.namespace
                ))
            }
            kube::Error::Api(status) if status.code == 404 => {
                Failure::failed("the PliantCluster CRD is not installed in this Kubernetes cluster: install the operator first")
            }
            _ => error.into(),
        })
    }

    /// Lists the pods of a cluster.
    pub(crate) async fn pods(&self, cluster: &str) -> Result<Vec<Pod>, Failure> {
        let labelled = ListParams::default().labels(&objects::selector(cluster));
        Ok(self.api::<Pod>().list(&labelled).await?.items)
    }

    /// The name of a ready pod of a cluster, or else of a running one: nodes that restart without a quorum stay unready.
    pub(crate) async fn ready_pod(&self, cluster: &str) -> Result<String, Failure> {
        self.cluster(cluster).await?;
        let pods = self.pods(cluster).await?;
        let ready = pods.iter().find(|pod| objects::is_ready(pod));
        let is_running = |pod: &&Pod| {
            let phase = pod.status.as_ref().and_then(|status| status.phase.as_deref());
            pod.metadata.deletion_timestamp.is_none() && phase == Some("Running")
        };
        let ready = ready.or_else(|| pods.iter().find(is_running));
        ready.map(ResourceExt::name_any).ok_or_else(|| {
            let message =
                format!("no node of {cluster} is ready; for details, run: kubectl pliant status {cluster}");
            Failure::new(Kind::Unreachable, message)
        })
    }

    /// Applies the JSON merge patch that `change` computes from the current object to its spec. On a conflict, reads
    /// the object and calls `change` again.
    pub(crate) async fn edit<T>(
        &self,
        name: &str,
        change: impl Fn(&PliantCluster) -> Result<(Value, T), Failure>,
    ) -> Result<(PliantCluster, T), Failure> {
        let params = PatchParams {
            field_manager: Some(FIELD_MANAGER.to_owned()),
            ..PatchParams::default()
        };
        for _ in 0..MAX_CONFLICT_ATTEMPTS {
            let cluster = self.cluster(name).await?;
            let (spec, output) = change(&cluster)?;
            let resource_version = &cluster.metadata.resource_version;
            let patch =
                Patch::Merge(json!({"metadata": {"resourceVersion": resource_version}, "spec": spec}));
            match self.api::<PliantCluster>().patch(name, &params, &patch).await {
                Ok(changed) => return Ok((changed, output)),
                Err(kube::Error::Api(status)) if status.is_conflict() => {}
                Err(error) => return Err(error.into()),
            }
        }
        Err(Failure::failed(format!(
            "cannot update {name} because of repeated conflicts with other writers; nothing was changed, try again"
        )))
    }

    /// A `kubectl` command with the same kubeconfig, context and namespace.
    pub(crate) fn kubectl(&self) -> Command {
        let mut command = Command::new("kubectl");
        if let Some(file) = &self.args.kubeconfig {
            command.arg("--kubeconfig").arg(file);
        }
        if let Some(context) = &self.args.context {
            command.args(["--context", context]);
        }
        command.args(["--namespace", &self.namespace]);
        command
    }
}
