//! `flotilla backup --before-rewind`: saves what a cluster had before a rewind.

use super::access::{Bars, exit};
use super::{BackupArgs, Outcome, may_exist, print_plan, show};
use anyhow::bail;
use flotilla_backup::before_rewind;
use flotilla_backup::point::Source;
use flotilla_topology::ids::Incarnation;

pub(super) async fn back_up(args: &BackupArgs, out: &str, rewind: u32) -> anyhow::Result<()> {
    let cluster = args.open().await?.allowing_incomplete(args.allow_incomplete);
    let found = before_rewind::find(&cluster, Incarnation(rewind), &args.namespace).await;
    let checkpoint = found.map_err(exit)?;
    if may_exist(out) && Source::find(&args.s3.open(out, false)?).await.map_err(exit)?.is_some() {
        bail!("{out} holds a backup or an archive: choose another location");
    }
    if args.common.dry_run() {
        for namespace in &checkpoint.namespaces {
            if let Some(group) = namespace.missing_groups.first() {
                bail!("in namespace `{}`, no live node has kept group {group}", namespace.name);
            }
        }
        let names = checkpoint.namespaces.iter().map(|it| it.name.as_str()).collect();
        print_plan(args, (&cluster.map().name, names), out, true);
        return Ok(());
    }
    let store = args.s3.open(out, true)?;
    let left_out = {
        let bars = Bars::default();
        let report = |phase, done, total| bars.update(phase, done, total);
        let taken = before_rewind::take(&cluster, &checkpoint, (&store, rand::random()), &report);
        taken.await.map_err(exit)?
    };
    let outcome = Outcome { changed: true, left_out, ..Outcome::default() };
    show(args, &store, &outcome).await?;
    outcome.check_whole("groups")
}
