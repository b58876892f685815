//! The sizes and size limits of namespaces: `namespace alter --max-size`, and how `namespace list`
//! and `status` show them.

use crate::admin::backup::access;
use crate::admin::operations::Submitted;
use crate::admin::pds::Operator;
use crate::serve;
use flotilla_topology::api::{MaxSize, NamespaceSize, Status};
use flotilla_topology::units::format_size;

/// Sets or removes the limit of namespaces in one cluster.
pub fn alter(
    submitted: &mut Submitted<'_>,
    (operator, prefix): (&Operator, &str),
    names: &[String],
    max_size: MaxSize,
) -> anyhow::Result<()> {
    let (pds, hints) = operator.find(None)?;
    let altered = serve::block_on(async {
        let cluster = access::connect(&pds).await?;
        for name in names {
            let plan = cluster.set_size_limit(name, max_size, operator.dry_run).await;
            let plan = plan.map_err(access::exit)?;
            submitted.add_plan(prefix, plan.changed, &plan.lines);
        }
        Ok(())
    });
    altered.map_err(|error| hints.complete_error(error))
}

/// The sizes of all namespaces, in the order of the map. A PD of release 0.4.0 reports only those
/// of the groups.
pub fn of(status: &Status) -> Vec<NamespaceSize> {
    status.map.namespace_sizes(&status.facts.groups)
}

/// The columns `size` and `limit` of `namespace list`.
pub fn cells(size: &NamespaceSize) -> [String; 2] {
    let bytes = match (size.unreported_groups, size.bytes) {
        (0, bytes) => format_size(bytes),
        (_, 0) => "unknown".to_owned(),
        (_, bytes) => format!("at least {}", format_size(bytes)),
    };
    let exceeded = if size.exceeded { ", exceeded" } else { "" };
    [bytes, size.max_bytes.map_or("none".to_owned(), |max| format_size(max) + exceeded)]
}

/// The lines of `flotilla status` on the namespaces that have data or a limit.
pub fn status_lines(status: &Status) -> Vec<String> {
    let shown = of(status).into_iter().filter(|it| it.bytes > 0 || it.max_bytes.is_some());
    let line = |size: NamespaceSize| {
        let [bytes, limit] = cells(&size);
        format!("size of {}: {bytes}, limit {limit}", size.namespace)
    };
    shown.map(line).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partial_size_is_not_shown_as_the_whole() {
        let mut size = NamespaceSize::default();
        assert_eq!(cells(&size), ["0.0 MiB", "none"]);
        (size.unreported_groups, size.max_bytes) = (1, Some(1 << 30));
        assert_eq!(cells(&size), ["unknown", "1.0 GiB"]);
        (size.bytes, size.exceeded) = (2 << 30, true);
        assert_eq!(cells(&size), ["at least 2.0 GiB", "1.0 GiB, exceeded"]);
    }
}
