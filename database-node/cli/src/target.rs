//! The target of a command: a server, or the data directory of a stopped node.

use std::io::{IsTerminal, stdin};
use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{env, fs};

use aws_lc_rs::digest::{SHA256, digest};
use pliantdb_client::{
    Client, Credentials, Options, RemoteDatabase, RemoteSnapshot, RemoteSubscription, Secret, Trust,
};
use pliantdb_core::{
    Connection, DatabaseName, Error, Message, Request, Response, Schema, Step, StorageConnection, Subscriber,
    TakeSnapshot, TopicPattern,
};
use pliantdb_storage::internal::key_source::master_key;
use pliantdb_storage::{Database, DatabaseSnapshot, Storage, Subscription};
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use super::failure::Failure;
use super::password;

/// The default server address.
const DEFAULT_SERVER: &str = "pliant://127.0.0.1:6481";

/// The default data directory of `serve`.
const DEFAULT_DATA: &str = "pliantdb-data";

/// Where `serve` writes its self-signed certificate, relative to the data directory.
const SELF_SIGNED_CERTIFICATE: &str = "tls/certificate.pem";

/// A server, or a data directory.
#[derive(Debug, Clone, Default, clap::Args)]
pub struct TargetArgs {
    /// Server URL: pliant://HOST[:6481] for QUIC, wss://HOST[:443] or ws://HOST[:80] for WebSocket [env: PLIANT_SERVER]
    /// [default: pliant://127.0.0.1:6481, trusting the local node's certificate]
    #[arg(
        long,
        value_name = "URL",
        conflicts_with = "data",
        help_heading = "Connection"
    )]
    pub(crate) server: Option<String>,

    /// Open a stopped node's data directory instead of connecting to a server
    #[arg(long, value_name = "DIR", help_heading = "Connection")]
    pub(crate) data: Option<PathBuf>,

    /// File containing the authentication token; alternatively set PLIANT_TOKEN
    #[arg(
        long,
        env = "PLIANT_TOKEN_FILE",
        value_name = "FILE",
        help_heading = "Connection"
    )]
    pub(crate) token_file: Option<PathBuf>,

    /// User to log in as; prompts for the password unless PLIANT_PASSWORD is set
    #[arg(long, env = "PLIANT_USER", value_name = "NAME", help_heading = "Connection")]
    pub(crate) user: Option<String>,

    /// Trust the server certificate with this SHA-256 fingerprint (64 hexadecimal digits)
    #[arg(
        long,
        env = "PLIANT_FINGERPRINT",
        value_name = "HEX",
        conflicts_with = "ca_file",
        help_heading = "Connection"
    )]
    pub(crate) fingerprint: Option<String>,

    /// PEM file with the CA certificates to trust [default: the system's trust store]
    #[arg(
        long,
        env = "PLIANT_CA_FILE",
        value_name = "FILE",
        help_heading = "Connection"
    )]
    pub(crate) ca_file: Option<PathBuf>,

    /// File containing the master key of an encrypted data directory; alternatively set PLIANT_MASTER_KEY
    #[arg(
        long,
        env = "PLIANT_MASTER_KEY_FILE",
        value_name = "FILE",
        help_heading = "Connection"
    )]
    pub(crate) master_key_file: Option<PathBuf>,

    /// The cached password, which avoids a second prompt.
    #[arg(skip)]
    password: Option<Secret>,
}

impl TargetArgs {
    /// Reads the user's password. Also returns a copy of the arguments that logs in with it without prompting again.
    pub(crate) fn with_password(&self) -> Result<(Secret, Self), Failure> {
        let password = Secret::new(password_of(self.user.as_deref().unwrap_or_default())?);
        let authenticated = Self {
            password: Some(password.clone()),
            token_file: None,
            ..self.clone()
        };
        Ok((password, authenticated))
    }

    /// Opens the directory, or connects to the server.
    pub(crate) fn open(&self) -> Result<Target, Failure> {
        self.open_with(Some(Options::default().answer_timeout.unwrap_or_default()))
    }

    /// Like [`TargetArgs::open`], with a custom response timeout.
    pub(crate) fn open_with(&self, response_timeout: Option<Duration>) -> Result<Target, Failure> {
        if let Some(data) = &self.data {
            return Ok(Target::Directory(self.directory(data)?));
        }
        let server = self.server.clone().or_else(|| env_var("PLIANT_SERVER"));
        let trust = match (&self.fingerprint, &self.ca_file) {
            (Some(fingerprint), _) => Trust::Fingerprint(fingerprint.clone()),
            (None, Some(file)) => Trust::Authorities(file.clone()),
            (None, None) => match &server {
                Some(_) => Trust::System,
                None => local_node_trust()?,
            },
        };
        let address = server.as_deref().unwrap_or(DEFAULT_SERVER);
        address
            .parse::<pliantdb_client::Address>()
            .map_err(|error| Failure::usage(format!("--server (PLIANT_SERVER): {error}")))?;
        let options = Options {
            credentials: self.credentials()?,
            trust,
            answer_timeout: response_timeout,
            ..Options::default()
        };
        let client = Client::connect(address, options).map_err(|error| {
            let hint = match (&error, &server) {
                (Error::Unauthenticated(_), _) => {
                    "; pass a token with --token-file or PLIANT_TOKEN, or log in with --user"
                }
                (Error::Unreachable(_), None) => {
                    "; check that a node is running on this host and that PLIANT_DATA names its data directory, \
                     or pass --server URL, or --data DIR for a stopped node"
                }
                (Error::Unreachable(_), Some(_)) => "; check the address, and that the server's certificate is trusted (--fingerprint, --ca-file)",
                _ => "",
            };
            let failure = Failure::from(error);
            Failure::new(failure.kind, format!("{}{hint}", failure.message))
        })?;
        Ok(Target::Server(client))
    }

    fn directory(&self, data: &Path) -> Result<Storage, Failure> {
        let options = pliantdb_storage::Options {
            must_exist: true,
            encryption: master_key(self.master_key_file.as_deref()).map_err(Failure::usage)?,
            ..pliantdb_storage::Options::default()
        };
        Ok(Storage::open_with(data, options).map_err(Error::from)?)
    }

    /// Resolves the credentials from flags and environment variables.
    pub(super) fn credentials(&self) -> Result<Option<Credentials>, Failure> {
        // A flag overrides an environment variable, including another flag's variable.
        let is_from_env = |value: &Option<String>, name| *value == env_var(name);
        let token_file = self.token_file.as_ref().map(|file| file.display().to_string());
        match (&self.user, &token_file) {
            (Some(user), None) => self.password_credentials(user),
            (Some(user), Some(_)) if is_from_env(&token_file, "PLIANT_TOKEN_FILE") => {
                self.password_credentials(user)
            }
            (Some(_), Some(_)) if !is_from_env(&self.user, "PLIANT_USER") => Err(Failure::usage(
                "--user and --token-file are mutually exclusive: pass only one",
            )),
            (_, Some(file)) => {
                let text = fs::read_to_string(file)
                    .map_err(|error| Failure::usage(format!("cannot read the token file {file}: {error}")))?;
                Ok(Some(Credentials::Token(Secret::new(text.trim()))))
            }
            (None, None) => Ok(env_var("PLIANT_TOKEN").map(|token| Credentials::Token(Secret::new(token)))),
        }
    }

    fn password_credentials(&self, user: &str) -> Result<Option<Credentials>, Failure> {
        let password = match &self.password {
            Some(password) => password.clone(),
            None => Secret::new(password_of(user)?),
        };
        Ok(Some(Credentials::Password {
            user: user.to_owned(),
            password,
        }))
    }
}

fn env_var(name: &str) -> Option<String> {
    env::var(name).ok().filter(|value| !value.is_empty())
}

fn password_of(user: &str) -> Result<String, Failure> {
    if let Some(password) = env_var("PLIANT_PASSWORD") {
        return Ok(password);
    }
    if stdin().is_terminal() {
        password::prompt(&format!("Password for {user}: "))
    } else {
        Err(Failure::usage(
            "--user needs a password, but there is no terminal to prompt on: set PLIANT_PASSWORD",
        ))
    }
}

/// Trusts the local node's certificate: `PLIANT_CERTIFICATE_FILE` if set (as in a container), otherwise its self-signed
/// one.
fn local_node_trust() -> Result<Trust, Failure> {
    let file = match env_var("PLIANT_CERTIFICATE_FILE") {
        Some(file) => PathBuf::from(file),
        None => {
            let data = env_var("PLIANT_DATA").unwrap_or_else(|| DEFAULT_DATA.to_owned());
            Path::new(&data).join(SELF_SIGNED_CERTIFICATE)
        }
    };
    if !file.exists() {
        return Ok(Trust::System);
    }
    let certificate = CertificateDer::from_pem_file(&file)
        .map_err(|error| Failure::usage(format!("cannot use {}: {error}", file.display())))?;
    let hash = digest(&SHA256, &certificate);
    let fingerprint = hash.as_ref().iter().map(|byte| format!("{byte:02x}"));
    Ok(Trust::Fingerprint(fingerprint.collect()))
}

/// An open server connection or data directory.
#[derive(Clone)]
pub(crate) enum Target {
    Server(Client),
    Directory(Storage),
}

impl Target {
    /// Closes a data directory. Does nothing for a server.
    pub(crate) fn close(self) -> Result<(), Failure> {
        match self {
            Self::Server(_) => Ok(()),
            Self::Directory(storage) => Ok(storage.close().map_err(Error::from)?),
        }
    }

    /// Opens an existing database with its stored schema.
    pub(crate) fn open_database(&self, name: &str) -> Result<TargetDatabase, Failure> {
        Ok(self.database::<()>(name)?)
    }
}

impl StorageConnection for Target {
    type Database = TargetDatabase;

    fn create_database<S: Schema>(&self, name: &str) -> Result<TargetDatabase, Error> {
        match self {
            Self::Server(client) => client.create_database::<S>(name).map(TargetDatabase::Remote),
            Self::Directory(storage) => storage.create_database::<S>(name).map(TargetDatabase::Embedded),
        }
    }

    fn database<S: Schema>(&self, name: &str) -> Result<TargetDatabase, Error> {
        match self {
            Self::Server(client) => client.database::<S>(name).map(TargetDatabase::Remote),
            Self::Directory(storage) => storage.database::<S>(name).map(TargetDatabase::Embedded),
        }
    }

    fn delete_database(&self, name: &str) -> Result<(), Error> {
        match self {
            Self::Server(client) => client.delete_database(name),
            Self::Directory(storage) => storage.delete_database(name),
        }
    }

    fn databases(&self) -> Result<Vec<DatabaseName>, Error> {
        match self {
            Self::Server(client) => client.databases(),
            Self::Directory(storage) => storage.databases(),
        }
    }
}

/// A database of a [`Target`].
#[derive(Clone)]
pub(crate) enum TargetDatabase {
    Remote(RemoteDatabase),
    Embedded(Database),
}

/// Executes one request on any blocking connection.
pub(crate) fn execute<C>(database: &C, request: Request) -> Result<Response, Error>
where
    C: Connection<Output<Response> = Result<Response, Error>>,
{
    database.ask(Ok(request), Ok)
}

impl Connection for TargetDatabase {
    type Output<T: Send + 'static> = Result<T, Error>;
    type Subscriber = TargetSubscription;

    fn converse<T: Send + 'static>(
        &self,
        first: Result<Request, Error>,
        next: impl FnMut(Result<Response, Error>) -> Step<T> + Send + 'static,
    ) -> Result<T, Error> {
        match self {
            Self::Remote(database) => database.converse(first, next),
            Self::Embedded(database) => database.converse(first, next),
        }
    }

    fn subscribe_to(&self, patterns: Result<Vec<TopicPattern>, Error>) -> Result<TargetSubscription, Error> {
        match self {
            Self::Remote(database) => database.subscribe_to(patterns).map(TargetSubscription::Remote),
            Self::Embedded(database) => database.subscribe_to(patterns).map(TargetSubscription::Embedded),
        }
    }
}

/// Receives the messages of a [`TargetDatabase`].
pub(crate) enum TargetSubscription {
    Remote(RemoteSubscription),
    Embedded(Subscription),
}

impl Subscriber<TargetDatabase> for TargetSubscription {
    fn receive(&self) -> Result<Message, Error> {
        match self {
            Self::Remote(subscription) => subscription.receive(),
            Self::Embedded(subscription) => subscription.receive(),
        }
    }

    fn try_receive(&self) -> Result<Option<Message>, Error> {
        match self {
            Self::Remote(subscription) => subscription.try_receive(),
            Self::Embedded(subscription) => subscription.try_receive(),
        }
    }
}

impl TakeSnapshot for TargetDatabase {
    type Snapshot = TargetSnapshot;

    fn snapshot(&self) -> Result<TargetSnapshot, Error> {
        match self {
            Self::Remote(database) => database.snapshot().map(TargetSnapshot::Remote),
            Self::Embedded(database) => database.snapshot().map(TargetSnapshot::Embedded),
        }
    }
}

/// A point-in-time snapshot of a [`TargetDatabase`].
#[derive(Clone)]
pub(crate) enum TargetSnapshot {
    Remote(RemoteSnapshot),
    Embedded(DatabaseSnapshot),
}

impl Connection for TargetSnapshot {
    type Output<T: Send + 'static> = Result<T, Error>;
    type Subscriber = std::convert::Infallible;

    fn converse<T: Send + 'static>(
        &self,
        first: Result<Request, Error>,
        next: impl FnMut(Result<Response, Error>) -> Step<T> + Send + 'static,
    ) -> Result<T, Error> {
        match self {
            Self::Remote(snapshot) => snapshot.converse(first, next),
            Self::Embedded(snapshot) => snapshot.converse(first, next),
        }
    }

    fn subscribe_to(
        &self,
        patterns: Result<Vec<TopicPattern>, Error>,
    ) -> Result<std::convert::Infallible, Error> {
        match self {
            Self::Remote(snapshot) => snapshot.subscribe_to(patterns),
            Self::Embedded(snapshot) => snapshot.subscribe_to(patterns),
        }
    }
}
