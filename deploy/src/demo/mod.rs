//! `flotilla demo`: runs real processes on this machine, with an emulated WAN between datacenters.
//!
//! Processes are never restarted automatically. All of them exit with the demo, however it exits.

mod added;
mod apis;
mod bind;
pub mod control;
pub mod files;
pub mod fleet;
pub mod layout;
mod load;
pub mod overrides;
mod reserved;
mod routes;
mod run;
mod screen;
mod show;
mod witness;

use crate::admin::state::StateFile;
use crate::exit::{self, Exit};
use crate::serve::{self, Stop};
use anyhow::Context;
use clap::Args;
use control::Orders;
use fleet::Fleet;
use flotilla_chaos::process::Death;
use flotilla_topology::units::parse_duration;
use layout::{ClusterOptions, DemoSpec, Layout, Mode};
use load::Load;
use run::Demo;
use screen::Screen;
use std::io::BufRead;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::sync::{Mutex, Notify, mpsc};

/// A demo that is not ready by then will not be.
const START_TIMEOUT: Duration = Duration::from_secs(90);
/// The longest round trip that groups over several datacenters can be timed for.
const RTT_MAX: Duration = Duration::from_secs(2);

/// Arguments of `flotilla demo`.
#[derive(Debug, Args)]
pub struct DemoArgs {
    /// One cluster per datacenter with links between them, or one cluster spanning all. A cluster
    /// is named after its datacenter, and a stretched one `demo`.
    #[arg(long, default_value = "async")]
    mode: Mode,
    /// Up to 8 datacenter names. A single name starts one plain cluster.
    #[arg(long, value_delimiter = ',', default_value = "east,west")]
    datacenters: Vec<String>,
    /// Nodes in each datacenter, up to 20. Default: 3, or 1 when stretched over three datacenters
    /// or more.
    #[arg(long)]
    nodes: Option<usize>,
    /// Syncers per linked cluster, up to 6.
    #[arg(long, default_value_t = 1)]
    syncers: usize,
    /// Run a witness in a datacenter of its own, so that two clusters can fail over automatically.
    /// The process and its datacenter are both named `witness`.
    #[arg(long)]
    witness: bool,
    /// Split the namespace `default` across this many Raft groups, 1 to 64. Default: what the
    /// directory has; a new one gets the colocated databases 0 to 15.
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..=64))]
    partitions: Option<u32>,
    /// Round-trip time between any two datacenters.
    #[arg(long, default_value = "60ms", value_parser = parse_duration)]
    rtt: Duration,
    /// How long a node must be down before PD replaces its replicas, at least 5s. Default: 10m.
    #[arg(long, value_parser = parse_duration)]
    replace_after: Option<Duration>,
    /// Do not replicate functions, indexes and users between the clusters. A --dir remembers this
    /// choice. It also applies to directories from before release 0.3.0.
    #[arg(long)]
    local_definitions: bool,
    /// Give the nodes no Sentinel port. Readers and subscribers then stay connected when a home
    /// leaves.
    #[arg(long)]
    no_sentinel: bool,
    /// Redirect Redis Cluster clients to the home with -MOVED.
    #[arg(long)]
    cluster_follows_home: bool,
    /// First port; each datacenter uses the next 100 ports.
    #[arg(long, default_value_t = 7000)]
    port: u16,
    /// With 0.0.0.0, other machines reach the clients' ports and the dashboards, without a password.
    /// Use it in a container.
    #[arg(long, value_name = "IP", default_value = "127.0.0.1", value_parser = bind::parse)]
    bind: IpAddr,
    /// Directory for configuration, certificates, logs and data. A later run reuses the data, and
    /// regenerates everything else. Default: a temporary directory, deleted on exit.
    #[arg(long)]
    dir: Option<PathBuf>,
    /// Path of the state file that other commands read. Default: state.json in the demo's
    /// directory.
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
    /// Do not read commands from standard input.
    #[arg(long)]
    no_prompt: bool,
    /// Run a light client load in each datacenter, on keys `demo:*` with a TTL. Without it, the
    /// demo starts with no keys.
    #[arg(long)]
    load: bool,
    #[command(flatten)]
    overrides: overrides::Overrides,
}

/// Arguments of `flotilla demo-ctl`.
#[derive(Debug, Args)]
pub struct CtlArgs {
    /// State file of the demo. Defaults to FLOTILLA_STATE.
    #[arg(long, value_name = "FILE")]
    state: Option<PathBuf>,
    /// The command, as at the demo's prompt: wan, cut, isolate, heal, kill, restart, add-node,
    /// wipe, pause, resume, load, status, stop, help.
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, required = true)]
    words: Vec<String>,
}

/// Runs `flotilla demo-ctl`.
pub fn control(args: CtlArgs) -> anyhow::Result<ExitCode> {
    let file = StateFile::chosen(args.state.as_ref())
        .ok_or_else(|| Exit::usage("no demo specified: pass --state FILE or set FLOTILLA_STATE"))?;
    let state = StateFile::load(&file)?;
    let Some(demo) = state.demo else {
        return Err(Exit::usage(format!("{} is not a demo's state file", file.display())));
    };
    // Only to print the warnings about units in this terminal too. The demo reports any error.
    let _ = control::parse(&args.words);
    let answer = serve::block_on(control::send(&demo.control, &args.words))?;
    if answer.code == 0 {
        println!("{}", answer.text.trim_end());
    } else {
        eprintln!("flotilla: {}", answer.text.trim_end());
    }
    Ok(ExitCode::from(answer.code))
}

/// Runs `flotilla demo`.
pub fn run(args: DemoArgs) -> anyhow::Result<ExitCode> {
    if args.rtt >= RTT_MAX {
        return Err(Exit::usage(format!("--rtt must be below {RTT_MAX:?}")));
    }
    let replace_after = args.replace_after;
    if replace_after.is_some_and(|after| after < Duration::from_secs(5)) {
        return Err(Exit::usage("--replace-after must be at least 5s"));
    }
    let place = Place::of(&args)?;
    let options = files::options_for(&place.dir, args.partitions)?;
    let layout = Layout::new(&DemoSpec {
        mode: args.mode,
        datacenters: args.datacenters.clone(),
        nodes: args.nodes,
        syncers: args.syncers,
        witness: args.witness,
        port: args.port,
        overrides: args.overrides.clone(),
        options: ClusterOptions {
            replace_after,
            api: true,
            is_open: args.bind.is_unspecified(),
            sentinel: !args.no_sentinel,
            forwarding: true,
            cluster_follows_home: args.cluster_follows_home,
            follow_definitions: options.follow_definitions && !args.local_definitions,
            ..options
        },
        ..DemoSpec::default()
    })?;
    if layout.options.is_open {
        eprintln!("{}", bind::WARNING);
    }
    let result = serve::block_on(serve_demo(&args, layout, &place));
    place.clean(result.is_ok());
    result
}

/// Where the demo keeps its things.
struct Place {
    dir: PathBuf,
    state: PathBuf,
    /// Made for this run, and deleted after it.
    temporary: bool,
}

impl Place {
    fn of(args: &DemoArgs) -> anyhow::Result<Place> {
        let temporary = args.dir.is_none();
        let name = format!("flotilla-demo-{}", std::process::id());
        let dir = args.dir.clone().unwrap_or_else(|| std::env::temp_dir().join(name));
        let dir = std::path::absolute(dir)?;
        let state = args.state.clone().unwrap_or_else(|| dir.join("state.json"));
        let state = std::path::absolute(state)?;
        if !state.parent().is_some_and(|parent| parent == dir || parent.is_dir()) {
            let line = format!("--state {}: there is no such directory", state.display());
            return Err(Exit::usage(line));
        }
        Ok(Place { dir, state, temporary })
    }

    fn clean(&self, ended_well: bool) {
        // The logs of a demo that failed are wanted.
        if self.temporary && ended_well {
            let _ = std::fs::remove_dir_all(&self.dir);
        }
    }
}

async fn serve_demo(args: &DemoArgs, layout: Layout, place: &Place) -> anyhow::Result<ExitCode> {
    let mut stop = Stop::listen()?;
    let began = Instant::now();
    let processes = layout.processes().len();
    // A second demo in the directory must find out before it has overwritten anything.
    let (orders, queue) = control::orders();
    let socket = control::socket_path(&place.dir);
    let (fleet, mut deaths) = {
        control::refuse_running(&socket).await?;
        Fleet::start(layout, &place.dir, args.rtt).await?
    };
    // A file of an earlier demo would be taken for ours.
    let _ = std::fs::remove_file(&place.state);
    control::listen(&socket, orders.clone()).await?;
    let prompt = !args.no_prompt && !in_background();
    let screen = Screen::new(prompt);
    screen.say(&format!(
        "starting {processes} processes; logs are in {}",
        place.dir.join("logs").display()
    ));
    tokio::select! {
        ready = wait_ready(&fleet, &mut deaths, &screen) => {
            if let Err(error) = ready {
                fleet.stop().await;
                return Err(error);
            }
        }
        signal = stop.asked() => {
            screen.say(&format!("{signal}: stopping"));
            stop.leave(fleet.stop()).await;
            return Ok(ExitCode::SUCCESS);
        }
    }
    let demo = Arc::new(Demo {
        load: Load::start(&fleet.layout, args.load),
        fleet,
        screen,
        state: place.state.clone(),
        control: socket,
        stop: Notify::new(),
        saving: Mutex::default(),
    });
    demo.save().await.with_context(|| format!("cannot write {}", place.state.display()))?;
    let took = began.elapsed();
    demo.screen.say(&show::welcome(&demo.fleet, args.rtt, took, &place.state, &place.dir));
    if args.load {
        demo.screen.say(show::LOAD_NOTE);
    }
    tokio::spawn(demo.clone().watch_deaths(deaths));
    tokio::spawn(demo.clone().update_live_line());
    tokio::spawn(demo.clone().take_orders(queue));
    if prompt {
        read_commands(demo.clone(), orders)?;
    }
    let why = tokio::select! {
        signal = stop.asked() => signal,
        () = demo.stop.notified() => "stop",
    };
    demo.screen.finish(&format!("{why}: stopping {processes} processes"));
    // A file that names processes that are gone would mislead.
    let _ = std::fs::remove_file(&demo.state);
    stop.leave(demo.fleet.stop()).await;
    let _ = std::fs::remove_file(&demo.control);
    Ok(ExitCode::SUCCESS)
}

/// Waits until all is at rest. A process that dies meanwhile ends the attempt.
async fn wait_ready(
    fleet: &Fleet,
    deaths: &mut mpsc::Receiver<Death>,
    screen: &Screen,
) -> anyhow::Result<()> {
    let ready = async {
        fleet.settled(START_TIMEOUT).await?;
        fleet.wait_for_replica_reports().await;
        Ok(())
    };
    tokio::select! {
        ready = ready => ready,
        Some(death) = deaths.recv() => {
            let output = last_lines(&death.log);
            screen.say(&output);
            Err(Exit::error(exit::FAILED, death.to_string()))
        }
    }
}

/// The end of a log.
fn last_lines(log: &Path) -> String {
    let text = std::fs::read_to_string(log).unwrap_or_default();
    let lines: Vec<&str> = text.lines().collect();
    lines[lines.len().saturating_sub(5)..].join("\n")
}

/// Reads commands in a thread of its own: the standard input cannot be waited for together with
/// other things. Its end ends the prompt, not the demo.
fn read_commands(demo: Arc<Demo>, orders: Orders) -> anyhow::Result<()> {
    let runtime = tokio::runtime::Handle::current();
    let read = move || {
        demo.screen.wait_for_command();
        for line in std::io::stdin().lock().lines() {
            let Ok(line) = line else { break };
            demo.screen.command_read();
            let words: Vec<String> = line.split_whitespace().map(str::to_owned).collect();
            if !words.is_empty() {
                let answer = runtime.block_on(control::give(&orders, words));
                demo.screen.say(&answer.text);
            }
            demo.screen.wait_for_command();
        }
        demo.screen.close_prompt();
    };
    std::thread::Builder::new().name("prompt".into()).spawn(read)?;
    Ok(())
}

/// Whether this runs in the background of a terminal, where reading from it would stop us.
fn in_background() -> bool {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap_or_default();
    // After the name in parentheses: state, parent, process group, session, terminal, and the
    // process group in the terminal's foreground, -1 without a terminal.
    let Some((_, rest)) = stat.rsplit_once(')') else { return false };
    let fields: Vec<i64> = rest.split_whitespace().skip(1).flat_map(str::parse).collect();
    let terminal_input = std::io::IsTerminal::is_terminal(&std::io::stdin());
    match (fields.get(1), fields.get(4)) {
        (Some(own), Some(foreground)) => terminal_input && *foreground != -1 && own != foreground,
        _ => false,
    }
}
