//! New copies: `flotilla namespace create --from-peers` or `--like-peers`, and `end-loading`.

use crate::admin::pds::{self, Operator};
use crate::admin::regions::outlook::Outlook;
use crate::serve;
use anyhow::{Context, ensure};
use clap::Args;
use flotilla_topology::api::{NamespaceInfo, NamespaceSpec};
use flotilla_topology::inheritance::model_copy;
use flotilla_topology::policy::NamespaceOptions;
use flotilla_topology::regions::NotFilled;
use std::process::ExitCode;

#[derive(Debug, Args)]
pub struct EndLoadingArgs {
    /// Names of the namespaces, or databases such as `0-15`.
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Accept that keys may be missing.
    #[arg(long, conflicts_with = "dry_run")]
    yes: bool,
    #[command(flatten)]
    operator: Operator,
}

/// The settings and the home of a new copy in the chosen cluster.
pub async fn like_peers(
    operator: &Operator,
    name: &str,
) -> anyhow::Result<(NamespaceSpec, NamespaceOptions, Option<String>)> {
    let own = operator.find(None)?.0.status().await?.cluster.map;
    let all = pds::clusters(operator.state())?.around(own.cluster).await?;
    let peers = || all.statuses.values().filter(|it| it.map.cluster != own.cluster);
    let model = model_copy(peers().map(|it| &it.map), name).map(|(_, info)| info);
    // Copies that only wait for each other end their loading once an empty one serves.
    let loading = || peers().find_map(|it| it.synced(name)).filter(|_| all.silent.is_empty());
    let source = model
        .or_else(loading)
        .with_context(|| format!("no linked cluster that answers has a synced copy of `{name}`"))?;
    let NamespaceInfo { spec, mut options, .. } = own.new_copy_of(source);
    options.from_peers &= model.is_some();
    let home = all.home(name).map(|it| it.name.clone());
    ensure!(
        home.as_ref() != Some(&own.name) || own.namespace_named(name).is_some(),
        "`{}` is the home of `{name}`, and would start empty: `flotilla status` says how to go on",
        own.name
    );
    Ok((spec, options, home))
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
    let mut plan = Vec::new();
    for name in &super::everywhere::namespaces(&args.operator, &args.names)? {
        let (lines, done) = serve::block_on(pds.end_loading(name, !args.yes))?;
        if done { pds::print_plan(&lines, true) } else { plan.extend(lines) }
    }
    if !args.yes {
        pds::print_plan(&plan, false);
        println!("pass --yes to end the loading");
    }
    Ok(ExitCode::SUCCESS)
}
