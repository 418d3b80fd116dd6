//! The clients of object stores.

use object_store::ObjectStore;
use object_store::path::Path as ObjectPath;
use url::Url;

const DEFAULTS: [(&str, &str); 3] = [
    // A request transfers at most one part, so this allows downloads as slow as 64 KiB/s.
    ("timeout", "10m"),
    // The wait for a response includes the upload.
    ("read_timeout", "4m"),
    // Some S3-compatible stores lack `DeleteObjects`, and objects are deleted one at a time anyway.
    ("aws_disable_bulk_delete", "true"),
];

/// Like [`object_store::parse_url_opts`], which has no option for retries.
#[cfg(any(feature = "s3", feature = "gcs", feature = "azure"))]
macro_rules! build {
    ($builder:ty, $url:expr, $settings:expr) => {{
        let retry = object_store::RetryConfig {
            // Above the read timeout, so that a stalled request is retried. A retry keeps its token, which may expire
            // after five minutes.
            retry_timeout: std::time::Duration::from_secs(270),
            // The ten retries then take about 25 s, which outlasts a restart of the store.
            backoff: object_store::BackoffConfig {
                init_backoff: std::time::Duration::from_secs(1),
                ..object_store::BackoffConfig::default()
            },
            ..object_store::RetryConfig::default()
        };
        let mut builder = <$builder>::new().with_url($url.as_str()).with_retry(retry);
        for (name, value) in $settings {
            if let Ok(key) = name.to_ascii_lowercase().parse() {
                builder = builder.with_config(key, value);
            }
        }
        Box::new(builder.build()?)
    }};
}

/// Returns the store of `url`, and the path in it. Sends no request.
pub(super) fn open(
    url: &Url,
    settings: impl IntoIterator<Item = (String, String)>,
) -> object_store::Result<(Box<dyn ObjectStore>, ObjectPath)> {
    use object_store::ObjectStoreScheme as Scheme;

    let defaults = DEFAULTS.map(|(name, value)| (name.to_owned(), value.to_owned()));
    let settings = defaults.into_iter().chain(settings);
    let (scheme, path) = Scheme::parse(url)?;
    let store: Box<dyn ObjectStore> = match scheme {
        #[cfg(feature = "s3")]
        Scheme::AmazonS3 => build!(object_store::aws::AmazonS3Builder, url, settings),
        #[cfg(feature = "gcs")]
        Scheme::GoogleCloudStorage => build!(object_store::gcp::GoogleCloudStorageBuilder, url, settings),
        #[cfg(feature = "azure")]
        Scheme::MicrosoftAzure => build!(object_store::azure::MicrosoftAzureBuilder, url, settings),
        _ => object_store::parse_url_opts(url, settings)?.0,
    };
    Ok((store, path))
}

#[cfg(all(test, feature = "s3", feature = "gcs", feature = "azure"))]
mod tests {
    use super::*;

    #[test]
    fn retries_outlast_the_read_timeout_but_not_a_token() {
        for url in ["s3://bucket/path", "gs://bucket/path", "az://bucket/path"] {
            let settings = [("ACCOUNT_NAME", "ada"), ("SKIP_SIGNATURE", "true")];
            let settings = settings.map(|(name, value)| (name.to_owned(), value.to_owned()));
            let (store, path) = open(&url.parse().unwrap(), settings).unwrap();
            let store = format!("{store:?}");
            assert!(
                store.contains("retry_timeout: 270s") && !store.contains("retry_timeout: 180s"),
                "{url}"
            );
            assert_eq!(path.as_ref(), "path");
        }
    }
}
