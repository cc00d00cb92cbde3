//! Opens the object stores that the configuration names: folders, S3, GCS and Azure.
//!
//! # Invariants
//!
//! - Opening a store makes no network request, so a node starts without its store and catches up
//!   once it is available.
//! - Options of the configuration override those of the environment, which vaults do not use.
//! - The proxy variables and the keys of AWS roles come from `client`, as those of destinations do.
//! - Every upload to a cloud store carries a checksum, unless an option of S3 disables it.
//! - A request has no overall timeout unless an option sets one: `backup::store` times out on lack of progress.
//!
//! Tested below and, against a server that speaks S3, by `tests/operations/backup/test_object_store.py`.

mod checksums;
mod proxies;
mod reloading;
mod roles;

use anyhow::{Context, anyhow, bail, ensure};
use checksums::Checksums;
use meridian_backup::buckets::open_folder;
use meridian_config::{StoreConfig, StoreKinds, UrlStore};
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::azure::{AzureConfigKey, MicrosoftAzureBuilder};
use object_store::gcp::{GoogleCloudStorageBuilder, GoogleConfigKey};
use object_store::path::Path as StorePath;
use object_store::prefix::PrefixStore;
use object_store::{BackoffConfig, ClientOptions, ObjectStore, ObjectStoreScheme, RetryConfig};
use proxies::Proxies;
use std::path::PathBuf;
use std::str::FromStr;
use std::sync::Arc;
use std::time::Duration;
use url::Url;

/// The time after which a failed request is no longer retried within one call.
const RETRY_TIMEOUT: Duration = Duration::from_secs(5);
/// The maximum number of retries of a failed request within one call.
const RETRIES_MAX: usize = 3;
/// The maximum backoff before a retry.
const BACKOFF_MAX: Duration = Duration::from_secs(1);

/// The supported kinds of object stores.
pub struct Stores;

impl StoreKinds for Stores {
    fn accepts_option(&self, url: &str, option: &str) -> bool {
        // `check` reports an invalid URL.
        Kind::of(url).is_ok_and(|(kind, _, _)| {
            kind.accepts_option(option) || option_read_from_file(kind, option).is_some()
        })
    }

    fn check(&self, store: &UrlStore) -> Result<(), String> {
        open_url(store, Environment::Use).map(drop).map_err(|error| format!("{error:#}"))
    }

    fn unreadable_file(&self, store: &UrlStore) -> Option<PathBuf> {
        credential_files(store)
            .into_iter()
            .find(|file| meridian_client::operator_file::read(file).is_err())
    }
}

/// The files that are read when a store is opened.
fn credential_files(store: &UrlStore) -> Vec<PathBuf> {
    let Ok((kind, _, _)) = Kind::of(&store.url) else { return Vec::new() };
    let is_file =
        |option: &str| option_read_from_file(kind, option).is_some() || kind.reads_file(option);
    store
        .options
        .iter()
        .filter(|(option, _)| is_file(option))
        .map(|(_, file)| file.into())
        .collect()
}

/// Opens a store. A folder is neither created nor accessed, and its requests fail while it is missing.
pub fn open(config: &StoreConfig) -> anyhow::Result<Arc<dyn ObjectStore>> {
    open_with(config, Environment::Use)
}

/// Like [`open`], but ignores the environment, whose credentials and endpoint are meant for the archive.
pub fn open_vault(config: &StoreConfig) -> anyhow::Result<Arc<dyn ObjectStore>> {
    open_with(config, Environment::Ignore)
}

/// The folder of a store; `None` for a cloud store.
pub fn folder_of(config: &StoreConfig) -> Option<PathBuf> {
    match config {
        StoreConfig::Folder(folder) => Some(folder.clone()),
        StoreConfig::Url(store) => match Kind::of(&store.url).ok()? {
            (Kind::Folder, url, _) => folder(&url).ok(),
            (Kind::S3 | Kind::Gcs | Kind::Azure, ..) => None,
        },
    }
}

/// Whether environment variables supply options to a store.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Environment {
    Use,
    Ignore,
}

fn open_with(
    config: &StoreConfig,
    environment: Environment,
) -> anyhow::Result<Arc<dyn ObjectStore>> {
    let store = match config {
        StoreConfig::Folder(folder) => return Ok(open_folder(folder)),
        StoreConfig::Url(store) => store.clone(),
    };
    match credential_files(&store) {
        files if files.is_empty() => open_url(&store, environment),
        files => {
            reloading::open(files, reloading::POLL_INTERVAL, move || open_url(&store, environment))
        }
    }
}

/// The kinds of stores that a URL may name.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Kind {
    Folder,
    S3,
    Gcs,
    Azure,
}

impl Kind {
    /// The kind of a URL, and the path in its bucket.
    fn of(url: &str) -> anyhow::Result<(Kind, Url, StorePath)> {
        let parsed = Url::parse(url).with_context(|| format!("{url} is not a URL"))?;
        ensure!(
            parsed.password().is_none() && parsed.query().is_none(),
            "the URL of a store must not have a password or a query"
        );
        let (scheme, path) = ObjectStoreScheme::parse(&parsed)
            .map_err(|_| anyhow!("{url} is not an s3, gs, az, abfss or file URL"))?;
        let kind = match scheme {
            ObjectStoreScheme::Local => Kind::Folder,
            ObjectStoreScheme::AmazonS3 => Kind::S3,
            ObjectStoreScheme::GoogleCloudStorage => Kind::Gcs,
            ObjectStoreScheme::MicrosoftAzure => Kind::Azure,
            _ => bail!("{url} is not an s3, gs, az, abfss or file URL"),
        };
        let path = if omits_first_segment(&parsed) { path.parts().skip(1).collect() } else { path };
        Ok((kind, parsed, path))
    }

    fn accepts_option(self, option: &str) -> bool {
        match self {
            Kind::Folder => false,
            Kind::S3 => AmazonS3ConfigKey::from_str(option).is_ok(),
            Kind::Gcs => GoogleConfigKey::from_str(option).is_ok(),
            Kind::Azure => AzureConfigKey::from_str(option).is_ok(),
        }
    }

    /// Whether an option names a file that the store's builder reads.
    fn reads_file(self, option: &str) -> bool {
        use GoogleConfigKey::{ApplicationCredentials, ServiceAccount};
        let key = GoogleConfigKey::from_str(option);
        self == Kind::Gcs && matches!(key, Ok(ServiceAccount | ApplicationCredentials))
    }
}

/// For a bucket whose name starts with "s3" and is part of the host, every release omits the first segment of the path,
/// as object_store did before 0.14.3. Existing archives depend on that.
fn omits_first_segment(url: &Url) -> bool {
    let is_affected = |host: &str| {
        host.starts_with("s3") && !host.starts_with("s3.") && host.ends_with("amazonaws.com")
    };
    url.scheme() == "https" && url.host_str().is_some_and(is_affected) && url.path() != "/"
}

/// For an option `NAME_file`, returns `NAME`: the option whose value is read from that file.
fn option_read_from_file(kind: Kind, option: &str) -> Option<&str> {
    option
        .strip_suffix("_file")
        .filter(|target_option| !kind.accepts_option(option) && kind.accepts_option(target_option))
}

fn folder(url: &Url) -> anyhow::Result<PathBuf> {
    url.to_file_path().map_err(|()| anyhow!("{url} is not a valid directory path"))
}

/// The store's options and their values, with each `NAME_file` replaced by `NAME` and the file's contents.
fn options(kind: Kind, store: &UrlStore) -> anyhow::Result<Vec<(String, String)>> {
    let value = |(option, value): (&String, &String)| match option_read_from_file(kind, option) {
        None => Ok((option.clone(), value.clone())),
        Some(target_option) => {
            let read = meridian_client::operator_file::read(value);
            let text = read.with_context(|| format!("{option}: {value} cannot be read"))?;
            Ok((target_option.to_owned(), text.trim_end_matches(['\n', '\r']).to_owned()))
        }
    };
    store.options.iter().map(value).collect()
}

fn retry_config() -> RetryConfig {
    let backoff = BackoffConfig { max_backoff: BACKOFF_MAX, ..BackoffConfig::default() };
    RetryConfig { backoff, max_retries: RETRIES_MAX, retry_timeout: RETRY_TIMEOUT }
}

fn open_url(store: &UrlStore, environment: Environment) -> anyhow::Result<Arc<dyn ObjectStore>> {
    // This fails only if a provider is already installed, which is harmless.
    let _ = meridian_client::tls::provider().install_default();
    let (kind, url, path) = Kind::of(&store.url)?;
    if omits_first_segment(&url) {
        tracing::warn!(
            %url,
            "the first folder of this URL is ignored, so stores that differ only in it share their objects; \
             to name the same objects unambiguously, use the URL s3://BUCKET/{path} and set the option aws_region"
        );
    }
    let options = options(kind, store)?;
    let variables = |prefix| variables(prefix).filter(move |_| environment == Environment::Use);
    let client = ClientOptions::new().with_timeout_disabled();
    let proxies = Proxies::read(|name| std::env::var(name).ok());
    let opened: Arc<dyn ObjectStore> = match kind {
        Kind::Folder => return Ok(open_folder(&folder(&url)?)),
        Kind::S3 => {
            let mut builder = AmazonS3Builder::new();
            let mut client = client;
            // A bucket with Object Lock refuses uploads without a checksum.
            let mut checksum = "sha256".to_owned();
            for (option, value) in variables("AWS_").chain(options) {
                if let Ok(AmazonS3ConfigKey::Checksum) = option.parse() {
                    checksum = value;
                } else if let Ok(AmazonS3ConfigKey::Client(key)) = option.parse() {
                    client = client.with_config(key, value);
                } else if let Ok(key) = option.parse() {
                    ensure!(
                        key != AmazonS3ConfigKey::ConditionalPut || value != "disabled",
                        "{option}: data keys require conditional puts"
                    );
                    builder = builder.with_config(key, value);
                }
            }
            if checksum != "none" {
                builder = builder.with_config(AmazonS3ConfigKey::Checksum, checksum);
            }
            if let Some(role) = roles::configured_role(&builder, &url)? {
                builder = builder.with_credentials(roles::provider(role, &client, &proxies)?);
            }
            let builder = builder.with_url(url.to_string()).with_retry(retry_config());
            Arc::new(builder.with_client_options(client).with_http_connector(proxies).build()?)
        }
        Kind::Gcs => {
            // Preserve the builder's default, which the client options would otherwise override.
            let client = client.with_allow_http(true);
            let mut builder = GoogleCloudStorageBuilder::new().with_client_options(client);
            for (option, value) in variables("GOOGLE_").chain(options) {
                if let Ok(key) = option.parse() {
                    builder = builder.with_config(key, value);
                }
            }
            let builder = builder.with_url(url.to_string()).with_retry(retry_config());
            Arc::new(builder.with_http_connector(Checksums { proxies, azure: None }).build()?)
        }
        Kind::Azure => {
            let mut builder = MicrosoftAzureBuilder::new().with_client_options(client);
            for (option, value) in variables("AZURE_").chain(options) {
                if let Ok(key) = option.parse() {
                    builder = builder.with_config(key, value);
                }
            }
            let builder = builder.with_url(url.to_string()).with_retry(retry_config());
            // Only a store that has been built shows which credentials its options select.
            let plain = builder.clone().with_http_connector(proxies.clone()).build()?;
            let azure = Some(Arc::clone(plain.credentials()));
            Arc::new(builder.with_http_connector(Checksums { proxies, azure }).build()?)
        }
    };
    Ok(if path.is_root() { opened } else { Arc::new(PrefixStore::new(opened, path)) })
}

/// The environment variables with this prefix, as options.
fn variables(prefix: &'static str) -> impl Iterator<Item = (String, String)> {
    std::env::vars_os().filter_map(move |(name, value)| {
        let name = name.into_string().ok().filter(|name| name.starts_with(prefix))?;
        Some((name.to_ascii_lowercase(), value.into_string().ok()?))
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeMap;
    use std::path::Path;

    fn store(url: &str, options: &[(&str, &str)]) -> UrlStore {
        let options = options.iter().map(|(name, value)| (name.to_string(), value.to_string()));
        UrlStore { url: url.to_owned(), options: options.collect::<BTreeMap<_, _>>() }
    }

    const KEYS: [(&str, &str); 3] =
        [("aws_region", "r"), ("aws_access_key_id", "id"), ("aws_secret_access_key", "s")];

    #[test]
    fn a_url_names_the_same_prefix_as_in_earlier_releases() {
        for (url, prefix) in [
            ("s3://s3-backups/a/b", "a/b"),
            ("https://s3.us-east-1.amazonaws.com/s3-backups/a/b", "a/b"),
            ("https://backups.s3.us-east-1.amazonaws.com/a/b", "a/b"),
            ("https://s3-backups.s3.us-east-1.amazonaws.com/a/b", "b"),
            ("https://s3-backups.s3.us-east-1.amazonaws.com/a", ""),
            ("https://s3account.blob.core.windows.net/container/a/b", "a/b"),
        ] {
            assert_eq!(Kind::of(url).unwrap().2.as_ref(), prefix, "{url}");
        }
    }

    #[test]
    fn a_url_whose_first_folder_is_ignored_is_warned_about() {
        let log_of = |url: &str| {
            let log = tempfile::NamedTempFile::new().unwrap();
            let subscriber = tracing_subscriber::fmt().with_writer(log.reopen().unwrap()).finish();
            let config = StoreConfig::Url(store(url, &KEYS));
            tracing::subscriber::with_default(subscriber, || open(&config)).unwrap();
            std::fs::read_to_string(&log).unwrap()
        };
        let log = log_of("https://s3-backups.s3.us-east-1.amazonaws.com/a/b");
        assert!(log.contains("WARN") && log.contains("use the URL s3://BUCKET/b "), "{log}");
        for url in [
            "s3://s3-backups/a/b",
            "https://s3.us-east-1.amazonaws.com/s3-backups/a/b",
            "https://backups.s3.us-east-1.amazonaws.com/a/b",
            "https://s3-backups.s3.us-east-1.amazonaws.com",
        ] {
            let log = log_of(url);
            assert!(!log.contains("the first folder"), "{url}: {log}");
        }
    }

    #[test]
    fn stores_of_every_kind_open_without_being_asked() {
        for store in [
            store("s3://bucket", &KEYS),
            store("s3://bucket/a/path", &KEYS),
            store("s3://bucket", &[("aws_checksum_algorithm", "none")]),
            store("gs://bucket/path", &[("google_skip_signature", "true")]),
            store("az://container/path", &[("azure_storage_account_name", "a")]),
            store("abfss://container@account.dfs.core.windows.net/path", &[]),
        ] {
            assert_eq!(Stores.check(&store), Ok(()), "{store:?}");
        }
        let opened = open(&StoreConfig::Url(store("s3://bucket/a/path", &KEYS))).unwrap();
        assert_eq!(opened.to_string(), "PrefixObjectStore(a/path)");
    }

    #[test]
    fn errors_in_a_url_or_an_option_are_reported() {
        let wrong = |url, options: &[_]| Stores.check(&store(url, options)).unwrap_err();
        assert!(wrong("bucket", &[]).starts_with("bucket is not a URL"));
        assert_eq!(
            wrong("ftp://bucket", &[]),
            "ftp://bucket is not an s3, gs, az, abfss or file URL"
        );
        assert_eq!(
            wrong("https://host/x", &[]),
            "https://host/x is not an s3, gs, az, abfss or file URL"
        );
        assert!(wrong("s3://id:secret@bucket", &[]).contains("must not have a password"));
        assert!(
            wrong("s3://bucket", &[("aws_conditional_put", "disabled")])
                .contains("conditional puts")
        );
        assert!(wrong("s3://bucket", &[("aws_allow_http", "perhaps")]).contains("perhaps"));
        let missing = wrong("s3://bucket", &[("aws_secret_access_key_file", "/none/such")]);
        assert!(missing.contains("aws_secret_access_key_file: /none/such cannot be read"));
    }

    #[test]
    fn only_a_file_that_is_needed_to_open_a_store_is_unreadable() {
        for (url, option, is_needed) in [
            ("s3://b", "aws_secret_access_key_file", true),
            ("gs://b", "google_service_account", true),
            ("s3://b", "aws_web_identity_token_file", false),
        ] {
            let file = Stores.unreadable_file(&store(url, &[(option, "/none/such")]));
            assert_eq!(file, is_needed.then(|| PathBuf::from("/none/such")), "{option}");
        }
    }

    #[test]
    fn options_belong_to_their_store_and_may_stand_in_files() {
        assert!(
            Stores.accepts_option("s3://b", "aws_region")
                && Stores.accepts_option("s3://b", "timeout")
        );
        assert!(
            !Stores.accepts_option("s3://b", "aws_regoin")
                && !Stores.accepts_option("s3://b", "azure_storage_account_name")
        );
        assert!(
            !Stores.accepts_option("gs://b", "aws_region")
                && !Stores.accepts_option("file:///b", "timeout")
        );
        assert!(Stores.accepts_option("s3://b", "aws_secret_access_key_file"));
        // Its own, which is not the file of a `token`.
        assert!(Stores.accepts_option("s3://b", "aws_web_identity_token_file"));
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("secret");
        std::fs::write(&file, "the secret\n").unwrap();
        let target_option = file.display().to_string();
        let store = store("s3://b", &[("aws_secret_access_key_file", &target_option)]);
        let read = options(Kind::S3, &store).unwrap();
        assert_eq!(read, [("aws_secret_access_key".to_owned(), "the secret".to_owned())]);
    }

    #[tokio::test]
    async fn a_file_url_is_the_folder() {
        use object_store::ObjectStoreExt;
        let folder = tempfile::tempdir().unwrap();
        let url = format!("file://{}/a%20b", folder.path().display());
        let opened = open(&StoreConfig::Url(store(&url, &[]))).unwrap();
        opened.put(&StorePath::from("x/y"), "z".into()).await.unwrap_err();
        std::fs::create_dir(folder.path().join("a b")).unwrap();
        opened.put(&StorePath::from("x/y"), "z".into()).await.unwrap();
        assert_eq!(std::fs::read_to_string(folder.path().join("a b/x/y")).unwrap(), "z");
        assert_eq!(Stores.check(&store("file:///none/such", &[])), Ok(()), "it is not made");
        assert!(!Path::new("/none").exists());
    }
}
