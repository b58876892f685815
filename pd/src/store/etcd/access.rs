//! TLS and the login towards etcd. Files are read for every new connection, so renewed certificates
//! and passwords need no restart.

use etcd_client::{Certificate, ConnectOptions, Identity, TlsOptions};
use flotilla_base::config::{self, password_from_environment, password_from_file};
use serde::Deserialize;
use std::fmt;
use std::path::{Path, PathBuf};

/// How PD authenticates etcd, and itself to etcd.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct EtcdAccess {
    /// The certificates for `https://` endpoints.
    pub tls: Option<EtcdTls>,
    /// The name of the etcd user.
    pub user: Option<String>,
    /// That user's password.
    pub password: Option<Password>,
    /// A file that holds the password instead.
    pub password_file: Option<PathBuf>,
    /// The name of an environment variable that holds the password instead.
    pub password_env: Option<String>,
}

/// A password, which `Debug` does not show.
#[derive(Clone, PartialEq, Eq, Deserialize)]
#[serde(transparent)]
pub struct Password(pub String);

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// The table `store.etcd.tls`. All files are PEM.
#[derive(Debug, Clone, PartialEq, Eq, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct EtcdTls {
    /// PEM file with the authorities of etcd's certificates, which must name the hosts in
    /// `endpoints`. It turns TLS on. Default: none.
    #[serde(deserialize_with = "config::path")]
    pub ca: PathBuf,
    /// PEM file with PD's client certificate, for an etcd with `--client-cert-auth`. Default: none.
    #[serde(default, deserialize_with = "config::path")]
    pub cert: Option<PathBuf>,
    /// PEM file with its private key. Required with `store.etcd.tls.cert`.
    #[serde(default, deserialize_with = "config::path")]
    pub key: Option<PathBuf>,
}

fn read_pem(key: &str, path: &Path, label: &str) -> Result<String, String> {
    let text = config::read_text(path).map_err(|error| format!("store.etcd.tls.{key}: {error}"))?;
    // The client would skip what it cannot parse, and then fail without naming the file.
    if !text.lines().any(|line| line.starts_with("-----END") && line.contains(label)) {
        let (path, wanted) = (path.display(), label.to_lowercase());
        return Err(format!("store.etcd.tls.{key}: {path} has no {wanted} in PEM format"));
    }
    Ok(text)
}

impl EtcdTls {
    /// Checks that the files can be read, and hold what they should.
    pub fn check(&self) -> Result<(), String> {
        self.options().map(drop)
    }

    fn options(&self) -> Result<TlsOptions, String> {
        let ca = Certificate::from_pem(read_pem("ca", &self.ca, "CERTIFICATE")?);
        let options = TlsOptions::new().ca_certificate(ca);
        let Some((cert, key)) = self.cert.as_ref().zip(self.key.as_ref()) else {
            return Ok(options);
        };
        let (cert, key) =
            (read_pem("cert", cert, "CERTIFICATE")?, read_pem("key", key, "PRIVATE KEY")?);
        Ok(options.identity(Identity::from_pem(cert, key)))
    }
}

impl EtcdAccess {
    /// The password, read from wherever it is configured.
    pub fn read_password(&self) -> Result<Option<String>, String> {
        match (&self.password_file, &self.password_env) {
            (Some(path), _) => password_from_file(path).map(Some),
            (None, Some(variable)) => password_from_environment(variable).map(Some),
            (None, None) => Ok(self.password.clone().map(|password| password.0)),
        }
    }

    pub(crate) fn options(&self) -> Result<ConnectOptions, String> {
        let mut options = ConnectOptions::new();
        if let Some(tls) = &self.tls {
            options = options.with_tls(tls.options()?);
        }
        if let Some((user, password)) = self.user.as_ref().zip(self.read_password()?) {
            options = options.with_user(user, password);
        }
        Ok(options)
    }

    pub(crate) fn validate(&self, problems: &mut Vec<String>) {
        let sources =
            [self.password.is_some(), self.password_file.is_some(), self.password_env.is_some()];
        let problem = match (&self.user, sources.into_iter().filter(|is_set| *is_set).count()) {
            (None, 0) | (Some(_), 1) => None,
            (None, _) => Some("a password for etcd needs store.etcd.user"),
            (Some(_), _) => Some(
                "store.etcd.user needs exactly one of store.etcd.password, \
                 store.etcd.password_file and store.etcd.password_env",
            ),
        };
        problems.extend(problem.map(str::to_owned));
        if self.tls.as_ref().is_some_and(|tls| tls.cert.is_some() != tls.key.is_some()) {
            problems.push("store.etcd.tls.cert and store.etcd.tls.key go together".to_owned());
        }
    }
}
