//! The CA and the certificates of a rendered deployment.
//!
//! A CA is replaced in three steps, each of which must reach every process before the next one.
//! The directories show which step was the last:
//!
//! ```text
//! add      authority/ signs, and authority.next/ is trusted too
//! switch   authority/ is the new CA and signs, and authority.previous/ is still trusted
//! drop     only authority/ is left
//! ```

use super::site::Site;
use crate::exit::Exit;
use anyhow::Context;
use clap::ValueEnum;
use flotilla_net::tls::Tls;
use flotilla_net::tls::issue::{Authority, Request};
use flotilla_topology::ids::Identity;
use std::fs::{self, File};
use std::os::unix::fs::DirBuilderExt;

const CURRENT: &str = "authority";
const NEXT: &str = "authority.next";
const PREVIOUS: &str = "authority.previous";
/// A CA that is being written or deleted.
const PARTIAL: &str = "authority.partial";
const AUTHORITY_DAYS: u32 = 3650;

/// A step in the replacement of the CA.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum Step {
    /// Create a new CA, and trust it beside the old one.
    Add,
    /// Issue all certificates from the new CA.
    Switch,
    /// Stop trusting the old CA, and delete it.
    Drop,
}

/// Keeps or issues the certificates of one run.
pub struct Certificates {
    signer: Authority,
    /// The certificates of all trusted CAs.
    pub bundle: String,
    /// What this run has done to the CA, if anything.
    pub event: Option<&'static str>,
}

impl Certificates {
    /// Reads the CA, or creates the first one, and takes `step` if it is due.
    pub fn open(site: &Site, step: Option<Step>) -> anyhow::Result<Certificates> {
        let load = |name| {
            let dir = site.dir.join(name);
            dir.exists().then(|| Authority::load(&dir)).transpose().map_err(Exit::usage)
        };
        let trusting = |signer: Authority, other: Option<Authority>, event| {
            let all = [Some(&signer), other.as_ref()].into_iter().flatten();
            let bundle = all.map(|ca| format!("{}\n", ca.cert_pem().trim_end())).collect();
            Certificates { signer, bundle, event }
        };
        const SWITCHED: Option<&str> = Some("the new CA signs, and the old one is still trusted");
        Ok(match (load(PREVIOUS)?, load(CURRENT)?, load(NEXT)?) {
            (None, None, None) if !site.is_rendered() => {
                trusting(create(site, CURRENT)?, None, Some("a CA is created"))
            }
            (None, Some(current), None) if step == Some(Step::Add) => {
                trusting(current, Some(create(site, NEXT)?), Some("a new CA is trusted too"))
            }
            (None, Some(current), Some(next)) if step == Some(Step::Switch) => {
                rename(site, CURRENT, PREVIOUS)?;
                rename(site, NEXT, CURRENT)?;
                trusting(next, Some(current), SWITCHED)
            }
            // The step above was interrupted.
            (Some(previous), None, Some(next)) => {
                rename(site, NEXT, CURRENT)?;
                trusting(next, Some(previous), SWITCHED)
            }
            (None, Some(_), Some(_)) if step == Some(Step::Drop) => {
                return Err(Exit::usage("the old CA still signs: run --replace-ca switch first"));
            }
            (Some(_), Some(current), None) if step == Some(Step::Drop) => {
                rename(site, PREVIOUS, PARTIAL)?;
                discard_partial(site)?;
                trusting(current, None, Some("the old CA is deleted"))
            }
            (other, Some(current), None) | (None, Some(current), other) => {
                trusting(current, other, None)
            }
            (_, None, _) => {
                return Err(Exit::usage(format!(
                    "{} is missing, and running processes would not trust a new CA: put it back",
                    site.dir.join(CURRENT).display()
                )));
            }
            (Some(_), Some(_), Some(_)) => {
                let dir = site.dir.display();
                return Err(Exit::usage(format!(
                    "{dir} has both {PREVIOUS} and {NEXT}: remove one"
                )));
            }
        })
    }

    /// The file `name`, if it has a valid certificate for `identity` and its key.
    ///
    /// A certificate is not kept when the CA bundle beside it changes. A process that presents
    /// its new certificate has then also loaded the new bundle, which the playbooks rely on.
    pub fn kept(
        &self,
        site: &Site,
        name: &str,
        identity: &Identity,
    ) -> anyhow::Result<Option<Vec<u8>>> {
        let folder = name.rsplit_once('/').map_or(".", |(folder, _)| folder);
        let bundle = site.read(&format!("{folder}/ca.pem"))?;
        if bundle.is_none_or(|there| there != self.bundle.as_bytes()) {
            return Ok(None);
        }
        let is_valid = |bytes: &Vec<u8>| {
            let pem = String::from_utf8_lossy(bytes);
            let tls = Tls::from_pem(self.signer.cert_pem(), &pem, &pem);
            tls.is_ok_and(|tls| tls.identity() == identity)
        };
        Ok(site.read(name)?.filter(is_valid))
    }

    /// A new certificate, followed by its key.
    pub fn issue(&self, identity: Identity, days: u32) -> anyhow::Result<Vec<u8>> {
        let issued = self.signer.issue(&Request { days, ..Request::of(identity) })?;
        Tls::from_pem(self.signer.cert_pem(), &issued.cert_pem, &issued.key_pem)
            .with_context(|| format!("the CA in {CURRENT}/ has expired or has the wrong key"))?;
        Ok((issued.cert_pem + &issued.key_pem).into_bytes())
    }
}

fn create(site: &Site, name: &str) -> anyhow::Result<Authority> {
    // TLS libraries look a CA up by its subject, so the two of a replacement must differ in it.
    let subject = format!("Flotilla authority {:08x}", rand::random::<u32>());
    let authority = Authority::create(&subject, AUTHORITY_DAYS)?;
    if !site.dry_run {
        discard_partial(site)?;
        let partial = site.dir.join(PARTIAL);
        fs::DirBuilder::new()
            .mode(0o700)
            .create(&partial)
            .with_context(|| format!("cannot create {}", partial.display()))?;
        authority.save(&partial)?;
        File::open(&partial)?.sync_all()?;
        rename(site, PARTIAL, name)?;
    }
    Ok(authority)
}

fn rename(site: &Site, from: &str, to: &str) -> anyhow::Result<()> {
    if !site.dry_run {
        let (from, to) = (site.dir.join(from), site.dir.join(to));
        fs::rename(&from, to).with_context(|| format!("cannot rename {}", from.display()))?;
        File::open(&site.dir)?.sync_all()?;
    }
    Ok(())
}

fn discard_partial(site: &Site) -> anyhow::Result<()> {
    let partial = site.dir.join(PARTIAL);
    if !site.dry_run && partial.exists() {
        fs::remove_dir_all(&partial)
            .with_context(|| format!("cannot remove {}", partial.display()))?;
    }
    Ok(())
}
