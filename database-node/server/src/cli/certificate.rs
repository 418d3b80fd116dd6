//! The `certificate` command, for a node's self-signed certificate.

use std::fs;
use std::path::PathBuf;

use clap::Subcommand;
use pliantdb_cli::{Failure, Kind, Output};
use serde::Serialize;
use x509_parser::extensions::GeneralName;
use x509_parser::pem::parse_x509_pem;
use x509_parser::time::ASN1Time;

use crate::security::certificate;

#[derive(Debug, Subcommand)]
pub(crate) enum CertificateCommand {
    /// Show the fingerprint, subject names and validity period of the node's self-signed certificate
    Show(CertificateArgs),
    /// Generate a new certificate and key. A running node reloads them within seconds. Clients that pin the fingerprint
    /// need the new one, and users must log in again
    Renew(CertificateArgs),
}

#[derive(Debug, clap::Args)]
pub(crate) struct CertificateArgs {
    /// The data directory of the node
    #[arg(
        long,
        env = "PLIANT_DATA",
        value_name = "DIR",
        default_value = "pliantdb-data"
    )]
    data: PathBuf,
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct CertificateInfo {
    file: PathBuf,
    fingerprint: String,
    names: Vec<String>,
    not_before: String,
    not_after: String,
}

pub(crate) fn run(command: &CertificateCommand, out: Output) -> Result<(), Failure> {
    let args = match command {
        CertificateCommand::Show(args) => args,
        CertificateCommand::Renew(args) => {
            certificate::renew(&args.data).map_err(|error| Failure::new(Kind::Failed, error))?;
            args
        }
    };
    let info = read(args)?;
    let text = format!(
        "file         {}\nfingerprint  {}\nnames        {}\nvalid from   {}\nvalid until  {}",
        info.file.display(),
        info.fingerprint,
        info.names.join(", "),
        info.not_before,
        info.not_after
    );
    out.result(&text, &info)
}

fn read(args: &CertificateArgs) -> Result<CertificateInfo, Failure> {
    let file = certificate::own_files(&args.data).certificate;
    let failed = |reason: String| {
        Failure::new(
            Kind::Failed,
            format!(
                "cannot read the certificate {}: {reason}; to generate one, start the node without \
                 certificateFile or run pliant-node certificate renew",
                file.display()
            ),
        )
    };
    let bytes = fs::read(&file).map_err(|error| failed(error.to_string()))?;
    let (_, pem) = parse_x509_pem(&bytes).map_err(|error| failed(error.to_string()))?;
    let certificate = pem.parse_x509().map_err(|error| failed(error.to_string()))?;
    let names = certificate
        .subject_alternative_name()
        .map_err(|error| failed(error.to_string()))?;
    let names = names.map(|names| names.value.general_names.iter().map(name).collect());
    Ok(CertificateInfo {
        fingerprint: certificate::fingerprint_of(&file).map_err(|error| failed(error.to_string()))?,
        names: names.unwrap_or_default(),
        not_before: date(certificate.validity().not_before),
        not_after: date(certificate.validity().not_after),
        file,
    })
}

fn name(name: &GeneralName<'_>) -> String {
    match name {
        GeneralName::DNSName(name) => (*name).to_owned(),
        GeneralName::IPAddress(bytes) => match (<[u8; 4]>::try_from(*bytes), <[u8; 16]>::try_from(*bytes)) {
            (Ok(v4), _) => std::net::Ipv4Addr::from(v4).to_string(),
            (_, Ok(v6)) => std::net::Ipv6Addr::from(v6).to_string(),
            _ => format!("{name}"),
        },
        other => format!("{other}"),
    }
}

fn date(time: ASN1Time) -> String {
    match jiff::Timestamp::from_second(time.timestamp()) {
        Ok(time) => time.to_string(),
        Err(_) => time.to_string(),
    }
}
