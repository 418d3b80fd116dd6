//! A real S3 server in this process, on loopback, with its objects in a temporary directory.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use hyper_util::rt::{TokioExecutor, TokioIo};
use hyper_util::server::conn::auto::Builder;
use object_store::aws::AmazonS3Builder;
use pliantdb_storage::backup::BackupTarget;
use s3s::access::S3Access;
use s3s::auth::SimpleAuth;
use s3s::dto::GetObjectInput;
use s3s::service::S3ServiceBuilder;
use s3s::{S3ErrorCode, S3Request, S3Result};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

const BUCKET: &str = "backups";
pub(crate) const SECRET: &str = "engine of 1837";

/// The bucket's lifecycle rule moves objects of this age to an archive tier.
pub(crate) const ARCHIVE_AGE: Duration = Duration::from_secs(30 * 86_400);

struct Lifecycle(PathBuf);

#[async_trait::async_trait]
impl S3Access for Lifecycle {
    async fn get_object(&self, request: &mut S3Request<GetObjectInput>) -> S3Result<()> {
        let modified = self
            .0
            .join(&request.input.key)
            .metadata()
            .and_then(|file| file.modified());
        if modified.is_ok_and(|at| at.elapsed().is_ok_and(|age| age >= ARCHIVE_AGE)) {
            return Err(S3ErrorCode::InvalidObjectState.into());
        }
        Ok(())
    }
}

pub(crate) struct S3 {
    root: tempfile::TempDir,
    pub(crate) endpoint: String,
    /// Stops the server when dropped.
    _runtime: Runtime,
}

impl S3 {
    pub(crate) fn start() -> Self {
        let root = tempfile::tempdir().unwrap();
        std::fs::create_dir(root.path().join(BUCKET)).unwrap();
        let mut service = S3ServiceBuilder::new(s3s_fs::FileSystem::new(root.path()).unwrap());
        service.set_auth(SimpleAuth::from_single("ada", SECRET));
        service.set_access(Lifecycle(root.path().join(BUCKET)));
        let service = service.build();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).unwrap();
        let endpoint = format!("http://{}", listener.local_addr().unwrap());
        runtime.spawn(async move {
            loop {
                let (stream, _) = listener.accept().await.unwrap();
                let service = service.clone();
                tokio::spawn(async move {
                    let _ = Builder::new(TokioExecutor::new())
                        .serve_connection(TokioIo::new(stream), service)
                        .await;
                });
            }
        });
        Self {
            root,
            endpoint,
            _runtime: runtime,
        }
    }

    /// Opens a target as a user does, from a URL and settings.
    pub(crate) fn open(&self, secret: &str) -> BackupTarget {
        Self::open_at(&self.endpoint, secret)
    }

    pub(crate) fn open_at(endpoint: &str, secret: &str) -> BackupTarget {
        let settings = [
            ("AWS_ENDPOINT", endpoint),
            ("AWS_ACCESS_KEY_ID", "ada"),
            ("AWS_SECRET_ACCESS_KEY", secret),
            ("AWS_REGION", "eu-central-1"),
            ("AWS_ALLOW_HTTP", "true"),
            ("PATH", "/bin"),
        ];
        let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned()));
        BackupTarget::open(&format!("s3://{BUCKET}/of/the/node"), settings).unwrap()
    }

    pub(crate) fn target(&self) -> BackupTarget {
        self.open(SECRET)
    }

    /// The directory that holds the target's objects.
    pub(crate) fn files(&self) -> PathBuf {
        self.root.path().join(BUCKET).join("of/the/node")
    }

    /// A target that refuses connections.
    pub(crate) fn unreachable_target() -> BackupTarget {
        Self::target_at("http://127.0.0.1:1")
    }

    /// A target that uses TLS against this plaintext server.
    pub(crate) fn target_with_tls(&self) -> BackupTarget {
        Self::target_at(&self.endpoint.replace("http:", "https:"))
    }

    fn target_at(endpoint: &str) -> BackupTarget {
        let store = AmazonS3Builder::new()
            .with_endpoint(endpoint)
            .with_bucket_name(BUCKET)
            .with_access_key_id("ada")
            .with_secret_access_key("secret of nobody")
            .with_allow_http(true)
            .with_retry(object_store::RetryConfig {
                max_retries: 0,
                ..Default::default()
            })
            .build()
            .unwrap();
        BackupTarget::new("s3://nowhere".to_owned(), Arc::new(store), "".into()).unwrap()
    }
}
