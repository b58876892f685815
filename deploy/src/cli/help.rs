//! Documentation generated from the command line: grouped `--help`, completions and man pages.

use crate::exit::Exit;
use clap::{Args, Command};
use clap_complete::Shell;
use std::path::PathBuf;
use std::process::ExitCode;

/// Each heading of `--help`, and the subcommand that it precedes in the order of declaration.
const GROUPS: [(&str, &str); 3] =
    [("Serving", "node"), ("Operating", "status"), ("Testing", "demo")];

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
    let styles = command.get_styles();
    let (header, literal) = (styles.get_header(), styles.get_literal());
    let width = command.get_subcommands().map(|one| one.get_name().len()).max().unwrap_or(0);
    let mut list = format!("{header}Commands:{header:#}\n");
    for one in command.get_subcommands() {
        let (name, about) = (one.get_name(), one.get_about().cloned().unwrap_or_default());
        if let Some((heading, _)) = GROUPS.iter().find(|(_, first)| *first == name) {
            list += &format!(" {header}{heading}{header:#}\n");
        }
        list += &format!("  {literal}{name:width$}{literal:#}  {about}\n");
    }
    let template = format!(
        "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{list}\n\
         {header}Options:{header:#}\n{{options}}{{after-help}}"
    );
    command.help_template(template)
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
