//! The check before `flotilla namespace create --from-peers`, and `flotilla namespace end-loading`.

use crate::admin::pds::{self, Operator};
use crate::admin::regions::outlook::Outlook;
use crate::serve;
use clap::Args;
use flotilla_topology::regions::NotFilled;
use std::process::ExitCode;

#[derive(Debug, Args)]
pub struct EndLoadingArgs {
    /// Names of the namespaces.
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Accept that keys may be missing.
    #[arg(long, conflicts_with = "dry_run")]
    yes: bool,
    #[command(flatten)]
    operator: Operator,
}

/// Refuses a new copy if it is known that no peer can fill it. Returns a line about what follows.
pub async fn check_sources(operator: &Operator, name: &str) -> anyhow::Result<&'static str> {
    let (pds, _) = operator.find(None)?;
    let status = pds.status().await?;
    match status.map.namespace_named(name) {
        Some(info) if info.options.from_peers => {}
        Some(_) => return Ok("it already exists, and does not wait for its peers"),
        None => {
            let outlook = Outlook::ask(&status, operator.listed()).await;
            let sources = outlook.regions().fill_sources(status.map.cluster, name);
            if let Err(cause @ NotFilled::NoSource) = sources {
                anyhow::bail!(
                    "namespace `{name}` was not created: {cause}. For an empty namespace, pass \
                     --synced instead of --from-peers"
                );
            }
        }
    }
    Ok("it answers -LOADING until its peers have filled it: wait with `flotilla status --wait`")
}

/// Runs `flotilla namespace end-loading`.
pub fn end(args: &EndLoadingArgs) -> anyhow::Result<ExitCode> {
    let (pds, _) = args.operator.find(None)?;
    for name in &args.names {
        let (lines, done) = serve::block_on(pds.end_loading(name, !args.yes))?;
        pds::print_plan(&lines, done);
    }
    if !args.yes {
        println!("pass --yes to end the loading");
    }
    Ok(ExitCode::SUCCESS)
}
