//! Certificates that cert-manager issues.
//!
//! cert-manager replaces a certificate and its CA together, at any time. It therefore writes to a separate Secret,
//! which the operator treats [like any other source](super::renewal): it waits for a maintenance window and distributes
//! the CA first, so that changing the issuer causes no downtime.

use std::collections::BTreeMap;

use jiff::Timestamp;
use k8s_openapi::api::core::v1::Secret;
use kube::CustomResource;
use pliant_crds::IssuerRef;
use rustls::pki_types::CertificateDer;
use serde::{Deserialize, Serialize};

use super::identity::Identity;
use super::renewal::{Credentials, Source};
use super::subject::Subject;
use super::{Obstacle, content};
use crate::controllers::cluster::build::metadata;
use crate::controllers::cluster::validate::ValidCluster;
use crate::runtime::apply::apply;
use crate::runtime::context::Context;
use crate::runtime::credentials::secret;
use crate::runtime::error::{Error, is_not_found};
use crate::runtime::names;

/// The fields of a cert-manager `Certificate` that the operator sets.
#[derive(Clone, Debug, Serialize, Deserialize, CustomResource)]
#[kube(
    group = "cert-manager.io",
    version = "v1",
    kind = "Certificate",
    namespaced,
    status = "CertificateStatus",
    schema = "disabled"
)]
#[serde(rename_all = "camelCase")]
pub struct CertificateSpec {
    secret_name: String,
    secret_template: SecretTemplate,
    issuer_ref: IssuerRef,
    dns_names: Vec<String>,
    ip_addresses: Vec<String>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    uris: Vec<String>,
    usages: Vec<String>,
    duration: String,
    renew_before: String,
    private_key: PrivateKey,
}

/// The fields of a `Certificate`'s status that the operator reads.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct CertificateStatus {
    #[serde(default)]
    conditions: Vec<Condition>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct Condition {
    #[serde(rename = "type")]
    type_: String,
    status: String,
    observed_generation: Option<i64>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct SecretTemplate {
    labels: BTreeMap<String, String>,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    annotations: BTreeMap<String, String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
struct PrivateKey {
    algorithm: String,
    size: i64,
    rotation_policy: String,
}

/// A certificate that cert-manager has issued, with its CAs.
pub struct IssuedCertificate {
    identity: Identity,
    authorities: Vec<CertificateDer<'static>>,
}

/// Applies the `Certificate`, and returns what cert-manager has issued or why nothing usable exists.
pub async fn issued_certificate(
    context: &Context,
    cluster: &ValidCluster,
    issuer: &IssuerRef,
    subject: &Subject,
    now: Timestamp,
) -> Result<Result<IssuedCertificate, Obstacle>, Error> {
    let api = context.api::<Certificate>(&cluster.namespace);
    let live = match api.get(&subject.secret).await {
        Err(error) if is_not_found(&error) => None,
        live => Some(live.map_err(Error::api(format!("read the Certificate {}", subject.secret)))?),
    };
    let found = live.as_ref().map(|live| &live.metadata);
    let applied = match apply(context, cluster, found, &certificate(cluster, issuer, subject)).await {
        Err(Error::Api { source, .. }) if is_not_found(&source) => {
            return Ok(Err(Obstacle::Problem(
                "spec.tls.issuer is CertManager, but cert-manager is not installed in this Kubernetes \
                 cluster; install it, or use SelfManaged"
                    .into(),
            )));
        }
        applied => applied?,
    };
    let is_issued = applied
        .or(live)
        .is_some_and(|certificate| certificate.is_issued());
    let name = names::issued(&subject.secret);
    let secret = secret(context, &cluster.namespace, &name).await?;
    Ok(IssuedCertificate::read(
        secret.as_ref(),
        issuer,
        subject,
        is_issued,
        now,
    ))
}

impl Certificate {
    /// Whether cert-manager reports the current generation as `Ready`.
    fn is_issued(&self) -> bool {
        let mut conditions = self.status.iter().flat_map(|status| &status.conditions);
        conditions.any(|condition| {
            condition.type_ == "Ready"
                && condition.status == "True"
                && condition.observed_generation == self.metadata.generation
        })
    }
}

impl IssuedCertificate {
    /// Validates cert-manager's Secret. `is_issued` tells whether it reflects the latest `Certificate` spec.
    fn read(
        secret: Option<&Secret>,
        issuer: &IssuerRef,
        subject: &Subject,
        is_issued: bool,
        now: Timestamp,
    ) -> Result<Self, Obstacle> {
        let Credentials {
            identity, trusted, ..
        } = secret.map(content::credentials).unwrap_or_default();
        let name = &subject.secret;
        let Some(identity) = identity else {
            return Err(Obstacle::Wait(format!(
                "waiting for cert-manager to issue the certificate {name}; see kubectl describe certificate {name}"
            )));
        };
        let issuer = format!("{:?} {}", issuer.kind, issuer.name);
        let problem = |cause: String| {
            Err(Obstacle::Problem(format!(
                "the certificate {name} from {issuer} is unusable: {cause}"
            )))
        };
        // The new names were requested, and cert-manager has not reissued yet.
        let missing_names = identity.missing_names(subject);
        if !missing_names.is_empty() && !is_issued {
            return Err(Obstacle::Wait(format!(
                "cert-manager has not issued the certificate {name} for {} yet; see kubectl describe \
                 certificate {name}",
                missing_names.join(", ")
            )));
        }
        let missing = identity.missing(subject);
        if trusted.is_empty() {
            return problem(
                "its Secret has no ca.crt; use an issuer that provides one, such as a CA issuer".into(),
            );
        }
        if !missing.is_empty() {
            return problem(format!(
                "it lacks {}, which the issuer must allow",
                missing.join(", ")
            ));
        }
        if !trusted.iter().any(|authority| identity.chains_to(authority, now)) {
            return problem("it has expired, or is not signed by the CA in its ca.crt".into());
        }
        Ok(Self {
            identity,
            authorities: trusted,
        })
    }
}

impl Source for IssuedCertificate {
    fn authorities(&self) -> Vec<CertificateDer<'static>> {
        self.authorities.clone()
    }

    fn should_replace(&self, current: &Identity, _: &Subject, _: Timestamp) -> bool {
        *current != self.identity
    }

    fn certificate(&self, _: &Subject, _: Timestamp) -> Result<Identity, rcgen::Error> {
        Ok(self.identity.clone())
    }
}

fn certificate(cluster: &ValidCluster, issuer: &IssuerRef, subject: &Subject) -> Certificate {
    let mut usages = vec!["digital signature", "server auth"];
    if subject.client_auth {
        usages.push("client auth");
    }
    let spec = CertificateSpec {
        secret_name: names::issued(&subject.secret),
        secret_template: SecretTemplate {
            labels: (cluster.inherited.labels.clone().into_iter())
                .chain(names::labels(&cluster.name))
                .collect(),
            annotations: cluster.inherited.annotations.clone(),
        },
        issuer_ref: issuer.clone(),
        dns_names: subject.names.dns.clone(),
        ip_addresses: subject.names.addresses.iter().map(ToString::to_string).collect(),
        uris: subject.names.uris.clone(),
        usages: usages.into_iter().map(str::to_owned).collect(),
        duration: "2160h".into(),
        renew_before: "720h".into(),
        private_key: PrivateKey {
            algorithm: "ECDSA".into(),
            size: 256,
            rotation_policy: "Always".into(),
        },
    };
    Certificate {
        metadata: metadata(cluster, subject.secret.clone()),
        spec,
        status: None,
    }
}
