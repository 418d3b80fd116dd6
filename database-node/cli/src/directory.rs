//! Offline commands on a data directory: `dump`, `load`, `check-data` and `rotate-master-key`.

use std::fs::File;
use std::io::{BufReader, BufWriter};
use std::path::PathBuf;

use anyhow::Context;
use pliantdb_storage::dump::{self, Totals};
use pliantdb_storage::encryption::MasterKey;
use pliantdb_storage::internal::key_source::{VARIABLE, master_key};
use pliantdb_storage::{Options, Storage, check, encryption as keys};
use serde_json::json;

use super::failure::{Failure, Kind};
use super::output::Output;

#[derive(Debug, clap::Args)]
pub struct DataArgs {
    /// The data directory
    #[arg(long, env = "PLIANT_DATA", value_name = "DIR")]
    pub(crate) data: PathBuf,

    /// File containing the master key of an encrypted directory; alternatively set PLIANT_MASTER_KEY
    #[arg(long, env = "PLIANT_MASTER_KEY_FILE", value_name = "FILE")]
    pub(crate) master_key_file: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub struct DumpArgs {
    #[command(flatten)]
    data: DataArgs,

    /// Output file; must not exist [default: standard output]
    #[arg(long, value_name = "FILE")]
    to: Option<PathBuf>,
}

#[derive(Debug, clap::Args)]
pub struct LoadArgs {
    #[command(flatten)]
    data: DataArgs,

    /// Dump file to load
    #[arg(long, value_name = "FILE")]
    from: PathBuf,
}

#[derive(Debug, clap::Args)]
pub struct RotateArgs {
    #[command(flatten)]
    data: DataArgs,

    /// File containing the new master key
    #[arg(long, value_name = "FILE")]
    new_master_key_file: PathBuf,
}

pub(crate) fn dump(args: &DumpArgs) -> anyhow::Result<()> {
    let storage = open(&args.data, true)?;
    let Some(path) = &args.to else {
        dump::dump(&storage, BufWriter::new(std::io::stdout().lock()))?;
        return Ok(());
    };
    let create_error = || format!("cannot create {}", path.display());
    let file = crate::output_file::create_new(path).with_context(create_error)?;
    dump::dump(&storage, BufWriter::new(&file))?;
    file.sync_all()
        .with_context(|| format!("cannot write {}", path.display()))
}

/// Validates the whole dump, then loads it.
pub(crate) fn load(args: &LoadArgs, out: Output) -> Result<(), Failure> {
    let Totals {
        databases,
        documents,
        values,
    } = load_all(args)?;
    out.result(
        &format!("loaded {databases} databases with {documents} documents and {values} key-value entries"),
        &json!({"databases": databases, "documents": documents, "values": values}),
    )
}

fn load_all(args: &LoadArgs) -> anyhow::Result<Totals> {
    let read = || {
        let file = File::open(&args.from).with_context(|| format!("cannot read {}", args.from.display()))?;
        anyhow::Ok(BufReader::with_capacity(1 << 20, file))
    };
    dump::check_dump(read()?)?;
    let storage = open(&args.data, false)?;
    let totals = dump::load(&storage, read()?)?;
    storage.close()?;
    Ok(totals)
}

/// Checks a data directory and prints the report. Fails if there is a fault.
pub(crate) fn check_data(args: &DataArgs, out: Output) -> Result<(), Failure> {
    let check = || {
        ensure_exists(args)?;
        anyhow::Ok(check::check(
            &args.data,
            master_key(args.master_key_file.as_deref())?.as_deref(),
        )?)
    };
    let report = check()?;
    for database in &report.databases {
        out.result(
            &format!(
                "database {:?}: read {} documents, {} values and {} other records ({} bytes)",
                database.name, database.documents, database.values, database.others, database.bytes
            ),
            &json!({
                "database": database.name, "documents": database.documents, "values": database.values,
                "others": database.others, "bytes": database.bytes,
            }),
        )?;
    }
    for fault in &report.faults {
        out.result(&format!("FAULT: {fault}"), &json!({"fault": fault.to_string()}))?;
    }
    match report.faults.len() as u64 + report.more_faults {
        0 => out.result("no faults found", &json!({"faults": 0})),
        faults => Err(Failure::new(
            Kind::Failed,
            format!("{} has {faults} faults", args.data.display()),
        )),
    }
}

/// Re-wraps the data directory's key with a new master key.
pub(crate) fn rotate_master_key(args: &RotateArgs, out: Output) -> Result<(), Failure> {
    let data = &args.data;
    let rotate = || {
        let old = master_key(data.master_key_file.as_deref())?;
        let old = old.with_context(|| {
            format!("the current master key is required: pass --master-key-file or set {VARIABLE}")
        })?;
        let new = MasterKey::from_file(&args.new_master_key_file)?;
        pliantdb_storage::rotate_master_key(&data.data, old.as_ref(), &new)?;
        anyhow::Ok(keys::KeyVault::key_id(&new))
    };
    let id = rotate()?;
    out.result(
        &format!("the master key of {} is now {id}", data.data.display()),
        &json!({"data": data.data, "masterKey": id.to_string()}),
    )
}

pub(crate) fn open(args: &DataArgs, must_exist: bool) -> anyhow::Result<Storage> {
    if must_exist {
        ensure_exists(args)?;
    }
    let options = Options {
        must_exist,
        encryption: master_key(args.master_key_file.as_deref())?,
        ..Options::default()
    };
    Ok(Storage::open_with(&args.data, options)?)
}

/// Storage would report a mistyped path as a directory that has lost its files.
fn ensure_exists(args: &DataArgs) -> anyhow::Result<()> {
    let path = args.data.display();
    anyhow::ensure!(
        args.data.exists(),
        "the data directory {path} does not exist; check --data"
    );
    Ok(())
}
