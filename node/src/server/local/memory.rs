//! MEMORY STATS and MEMORY DOCTOR. Keys are on disk, so these describe the process, not the data.
//! MEMORY USAGE is answered by the key's group.

use super::super::session::Session;
use super::process::{Usage, human};
use bytes::Bytes;
use flotilla_protocol::resp::Reply;
use std::fmt::Write;

pub(super) fn memory(session: &mut Session, name: &str, _args: &[Bytes]) -> Reply {
    let (usage, clients) = (Usage::now(), session.shared.budget.used() as u64);
    match name {
        "stats" => stats(usage, clients),
        "doctor" => {
            let clients_max = session.shared.config.clients_memory_max as u64;
            Reply::Verbatim(doctor(usage, clients, clients_max).into())
        }
        _ => unreachable!("memory|{name} is answered by groups"),
    }
}

fn stats(usage: Usage, clients: u64) -> Reply {
    let bytes = |bytes: u64| Reply::Int(bytes as i64);
    let of_peak = 100.0 * usage.resident_bytes as f64 / usage.resident_peak_bytes.max(1) as f64;
    let fields = [
        ("peak.allocated", bytes(usage.resident_peak_bytes)),
        ("total.allocated", bytes(usage.resident_bytes)),
        ("clients.normal", bytes(clients)),
        ("peak.percentage", Reply::Double(of_peak)),
    ];
    Reply::Map(fields.into_iter().map(|(name, value)| (Reply::bulk(name), value)).collect())
}

fn doctor(usage: Usage, clients: u64, clients_max: u64) -> String {
    let mut out = format!(
        "This node holds {} of the machine's {}, and has held {} at most. Its clients hold {} of \
         {} (limits.clients_memory_max).\n",
        human(usage.resident_bytes),
        human(usage.system_bytes),
        human(usage.resident_peak_bytes),
        human(clients),
        human(clients_max),
    );
    let findings = [
        (
            usage.system_bytes > 0 && usage.resident_bytes > usage.system_bytes / 10 * 9,
            "The node holds over 90 % of the machine's memory: lower its `memory` setting.",
        ),
        (
            clients > clients_max / 2,
            "Clients hold over half of their limit: look for large qbuf or obl in CLIENT LIST.",
        ),
    ];
    for (_, finding) in findings.into_iter().filter(|(applies, _)| *applies) {
        // Writing to a string cannot fail.
        let _ = writeln!(out, "{finding}");
    }
    out
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_doctor_reports_only_what_applies() {
        let usage = Usage { resident_bytes: 950, system_bytes: 1000, ..Usage::default() };
        assert_eq!(doctor(usage, 6, 10).lines().count(), 3);
        assert_eq!(doctor(Usage { resident_bytes: 10, ..usage }, 5, 10).lines().count(), 1);
    }
}
