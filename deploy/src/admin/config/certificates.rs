//! Checks the files that a configuration names: certificates, keys, passwords and the topology.

use super::Report;
use flotilla_net::tls::client_port::ClientTls;
use flotilla_net::tls::{Tls, TlsFiles, expiry_warning};
use flotilla_topology::ids::{ClusterId, Role};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

impl Report {
    /// Checks an internal certificate, whose owner must have this cluster, role and `name`.
    pub(super) fn certificate(&mut self, files: &TlsFiles, owner: (ClusterId, Role, Option<&str>)) {
        let (cluster, role, name) = owner;
        let tls = match Tls::load(files) {
            Ok(tls) => tls,
            Err(error) => return self.problems.push(format!("tls: {error}")),
        };
        let found = tls.identity();
        let name = name.unwrap_or(&found.name);
        if (found.cluster, found.role, found.name.as_str()) != (cluster, role, name) {
            self.problems.push(format!(
                "the certificate {} is for {found}, but must be for flotilla://{cluster}/{}/{name}",
                files.cert.display(),
                role.as_str()
            ));
        }
        self.file_warnings(&[&files.cert, &files.ca], Some(&files.key));
    }

    fn file_warnings(&mut self, certificates: &[&Path], secret: Option<&Path>) {
        self.warnings.extend(certificates.iter().filter_map(|file| expiry_warning(file)));
        let is_public =
            |file: &&Path| file.metadata().is_ok_and(|it| it.permissions().mode() & 0o004 != 0);
        let public = secret.filter(is_public).map(Path::display);
        self.warnings
            .extend(public.map(|file| format!("{file} is readable by all users: chmod 600 it")));
    }

    /// A variable is only a warning, because the server may have another environment.
    fn password_source(&mut self, error: Option<String>, file: Option<&Path>) {
        if file.is_some() { &mut self.problems } else { &mut self.warnings }.extend(error);
        self.file_warnings(&[], file);
    }
}

pub(super) fn node(report: &mut Report, settings: &flotilla_node::Settings) {
    let config = &settings.config;
    if let Some(files) = &config.tls {
        report.certificate(files, (config.cluster, Role::Node, Some(&config.name)));
    }
    if let Some(files) = &config.client_tls {
        match ClientTls::load(files) {
            Ok(_) => report.file_warnings(&[&files.cert], Some(&files.key)),
            Err(error) => report.problems.push(format!("client_tls: {error}")),
        }
    }
    let password = config.password();
    if let (Ok(None), Some(warning)) = (&password, settings.warning_without_password()) {
        report.warnings.push(format!("unless ACL rules protect the user `default`, {warning}"));
    }
    let error = password.err().map(|error| error.to_string());
    report.password_source(error, config.requirepass_file.as_deref());
}

pub(super) fn pd(report: &mut Report, config: &flotilla_pd::Config) {
    report.certificate(&config.tls, (config.cluster, Role::Pd, Some(&config.name)));
    if let Err(error) = config.settings() {
        report.problems.extend(Report::invalid(&error).problems);
    }
    if config.peers.is_some() {
        report.warnings.push("`peers` is obsolete and ignored: remove it".to_owned());
    }
    let Some((_, access)) = config.store.etcd() else { return };
    report.password_source(access.read_password().err(), access.password_file.as_deref());
    if let Some(tls) = &access.tls {
        report.problems.extend(tls.check().err());
        let certificates: Vec<&Path> =
            [tls.ca.as_path()].into_iter().chain(tls.cert.as_deref()).collect();
        report.file_warnings(&certificates, tls.key.as_deref());
    }
}

pub(super) fn syncer(report: &mut Report, config: &flotilla_syncer::Config) {
    report.certificate(&config.tls, (config.cluster, Role::Syncer, Some(&config.name)));
}
