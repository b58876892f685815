//! Checks the settings of the kernel, and the ports.

use super::{CheckResult, Finding};
use crate::serve::report::Listener;
use rustix::process::{Resource, getrlimit};
use std::io;
use std::net::{TcpListener, UdpSocket};
use std::os::fd::OwnedFd;

/// The limit that the systemd units set. A node lowers its limits to fit a smaller one.
const OPEN_FILES_MIN: u64 = 65_536;
const HUGE_PAGES: &str = "/sys/kernel/mm/transparent_hugepage/enabled";

pub(super) fn open_files() -> Finding {
    let limit = getrlimit(Resource::Nofile).maximum;
    let shown = limit.map_or("unlimited".to_owned(), |it| it.to_string());
    let remedy = format!(
        "a node needs {OPEN_FILES_MIN}, which the systemd units set; elsewhere use `ulimit -Hn`"
    );
    let remedy = limit.is_some_and(|it| it < OPEN_FILES_MIN).then_some(remedy.as_str());
    Finding::new("open-files", format!("the hard limit of this process is {shown}"), remedy)
}

pub(super) fn huge_pages() -> Finding {
    let found = |mode: &str| format!("transparent huge pages are {mode}");
    match std::fs::read_to_string(HUGE_PAGES) {
        Ok(modes) if modes.contains("[always]") => {
            let remedy =
                format!("that inflates a node's memory, so write `madvise` to {HUGE_PAGES}");
            Finding::new("huge-pages", found("always used"), Some(&remedy))
        }
        Ok(_) => Finding::new("huge-pages", found("not forced"), None),
        Err(error) => Finding::skipped("huge-pages", format!("cannot read {HUGE_PAGES}: {error}")),
    }
}

pub(super) fn udp_buffers() -> Finding {
    let check = "udp-buffers";
    match flotilla_syncer::UdpBuffers::granted() {
        Ok(buffers) => {
            let result = if buffers.are_small() { CheckResult::Warning } else { CheckResult::Ok };
            Finding { check, result, text: buffers.to_string() }
        }
        Err(error) => Finding::skipped(check, format!("cannot open a UDP socket: {error}")),
    }
}

pub(super) fn clock() -> Finding {
    match flotilla_base::clock::is_synchronised() {
        Ok(true) => Finding::new("clock", "the kernel's clock is synchronised".to_owned(), None),
        Ok(false) => Finding::new(
            "clock",
            "the kernel's clock is not synchronised".to_owned(),
            Some(
                "run chrony or systemd-timesyncd, and enable chrony-wait or systemd-time-wait-sync",
            ),
        ),
        Err(error) => Finding::skipped("clock", format!("cannot ask the kernel: {error}")),
    }
}

/// Binds all ports for a moment, so that two servers with the same port show too.
pub(super) fn ports(listeners: &[Listener]) -> Vec<Finding> {
    let bind = |Listener { address, is_udp, .. }: &Listener| match is_udp {
        true => UdpSocket::bind(address).map(OwnedFd::from),
        false => TcpListener::bind(address).map(OwnedFd::from),
    };
    let sockets = Vec::from_iter(listeners.iter().map(bind));
    let faults =
        listeners.iter().zip(&sockets).filter_map(|(Listener { key, address, .. }, socket)| {
            let error = socket.as_ref().err()?;
            let unbound = format!("cannot be bound ({error})");
            let (found, remedy) = match error.kind() {
                io::ErrorKind::AddrInUse => {
                    ("is in use", "unless this server is running, free it or choose another")
                }
                io::ErrorKind::PermissionDenied => (&*unbound, "choose a port from 1024 on"),
                _ => (&*unbound, "choose an address of this machine"),
            };
            Some(Finding::new("ports", format!("{key} ({address}) {found}"), Some(remedy)))
        });
    let mut findings = Vec::from_iter(faults);
    if findings.is_empty() {
        findings.push(Finding::new("ports", format!("all {} are free", listeners.len()), None));
    }
    findings
}
