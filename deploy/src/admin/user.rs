//! `flotilla user`: lists, sets and deletes ACL users without logging in to a node, so it also ends
//! a lock-out. It calls PD with a client certificate, or edits the directory of a stopped
//! standalone node. Exit code 1 when refused, 2 for a bad rule, 3 when no PD responds.

use crate::admin::pds::Operator;
use crate::exit::{self, Exit};
use crate::serve;
use bytes::Bytes;
use clap::{Args, Subcommand};
use flotilla_net::pd_client::PdClient;
use flotilla_node::config::{password_from_environment, password_from_file};
use flotilla_node::users::{self, Edit, EditError};
use flotilla_topology::api::{PdRequest, UserTable};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::ExitCode;

/// What `flotilla user` takes.
#[derive(Debug, Args)]
pub struct UserArgs {
    #[command(subcommand)]
    command: Command,
}

#[derive(Debug, Subcommand)]
enum Command {
    /// List the users with their rules. A password hash is shown as `#...`.
    List {
        /// Print as JSON.
        #[arg(long)]
        json: bool,
        #[command(flatten)]
        store: Store,
    },
    /// Create a user or change its rules, as ACL SETUSER does. Options go before the rules.
    Set {
        /// Add the password in this file, after the rules have been applied.
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
        /// Add the password in this environment variable, after the rules have been applied.
        #[arg(long, value_name = "VARIABLE", conflicts_with = "password_file")]
        password_env: Option<String>,
        #[command(flatten)]
        store: Store,
        /// Name of the user.
        name: String,
        /// Rules such as `on`, `~app:*`, `+@all` and `-@dangerous`.
        #[arg(allow_hyphen_values = true)]
        rules: Vec<String>,
    },
    /// Delete a user and close its connections. Deleting `default` restores its initial rules: all
    /// rights, with each node's configured password.
    Delete {
        /// Name of the user.
        name: String,
        #[command(flatten)]
        store: Store,
    },
    /// Delete all users and restore the initial rules of `default`.
    Reset {
        /// Confirm the deletion.
        #[arg(long, required = true)]
        yes: bool,
        #[command(flatten)]
        store: Store,
    },
}

/// Where the users are.
#[derive(Debug, Args)]
struct Store {
    /// Data directory of a standalone node. To change its users, stop the node first.
    #[arg(long, value_name = "DIR", conflicts_with_all = ["state", "cluster", "pd_rpc"])]
    dir: Option<PathBuf>,
    #[command(flatten)]
    operator: Operator,
}

/// Runs `flotilla user`.
pub fn run(args: UserArgs) -> anyhow::Result<ExitCode> {
    match args.command {
        Command::List { json, store } => {
            let users = without_hashes(&store.read()?);
            if json {
                println!("{}", serde_json::to_string_pretty(&users)?);
            } else {
                for (name, rules) in users {
                    println!("user {} {}", printable(&name), printable(&rules.join(" ")));
                }
            }
        }
        Command::Set { password_file, password_env, store, name, mut rules } => {
            if let Some(option) = rules.iter().find(|rule| rule.starts_with("--")) {
                return Err(Exit::usage(format!("put {option} before the rules")));
            }
            let from_file = password_file.as_deref().map(password_from_file);
            let password =
                from_file.or_else(|| password_env.as_deref().map(password_from_environment));
            rules.extend(password.transpose().map_err(Exit::usage)?.map(|text| format!(">{text}")));
            let rules = rules.into_iter().map(Bytes::from).collect();
            let changed = store.edit(&Edit::Set { name: name.clone().into(), rules })?;
            println!("user {name:?} {}", if changed > 0 { "is set" } else { "is unchanged" });
        }
        Command::Delete { name, store } => {
            match store.edit(&Edit::Delete { names: vec![name.clone().into()] })? {
                _ if name == "default" => println!("user {name:?} has its initial rules"),
                0 => println!("there is no user {name:?}: nothing changes"),
                _ => println!("user {name:?} is deleted"),
            }
        }
        Command::Reset { yes: _, store } => {
            store.reset()?;
            println!("all users are deleted, and \"default\" has its initial rules");
        }
    }
    Ok(ExitCode::SUCCESS)
}

impl Store {
    fn directory(&self) -> anyhow::Result<Option<&PathBuf>> {
        if self.operator.dry_run {
            return Err(Exit::usage("`flotilla user` has no dry run: see ACL DRYRUN"));
        }
        match &self.dir {
            Some(dir) if !dir.join("identity.json").is_file() => {
                Err(Exit::usage(format!("{} is not the data directory of a node", dir.display())))
            }
            dir => Ok(dir.as_ref()),
        }
    }

    /// Must be called inside a runtime.
    fn pd(&self) -> anyhow::Result<PdClient> {
        let (pds, _) = self.operator.find(None)?;
        pds.client()
    }

    fn read(&self) -> anyhow::Result<UserTable> {
        match self.directory()? {
            Some(dir) => Ok(users::read_directory(dir)?),
            None => serve::block_on(async {
                Ok((*users::fetch(&self.pd()?).await.map_err(explain)?).clone())
            }),
        }
    }

    fn edit(&self, edit: &Edit) -> anyhow::Result<usize> {
        match self.directory()? {
            Some(dir) => users::edit_directory(dir, edit).map_err(explain),
            None => serve::block_on(async {
                Ok(users::edit_at_pd(&self.pd()?, edit, None).await.map_err(explain)?.1)
            }),
        }
    }

    fn reset(&self) -> anyhow::Result<()> {
        if let Some(dir) = self.directory()? {
            return users::reset_directory(dir).map_err(explain);
        }
        let (pds, _) = self.operator.find(None)?;
        serve::block_on(pds.call(PdRequest::ResetUsers)).map(drop)
    }
}

fn explain(error: EditError) -> anyhow::Error {
    let code = match error {
        EditError::Invalid(_) => exit::USAGE,
        EditError::Refused(_) => exit::FAILED,
        EditError::NotApplied(_) | EditError::Unknown(_) => exit::CANNOT_CONNECT,
    };
    Exit::error(code, error.to_string())
}

/// The rules of every user, including `default`, with `#...` in place of each password hash.
fn without_hashes(table: &UserTable) -> BTreeMap<String, Vec<String>> {
    let hide = |rule: &String| if rule.starts_with('#') { "#...".to_owned() } else { rule.clone() };
    let mut users = BTreeMap::from([("default".to_owned(), users::initial_default_rules())]);
    for (name, user) in &table.users {
        users.insert(name.clone(), user.rules.0.iter().map(hide).collect());
    }
    users
}

/// Names and patterns come from clients, and may hold terminal escape sequences.
fn printable(text: &str) -> String {
    let shown = |c: char| if c.is_control() { c.escape_default().to_string() } else { c.into() };
    text.chars().map(shown).collect()
}
