//! The `restore` command.

use std::env;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use pliantdb_core::access::AccountsChange;
use pliantdb_core::{ApiKeyName, Error, Operation};
use pliantdb_storage::backup::BackupTarget;
use pliantdb_storage::encryption::KeyVault;
use pliantdb_storage::internal::backup::Lock;
use pliantdb_storage::internal::key_source::master_key;
use pliantdb_storage::internal::recovery;
use pliantdb_storage::internal::recovery::archive::Inventory;
use pliantdb_storage::internal::recovery::protocol::{Describe, Description};
use pliantdb_storage::internal::recovery::{Client, Plan};
use pliantdb_storage::{Options, backup};
use serde_json::{Value, json};

use super::source::{Report, Source, SourceArgs};
use super::transport::HttpTransport;
use super::{failed, open_existing, progress, write_report};
use crate::cluster::connection::AccessArgs;
use crate::failure::{Failure, Kind};
use crate::output::Output;

/// Keeps a refusal within a pod's termination message.
const MAX_NAMED_FIELDS: usize = 10;

#[derive(Debug, clap::Args)]
pub struct RestoreArgs {
    #[command(flatten)]
    source: SourceArgs,

    /// Data directory to restore into; must be empty or not exist
    #[arg(long, env = "PLIANT_DATA", value_name = "DIR", required_unless_present_any = ["verify", "into"])]
    data: Option<PathBuf>,

    /// With --data: write only the accounts and the names of the databases, to bootstrap a cluster that --into then
    /// fills; a backup of format 1 is restored in full
    #[arg(long, env = "PLIANT_RESTORE_SEED", value_parser = clap::builder::BoolishValueParser::new())]
    seed: bool,

    /// Restore into the running cluster with these admin listeners, such as http://db-1:6483; it never overwrites a
    /// database, and resumes if repeated for the same backup or time
    #[arg(long, value_name = "URL,…", value_delimiter = ',', conflicts_with = "verify")]
    into: Vec<String>,

    /// With --into: also add the users, roles and API keys whose names are unused, even those revoked since
    #[arg(long)]
    accounts: bool,

    /// With --into: restore an encrypted backup although the cluster stores its data in plain text
    #[arg(long, requires = "into")]
    allow_unencrypted: bool,

    /// Restore an unencrypted backup into an encrypted store although it indexes or shards by fields that its schemas do not
    /// list in plaintext; their values are then on the disk in plain text
    #[arg(long, conflicts_with = "verify")]
    allow_plaintext_keys: bool,

    /// Verify everything that the restore would read, without restoring it
    #[arg(long)]
    verify: bool,

    /// What to do if the location is reachable, but has no backup and no archive
    #[arg(long, value_enum, value_name = "ACTION", default_value_t = IfMissing::Fail)]
    if_missing: IfMissing,

    /// File containing the master key of an encrypted backup, which --into needs; alternatively set PLIANT_MASTER_KEY
    #[arg(long, env = "PLIANT_MASTER_KEY_FILE", value_name = "FILE")]
    master_key_file: Option<PathBuf>,

    /// Succeed without restoring if the data directory already holds a database
    #[arg(long, conflicts_with_all = ["verify", "into"])]
    skip_existing: bool,

    /// Fail unless a node with this process's master key (PLIANT_MASTER_KEY_FILE, PLIANT_MASTER_KEY or none) can open the
    /// backup
    #[arg(long)]
    check_master_key: bool,

    /// API keys to delete from the data directory if it has them, such as those revoked since the backup; an encrypted
    /// backup then needs its master key
    #[arg(
        long,
        env = "PLIANT_REVOKE_API_KEYS",
        value_name = "NAME,…",
        value_delimiter = ','
    )]
    revoke_api_keys: Vec<ApiKeyName>,

    /// Also write the result to this file, as JSON
    #[arg(long, env = "PLIANT_REPORT_FILE", value_name = "FILE")]
    report_file: Option<PathBuf>,

    #[command(flatten)]
    access: AccessArgs,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
enum IfMissing {
    /// Exit with an error
    Fail,
    /// Succeed without restoring
    StartEmpty,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Destination<'a> {
    Directory(&'a Path),
    Cluster,
    Verification,
}

impl RestoreArgs {
    /// Checks the combinations that clap cannot, because images set `PLIANT_DATA` for every command.
    fn destination(&self) -> Result<Destination<'_>, Failure> {
        let destination = match &self.data {
            _ if !self.into.is_empty() => Destination::Cluster,
            Some(data) if !self.verify => Destination::Directory(data),
            _ => Destination::Verification,
        };
        let has_data_flag = self.data.is_some() && self.data != env::var_os("PLIANT_DATA").map(PathBuf::from);
        let has_seed_flag = self.seed && env::var_os("PLIANT_RESTORE_SEED").is_none();
        Err(Failure::usage(match destination {
            Destination::Cluster if has_data_flag => {
                "--data and --into are mutually exclusive: pass only one"
            }
            Destination::Cluster if self.accounts && !self.revoke_api_keys.is_empty() => {
                "--revoke-api-keys applies only to --data; omit --accounts, or delete the keys after the restore"
            }
            Destination::Cluster | Destination::Verification if has_seed_flag => {
                "--seed applies only to --data; omit it"
            }
            Destination::Directory(_) | Destination::Verification if self.accounts => {
                "--accounts applies only to --into; a data directory always gets the accounts"
            }
            Destination::Directory(_) if self.source.database.is_some() => {
                "--database needs --into URL, the admin listener of a running cluster; --data restores all databases"
            }
            _ => return Ok(destination),
        }))
    }

    fn connect(&self, out: Output) -> Result<HttpTransport, Failure> {
        let transport = HttpTransport::new(&self.into, "--into", self.access.load()?)?;
        transport.connect(out)?;
        Ok(transport)
    }

    fn master_key(&self) -> Result<Option<Arc<dyn KeyVault>>, Failure> {
        master_key(self.master_key_file.as_deref()).map_err(Failure::usage)
    }

    fn finish(&self, text: &str, report: &Value, out: Output) -> Result<(), Failure> {
        write_report(self.report_file.as_deref(), report, text)?;
        out.result(text, report)
    }
}

pub(crate) fn restore(args: &RestoreArgs, out: Output) -> Result<(), Failure> {
    let destination = args.destination()?;
    if let Destination::Directory(data) = destination
        && args.skip_existing
        && data.join("FORMAT").exists()
    {
        return skip(data, args, out);
    }
    let location = match args.if_missing {
        IfMissing::Fail => open_existing(&args.source.from, Kind::Failed)?,
        // A first install has no directory yet. One that cannot be created is unreachable, not missing.
        IfMissing::StartEmpty => BackupTarget::from_env(&args.source.from).map_err(failed)?,
    };
    if args.if_missing == IfMissing::StartEmpty && Inventory::is_unused(&location).map_err(failed)? {
        let text = format!(
            "there is no backup or archive in {}, so nothing was restored",
            args.source.from
        );
        let report = Report {
            missing: true,
            ..Report::default()
        };
        return args.finish(&text, &json!(report), out);
    }
    let _lock = Lock::for_restore(&location).map_err(failed)?;
    let transport = (destination == Destination::Cluster)
        .then(|| args.connect(out))
        .transpose()?;
    let cluster = transport.as_ref().and_then(HttpTransport::cluster);
    let mut source = args.source.resolve(&location, cluster.as_deref())?;
    if args.check_master_key || (destination != Destination::Cluster && !args.revoke_api_keys.is_empty()) {
        check_master_key(&source, args.master_key()?.as_deref())?;
    }
    let vault = if source.plan.is_some() {
        args.master_key()?
    } else {
        None
    };
    let restore = Restore {
        args,
        location: &location,
        vault: vault.as_deref(),
        out,
    };
    let outcome = match (destination, &transport) {
        (Destination::Directory(data), _) => restore.write_directory(&mut source, data)?,
        (_, Some(transport)) => restore.load_cluster(&source, transport)?,
        (_, None) => restore.verify(&source)?,
    };
    let Source { title, report, .. } = source;
    let key = match &report.master_key {
        Some(key) => format!("; it is encrypted with the master key {key}"),
        None => String::new(),
    };
    let text = format!(
        "{title} ({} files, {} bytes) {outcome}{key}",
        report.files, report.bytes
    );
    args.finish(&text, &json!(report), out)
}

fn skip(data: &Path, args: &RestoreArgs, out: Output) -> Result<(), Failure> {
    // An earlier run may have ended between the restore and the revocation.
    revoke(data, args, out)?;
    let path = data.display();
    let Some(note) = recovery::seed_note(data) else {
        let text = format!("{path} already holds a database, so nothing was restored");
        return out.result(&text, &json!({"restoredTo": null}));
    };
    let report: Value = serde_json::from_str(&note).map_err(|error| {
        anyhow::anyhow!("the seed in {path} is damaged: {error}; empty the directory, and retry")
    })?;
    args.finish(&format!("{path} is already seeded"), &report, out)
}

/// Each method returns the predicate of the final message.
struct Restore<'a> {
    args: &'a RestoreArgs,
    location: &'a BackupTarget,
    vault: Option<&'a dyn KeyVault>,
    out: Output,
}

impl Restore<'_> {
    fn write_directory(&self, source: &mut Source, data: &Path) -> Result<String, Failure> {
        let (report, path) = (&mut source.report, data.display());
        report.restored_to = Some(path.to_string());
        match &source.plan {
            Some(plan) if self.args.seed => {
                report.seeded = true;
                let note = json!(report).to_string();
                recovery::restore_seed(self.location, plan, self.vault, data, &note).map_err(failed)?;
            }
            Some(plan) => {
                if self.vault.is_some() {
                    self.check_key_fields(plan, &source.title)?;
                }
                let progress = progress("restored", self.out);
                recovery::restore_directory(self.location, plan, self.vault, data, &progress)
                    .map_err(failed)?;
            }
            None if report.master_key.is_none() && self.args.master_key()?.is_some() => {
                return Err(Failure::usage(format!(
                    "the {} is not encrypted, and has format 1, so a master key cannot encrypt it; restore it without \
                     --master-key-file and PLIANT_MASTER_KEY, then dump it, and load the dump with the key",
                    source.title
                )));
            }
            None => {
                backup::restore(self.location, report.backup.as_deref(), data).map_err(failed)?;
            }
        }
        revoke(data, self.args, self.out)?;
        if !report.seeded {
            return Ok(format!("was restored to {path}"));
        }
        Ok(format!(
            "has seeded {path}; bootstrap a cluster from it, then run `pliant-node restore --from {} {} --into URL`",
            self.args.source.from,
            report.resume.join(" ")
        ))
    }

    fn load_cluster(&self, source: &Source, transport: &HttpTransport) -> Result<String, Failure> {
        let plan = source
            .plan
            .as_ref()
            .ok_or_else(|| source.lacks_support_for("--into"))?;
        let client = Client::new(transport);
        let (cluster, _) = client.call(None, &Describe::default(), &[]).map_err(failed)?;
        if plan.master_key().is_some() && !self.args.allow_unencrypted {
            check_encrypted(&cluster, source)?;
        }
        if cluster.key.is_some() {
            self.check_key_fields(plan, &source.title)?;
        }
        // The latest state moves, so a plain repetition would start another restore.
        self.out.note(&format!(
            "restoring {}; to resume after an interruption, select it with {}",
            source.title,
            source.report.resume.join(" ")
        ));
        let progress = progress("restored", self.out);
        let has_loaded = recovery::restore_into(
            client,
            self.location,
            plan,
            self.vault,
            self.args.accounts,
            &progress,
        )
        .map_err(failed)?;
        Ok(match &self.args.source.new_name {
            _ if !has_loaded => "was restored earlier or is empty, so no database was changed; to restore one again, delete it first".to_owned(),
Some(name) => format!("was restored as {name:?}"),
            None => "was restored into the cluster".to_owned(),
        })
    }

    /// For an encrypted destination.
    fn check_key_fields(&self, plan: &Plan, title: &str) -> Result<(), Failure> {
        if self.args.allow_plaintext_keys {
            return Ok(());
        }
        let mut fields = recovery::unlisted_key_fields(self.location, plan).map_err(failed)?;
        if fields.is_empty() {
            return Ok(());
        }
        if fields.len() > MAX_NAMED_FIELDS {
            let omitted = fields.split_off(MAX_NAMED_FIELDS).len();
            fields.push(format!("and {omitted} more"));
        }
        Err(Failure::usage(format!(
            "the destination is encrypted, but its index keys and ids are not, so the {title} would put the values of {} on \
             the disk in plain text. Accept that with --allow-plaintext-keys. Or restore \
             it without encryption, remove those indexes or list the fields in plaintext, and take a new backup",
            fields.join(", ")
        )))
    }

    fn verify(&self, source: &Source) -> Result<String, Failure> {
        match &source.plan {
            Some(plan) => recovery::verify(self.location, plan, self.vault, &progress("verified", self.out))
                .map_err(failed)?,
            None => {
                backup::verify(self.location, source.report.backup.as_deref()).map_err(failed)?;
            }
        }
        Ok("is intact".to_owned())
    }
}

fn revoke(data: &Path, args: &RestoreArgs, out: Output) -> Result<(), Failure> {
    let keys = &args.revoke_api_keys;
    if keys.is_empty() {
        return Ok(());
    }
    let options = Options {
        must_exist: true,
        encryption: args.master_key()?,
        ..Options::default()
    };
    let storage = pliantdb_storage::internal::open_restored(data, options).map_err(Error::from)?;
    let (_, accounts) = storage.accounts().current();
    let found = Vec::from_iter(accounts.keys().filter(|(name, _)| keys.contains(name)));
    out.note(&format!(
        "the data has {} of the {} API keys to revoke",
        found.len(),
        keys.len()
    ));
    for (name, _) in found {
        let change = AccountsChange::DeleteApiKey { name: name.clone() };
        storage
            .execute(Operation::ChangeAccounts(change))
            .map_err(Error::from)?;
        out.note(&format!("revoked the API key {name}"));
    }
    Ok(storage.close().map_err(Error::from)?)
}

fn check_encrypted(cluster: &Description, source: &Source) -> Result<(), Failure> {
    let problem = if cluster.key.is_none() {
        "the cluster of --into is not".to_owned()
    } else if cluster.unencrypted_nodes.is_empty() {
        return Ok(());
    } else {
        format!(
            "these nodes of --into are not: {}",
            cluster.unencrypted_nodes.join(", ")
        )
    };
    Err(Failure::usage(format!(
        "the {} is encrypted, but {problem}; restore it into a cluster whose nodes all have a master key, or pass \
         --allow-unencrypted to store it in plain text",
        source.title
    )))
}

fn check_master_key(source: &Source, own: Option<&dyn KeyVault>) -> Result<(), Failure> {
    let problem = match (&source.report.master_key, own) {
        (Some(needed), Some(own)) if *needed != own.key_id() && own.previous(needed).is_none() => {
            let own = own.key_id();
            format!(
                "needs the master key {needed}, but the configured key is {own}; configure the original key"
            )
        }
        (Some(needed), None) => {
            format!("needs the master key {needed}, but none is configured; configure that key")
        }
        (None, Some(_)) => {
            "is not encrypted, but a master key is configured; restore it without encryption".into()
        }
        _ => return Ok(()),
    };
    Err(Failure::usage(format!("the {} {problem}", source.title)))
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        args: RestoreArgs,
    }

    fn check(flags: &str) -> Result<(), String> {
        let words = ["restore", "--from=backups"].into_iter().chain(flags.split(' '));
        let args = Command::try_parse_from(words)
            .map_err(|error| error.to_string())?
            .args;
        args.destination().map(|_| ()).map_err(|failure| failure.message)
    }

    #[test]
    fn refuses_flags_that_would_have_no_effect() {
        for (flags, expected) in [
            ("--data=d --into=u", "mutually exclusive"),
            ("--into=u --verify", "cannot be used with"),
            ("--into=u --seed", "--seed applies"),
            ("--into=u --as=copy", "--database"),
            (
                "--into=u --accounts --revoke-api-keys=k",
                "--revoke-api-keys applies",
            ),
            ("--data=d --accounts", "--accounts applies"),
            ("--data=d --database=shop", "needs --into"),
            ("--data=d --time=2027-01-02T03:04:05", "with its offset"),
        ] {
            let error = check(flags).unwrap_err();
            assert!(error.contains(expected), "{flags}: {error}");
        }
        for flags in [
            "--data=d --seed --time=latest --if-missing=start-empty",
            "--into=u --database=shop --as=copy --accounts --time=2027-01-02T03:04:05+01:00",
            "--verify --data=d",
        ] {
            assert_eq!(check(flags), Ok(()));
        }
    }
}
