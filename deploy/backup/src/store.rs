//! Where a backup is kept: a directory, or a prefix in an S3 bucket.
//!
//! A file appears whole or not at all, and is durable when its write returns.

mod directory;
mod s3;

use crate::error::{Error, Result};
use bytes::Bytes;
use futures::TryStreamExt;
use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey};
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::{ObjectStore, ObjectStoreExt, PutMode};
use std::sync::Arc;

/// No file of a backup is larger, so a larger one is not read into memory.
pub(crate) const FILE_BYTES_MAX: usize = 256 << 20;
/// The longest request, which transfers one file.
const REQUEST_TIMEOUT: &str = "300s";
/// The least and the most files that are read at the same time.
const FILES_AT_ONCE: (usize, usize) = (4, 32);

/// One file for each processor, within those limits.
pub(crate) fn files_at_once() -> usize {
    let processors = std::thread::available_parallelism().map_or(0, usize::from);
    processors.clamp(FILES_AT_ONCE.0, FILES_AT_ONCE.1)
}

/// How to open a location.
#[derive(Debug, Clone, Copy, Default)]
pub struct Access {
    /// Create a directory that is missing, for its owner only.
    pub create: bool,
    /// Without keys in the environment, get S3 credentials from the role of the machine or pod.
    pub cloud_role: bool,
}

/// The files under one location.
#[derive(Debug, Clone)]
pub struct Store {
    objects: Arc<dyn ObjectStore>,
    prefix: Path,
    location: String,
}

impl Store {
    /// Opens a directory or `s3://bucket/prefix`. S3 is configured by the `AWS_*` variables.
    pub fn open(location: &str, access: Access) -> Result<Store> {
        match location.split_once("://") {
            None => Store::directory(location, access.create),
            Some(("s3", rest)) => {
                let variables = std::env::vars_os().filter_map(|(name, value)| {
                    Some((name.into_string().ok()?, value.into_string().ok()?))
                });
                Store::bucket(rest, s3_settings(variables, access.cloud_role)?)
            }
            Some((scheme, _)) => Err(Error::Usage(format!(
                "`{scheme}://` is not supported: pass a directory or s3://BUCKET/PREFIX"
            ))),
        }
    }

    fn directory(path: &str, create: bool) -> Result<Store> {
        let failed = |error: &dyn std::fmt::Display| {
            Error::Usage(format!("cannot use the directory {path}: {error}"))
        };
        if create {
            directory::prepare(path.as_ref()).map_err(|error| failed(&error))?;
        }
        let full = std::fs::canonicalize(path).map_err(|error| failed(&error))?;
        let files = LocalFileSystem::new_with_prefix(&full).map_err(|error| failed(&error))?;
        let objects = Arc::new(files.with_fsync(true).with_automatic_cleanup(true));
        Ok(Store { objects, prefix: Path::default(), location: full.display().to_string() })
    }

    fn bucket(rest: &str, settings: AmazonS3Builder) -> Result<Store> {
        let (bucket, prefix) = rest.split_once('/').unwrap_or((rest, ""));
        let is_name = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
        if bucket.is_empty() || !bucket.chars().all(is_name) {
            // Not quoted: it may hold a password.
            return Err(Error::Usage(
                "expected s3://BUCKET/PREFIX, with a valid bucket name".into(),
            ));
        }
        let location = format!("s3://{}", rest.trim_end_matches('/'));
        let failed = |error: &dyn std::fmt::Display| Error::Usage(format!("{location}: {error}"));
        let prefix = Path::parse(prefix).map_err(|error| failed(&error))?;
        // An error means that a provider is installed already.
        let _ = flotilla_net::tls::crypto_provider().install_default();
        let objects = settings.with_bucket_name(bucket).build().map_err(|error| failed(&error))?;
        Ok(Store { objects: Arc::new(objects), prefix, location })
    }

    /// The directory's full path, or the URL.
    pub fn location(&self) -> &str {
        &self.location
    }

    /// Whether it is in S3, where every write is paid for.
    pub(crate) fn is_bucket(&self) -> bool {
        self.location.starts_with("s3://")
    }

    /// The files in a folder of this location.
    pub(crate) fn folder(&self, name: &str) -> Store {
        Store { objects: self.objects.clone(), prefix: self.path(name), location: self.name(name) }
    }

    fn name(&self, file: &str) -> String {
        format!("{}/{file}", self.location)
    }

    fn path(&self, file: &str) -> Path {
        self.prefix.parts().chain(file.split('/').map(Into::into)).collect()
    }

    pub(crate) fn damaged(&self, file: &str, reason: impl std::fmt::Display) -> Error {
        Error::Damaged { file: self.name(file), reason: reason.to_string() }
    }

    fn failed(&self, verb: &str, file: &str, error: &object_store::Error) -> Error {
        s3::explain(&format!("cannot {verb} {}", self.name(file)), error)
    }

    /// The contents of a file, if it exists.
    pub(crate) async fn find(&self, file: &str) -> Result<Option<Bytes>> {
        let get = || async {
            let found = self.objects.get(&self.path(file)).await?;
            if found.meta.size > FILE_BYTES_MAX as u64 {
                return Ok(None);
            }
            found.bytes().await.map(Some)
        };
        match s3::retry(get).await {
            Ok(Some(bytes)) => Ok(Some(bytes)),
            Ok(None) => Err(self.damaged(file, "it is larger than any file of a backup")),
            Err(error @ object_store::Error::NotFound { .. }) if !s3::lacks_bucket(&error) => {
                Ok(None)
            }
            Err(error) => Err(self.failed("read", file, &error)),
        }
    }

    /// The contents of a file that must exist.
    pub(crate) async fn read(&self, file: &str) -> Result<Bytes> {
        self.find(file).await?.ok_or_else(|| self.damaged(file, "it is missing"))
    }

    /// Writes or replaces a file.
    pub(crate) async fn write(&self, file: &str, bytes: Bytes) -> Result<()> {
        let path = self.path(file);
        let written = s3::retry(|| self.objects.put(&path, bytes.clone().into())).await;
        written.map(drop).map_err(|error| self.failed("write", file, &error))
    }

    /// Writes a file unless it exists. Returns false if it exists with other contents.
    pub(crate) async fn create(&self, file: &str, bytes: Bytes) -> Result<bool> {
        let path = self.path(file);
        let put = || self.objects.put_opts(&path, bytes.clone().into(), PutMode::Create.into());
        match s3::retry(put).await {
            Ok(_) => Ok(true),
            // It may be this very write, if the request was repeated.
            Err(error @ object_store::Error::AlreadyExists { .. }) if !s3::is_transient(&error) => {
                Ok(self.read(file).await? == bytes)
            }
            Err(error) => Err(self.failed("write", file, &error)),
        }
    }

    /// Deletes the files under a folder for whose names, relative to it, `is_garbage` holds.
    pub(crate) async fn sweep(
        &self,
        folder: &str,
        is_garbage: impl Fn(&str) -> bool,
    ) -> Result<()> {
        let prefix = self.path(folder);
        let list = || {
            self.objects.list(Some(&prefix)).try_filter_map(|found| {
                let name = found.location.as_ref().get(prefix.as_ref().len() + 1..);
                std::future::ready(Ok(name.is_some_and(&is_garbage).then_some(found.location)))
            })
        };
        let garbage = s3::retry(|| list().try_collect::<Vec<_>>()).await;
        for path in garbage.map_err(|error| self.failed("list", folder, &error))? {
            match s3::retry(|| self.objects.delete(&path)).await {
                Ok(()) | Err(object_store::Error::NotFound { .. }) => {}
                Err(error) => return Err(self.failed("delete from", folder, &error)),
            }
        }
        Ok(())
    }
}

/// The S3 settings in these environment variables. Without keys the library would ask the cloud's
/// metadata service, which must be the operator's choice.
fn s3_settings(
    variables: impl Iterator<Item = (String, String)>,
    cloud_role: bool,
) -> Result<AmazonS3Builder> {
    let timeout = AmazonS3ConfigKey::Client(object_store::ClientConfigKey::Timeout);
    let mut settings =
        AmazonS3Builder::new().with_retry(s3::retry_config()).with_config(timeout, REQUEST_TIMEOUT);
    for (name, value) in variables.filter(|(name, it)| name.starts_with("AWS_") && !it.is_empty()) {
        if name.starts_with("AWS_ENDPOINT") && value.starts_with("http://") {
            settings = settings.with_allow_http(true);
        }
        if let Ok(key) = name.to_ascii_lowercase().parse() {
            settings = settings.with_config(key, value);
        }
    }
    let keys = [AmazonS3ConfigKey::AccessKeyId, AmazonS3ConfigKey::SecretAccessKey];
    if !cloud_role && keys.iter().any(|key| settings.get_config_value(key).is_none()) {
        return Err(Error::Usage(
            "S3 needs credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or pass \
             --s3-role to use the role of this machine or pod"
                .to_owned(),
        ));
    }
    Ok(settings)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Builds no client, so it sends nothing.
    #[test]
    fn s3_needs_both_keys_unless_a_role_is_asked_for() {
        let settings = |names: &[&str], role| {
            s3_settings(names.iter().map(|name| ((*name).to_owned(), "x".to_owned())), role).is_ok()
        };
        assert!(!settings(&[], false) && !settings(&["AWS_ACCESS_KEY_ID"], false));
        assert!(settings(&["AWS_ACCESS_KEY_ID", "AWS_SECRET_ACCESS_KEY"], false));
        assert!(settings(&[], true));
    }

    #[tokio::test]
    async fn a_created_file_is_never_replaced_and_a_sweep_stays_in_its_folder() {
        let dir = tempfile::tempdir().unwrap();
        let store = Store::open(dir.path().to_str().unwrap(), Access::default()).unwrap();
        for (bytes, created) in [("a", true), ("a", true), ("b", false)] {
            assert_eq!(store.create("log/1", bytes.into()).await, Ok(created));
        }
        store.folder("log").write("2", "c".into()).await.unwrap();
        store.write("logs/2", "d".into()).await.unwrap();
        store.sweep("log", |name| name == "2").await.unwrap();
        assert_eq!(store.find("log/2").await, Ok(None));
        assert_eq!(store.read("log/1").await.unwrap(), "a");
        assert_eq!(store.read("logs/2").await.unwrap(), "d");
    }
}
