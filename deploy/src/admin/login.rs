//! The flags of the operator commands that connect to a Redis port.

use crate::exit::Exit;
use clap::Args;
use flotilla_base::config::login_password;
use flotilla_client::resp::Pipeline;
use flotilla_client::tls;
use flotilla_cut_off::Login;
use flotilla_import::Access;
use std::path::PathBuf;

#[derive(Debug, Args)]
pub struct LoginArgs {
    /// The user to log in as. Default: `default`.
    #[arg(long, value_name = "NAME", requires = "password_file")]
    pub user: Option<String>,
    /// A file with one line: the password for the Redis port.
    #[arg(long, value_name = "FILE")]
    password_file: Option<PathBuf>,
    /// Use TLS towards the Redis port, and trust the authorities in this file.
    #[arg(long, value_name = "FILE")]
    tls_ca: Option<PathBuf>,
    /// Client certificate for the Redis port.
    #[arg(long, value_name = "FILE", requires_all = ["tls_ca", "tls_key"])]
    tls_cert: Option<PathBuf>,
    /// Private key for --tls-cert.
    #[arg(long, value_name = "FILE", requires = "tls_cert")]
    tls_key: Option<PathBuf>,
}

impl LoginArgs {
    /// Reads the password and the certificates.
    pub fn load(&self) -> anyhow::Result<Login> {
        let user = self.user.as_deref().map(str::as_bytes);
        let Access { password, ca, identity } = self.access()?;
        let auth = password.map(|password| Pipeline::login(user, &password));
        let tls = ca.map(|ca| tls::config(tls::authorities(&ca)?, identity.as_ref()));
        Ok(Login { auth, tls: tls.transpose().map_err(Exit::usage)? })
    }

    /// Reads the password file.
    pub fn access(&self) -> anyhow::Result<Access> {
        let read = |file| login_password(file).map_err(Exit::usage);
        Ok(Access {
            password: self.password_file.as_deref().map(read).transpose()?,
            ca: self.tls_ca.clone(),
            identity: self.tls_cert.clone().zip(self.tls_key.clone()),
        })
    }
}
