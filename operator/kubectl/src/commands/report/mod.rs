//! `kubectl pliant report`: writes a diagnostics bundle with secrets redacted.

mod bundle;
mod redaction;

use std::fs;
use std::os::unix::fs::DirBuilderExt;
use std::path::PathBuf;

use jiff::Timestamp;
use serde_json::json;

use crate::access::Access;
use crate::failure::{Failure, Kind};
use crate::output::Output;
use bundle::Bundle;
use redaction::Redaction;

pub(crate) const CONTENTS: &str = "The report contains the PliantCluster, its objects and their events, the last 2000 log lines of each \
     node and of the operator, and version information. Secrets are listed by name and age only, and \
     environment variables that may hold secrets are redacted. Review the report before you share it.";

/// The file that lists the items that could not be read.
const MISSING: &str = "missing.json";

/// The arguments of `report`.
#[derive(Debug, clap::Args)]
pub(crate) struct ReportArgs {
    /// The PliantCluster
    name: String,

    /// The directory to create [default: NAME-report-TIME]
    #[arg(long, value_name = "DIR")]
    to: Option<PathBuf>,
}

/// Writes the report. Returns a partial failure if some items could not be read.
pub(crate) async fn run(args: &ReportArgs, access: &Access, out: Output) -> Result<(), Failure> {
    access.cluster(&args.name).await?;
    let folder = args.to.clone().unwrap_or_else(|| {
        let now = Timestamp::now().strftime("%Y%m%dT%H%M%SZ");
        format!("{}-report-{now}", args.name).into()
    });
    let folder_name = folder.display();
    // Refuse an existing directory, which could contain unrelated files.
    fs::DirBuilder::new()
        .mode(0o700)
        .create(&folder)
        .map_err(|error| {
            Failure::usage(format!(
                "cannot create the directory {folder_name} (--to): {error}"
            ))
        })?;

    let Bundle {
        mut objects,
        logs,
        missing,
    } = Bundle::collect(access, &args.name).await;
    let mut redaction = Redaction::default();
    objects.values_mut().for_each(|object| redaction.object(object));
    if !missing.is_empty() {
        objects.insert(MISSING.to_owned(), json!(missing));
    }
    let objects = objects
        .into_iter()
        .map(|(file, object)| (file, format!("{object:#}\n")));
    for (file, text) in objects.chain(logs) {
        let path = folder.join(file);
        fs::write(&path, redaction.text(&text))
            .map_err(|error| Failure::failed(format!("cannot write {}: {error}", path.display())))?;
    }
    out.result(
        &format!("wrote the report to {folder_name}"),
        &json!({"report": folder, "missing": missing}),
    )?;
    if missing.is_empty() {
        Ok(())
    } else {
        Err(Failure::new(
            Kind::Partial,
            format!(
                "{} items could not be read; see {MISSING} in the report",
                missing.len()
            ),
        ))
    }
}
