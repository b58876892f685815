//! Documentation generated from the command line: grouped `--help`, completions and man pages.

use crate::exit::Exit;
use clap::builder::StyledStr;
use clap::{Arg, Args, Command};
use clap_complete::Shell;
use std::path::PathBuf;
use std::process::ExitCode;

/// Each heading of `--help`, and its subcommands.
pub(super) const GROUPS: [(&str, &[&str]); 6] = [
    ("Serving", &["node", "pd", "syncer", "witness"]),
    ("Inspect", &["status", "lag", "top", "events", "operations", "verify", "census", "report"]),
    (
        "Regions",
        &["recover", "link", "switchover", "failover", "failback", "cut-off", "definitions"],
    ),
    ("Data", &["namespace", "backup", "restore", "export", "import", "clean"]),
    ("Setup", &["topology", "config", "host", "cert", "member", "user", "completions", "man"]),
    ("Testing", &["demo", "demo-ctl", "chaos", "simulate", "fuzz", "bench"]),
];

/// The width of descriptions. With their indentation they fit into 100 columns.
const TEXT_COLUMNS: usize = 80;
/// A longer description of a flag goes below the flag.
const BESIDE_FLAG_COLUMNS: usize = 60;

/// Arguments of `flotilla completions`.
#[derive(Debug, Args)]
pub struct CompletionsArgs {
    /// The shell that will read the script.
    shell: Shell,
}

/// Arguments of `flotilla man`.
#[derive(Debug, Args)]
pub struct ManArgs {
    /// Directory for flotilla.1 and one page per subcommand; created if it is missing.
    #[arg(long, value_name = "DIR")]
    out: PathBuf,
}

/// Lists the subcommands under headings, which clap cannot do itself. The list stays one paragraph
/// with two spaces before each name, as in clap's format, for scripts that read it.
pub fn grouped(command: Command) -> Command {
    let command = wrap_command(command);
    let styles = command.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let width = command.get_subcommands().map(|one| one.get_name().len()).max().unwrap_or(0);
    let next_line = format!("\n{}", " ".repeat(width + 4));
    let mut list = format!("{header}Commands:{header:#}");
    for (heading, names) in GROUPS {
        list += &format!("\n {header}{heading}{header:#}");
        for one in names.iter().filter_map(|name| command.find_subcommand(name)) {
            let (name, about) = (one.get_name(), one.get_about().cloned().unwrap_or_default());
            let about = about.to_string().replace('\n', &next_line);
            list += &format!("\n  {literal}{name:width$}{literal:#}  {about}");
        }
    }
    // Only `{all-args}` shows the headings of flags, and it would list the subcommands again.
    let mut flags = Command::new("flotilla")
        .version(env!("CARGO_PKG_VERSION"))
        .args(command.get_arguments().cloned())
        .help_template("{all-args}");
    let footer = command.get_after_help().cloned().unwrap_or_default();
    let template =
        format!("{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{list}{{after-help}}");
    command
        .help_template(template)
        .after_help(format!("{}\n{footer}", flags.render_help().ansi()))
        .after_long_help(format!("{}\n{footer}", flags.render_long_help().ansi()))
}

/// Wraps all descriptions. Clap's own wrapping would also break `[default: ...]`, which scripts
/// read.
fn wrap_command(mut command: Command) -> Command {
    if let Some(text) = command.get_about().map(wrap) {
        command = command.about(text);
    }
    if let Some(text) = command.get_long_about().map(wrap) {
        command = command.long_about(text);
    }
    command.mut_args(wrap_argument).mut_subcommands(wrap_command)
}

fn wrap_argument(mut argument: Arg) -> Arg {
    if let Some(text) = argument.get_help().map(wrap) {
        argument = argument.next_line_help(text.len() > BESIDE_FLAG_COLUMNS).help(text);
    }
    if let Some(text) = argument.get_long_help().map(wrap) {
        argument = argument.long_help(text);
    }
    argument
}

/// Breaks long lines at spaces.
fn wrap(text: &StyledStr) -> String {
    let text = text.to_string();
    let mut lines = Vec::new();
    for mut line in text.lines() {
        while line.len() > TEXT_COLUMNS
            && let Some(space) = line[..line.floor_char_boundary(TEXT_COLUMNS + 1)].rfind(' ')
        {
            lines.push(&line[..space]);
            line = &line[space + 1..];
        }
        lines.push(line);
    }
    lines.join("\n")
}

/// Runs `flotilla completions`.
pub fn completions(args: &CompletionsArgs, mut command: Command) -> anyhow::Result<ExitCode> {
    // The generator panics on a write error, so it must not write to a pipe that may be closed.
    let mut script = Vec::new();
    clap_complete::generate(args.shell, &mut command, "flotilla", &mut script);
    print!("{}", String::from_utf8(script)?);
    Ok(ExitCode::SUCCESS)
}

/// Runs `flotilla man`.
pub fn man(args: &ManArgs, command: Command) -> anyhow::Result<ExitCode> {
    std::fs::create_dir_all(&args.out)
        .and_then(|()| clap_mangen::generate_to(command, &args.out))
        .map_err(|error| Exit::usage(format!("cannot write to {}: {error}", args.out.display())))?;
    Ok(ExitCode::SUCCESS)
}

#[cfg(test)]
mod tests {
    use super::*;
    use clap::CommandFactory;

    #[test]
    fn every_subcommand_has_one_heading() {
        for one in crate::cli::Cli::command().get_subcommands() {
            let headings = GROUPS.iter().filter(|(_, names)| names.contains(&one.get_name()));
            assert_eq!(headings.count(), 1, "{}", one.get_name());
        }
    }
}
