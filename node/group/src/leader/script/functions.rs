//! The subcommands of FUNCTION in one group. The router repeats a change in the other groups.
//!
//! A change is computed on the list of all libraries, and written only if the whole result is
//! valid.

use super::libraries::{StoredFunction, StoredLibrary};
use super::versions::{FOLLOW, library_contents};
use super::{Ended, Program};
use crate::leader::transaction::Draft;
use crate::leader::{Leader, LeaderClock};
use crate::proposer::Timer;
use bytes::Bytes;
use flotilla_definitions::Update;
use flotilla_definitions::messages::{self, Kind};
use flotilla_eval::{LIBRARIES_MAX, dump_libraries, read_libraries, versions};
use flotilla_model::view::{Rows, View};
use flotilla_protocol::command::{Command, Id, glob_matches, subcommand};
use flotilla_protocol::resp::Reply;
use flotilla_script::{FunctionInfo, Sandbox};
use std::collections::HashSet;
use std::io;
use std::time::Duration;

/// The size of all libraries of a namespace. Their dump must fit into one argument.
const LIBRARY_BYTES_MAX: usize = 4 << 20;
/// A command that has loaded libraries for this long loads no further one.
const RESTORE_TIME_MAX: Duration = Duration::from_secs(1);

impl Leader {
    /// Evaluates a FUNCTION command into a draft.
    pub(super) fn function(
        &mut self,
        rows: &dyn Rows,
        clock: LeaderClock,
        command: &Command,
        draft: &mut Draft,
        sandbox: &mut Sandbox,
    ) -> io::Result<Ended> {
        let before = StoredLibrary::read_all(&View::new(rows, &mut self.run.overlay))?;
        let timer = self.run.timer;
        let mut catalog = Catalog {
            sandbox,
            timer,
            before: &before,
            libraries: before.clone(),
            loaded: Vec::new(),
        };
        let executed = match &command.args[1..] {
            [word, update, codes @ ..] if word == FOLLOW => {
                catalog.follow(update, codes).map(|update| (Reply::Ok, Some(update)))
            }
            _ => catalog.execute(&command.args).map(|reply| (reply, None)),
        };
        let (reply, update) = match executed {
            Ok(executed) => executed,
            Err(error) => return Ok(Ended::Replied(error)),
        };
        let (after, loaded) = (catalog.libraries, catalog.loaded);
        let changes = after != before || update.is_some();
        if changes || !loaded.is_empty() {
            let at = self.next_context(rows, clock, true)?;
            let is_versioned = versions::are_kept(&self.policy, &at);
            if !changes && !is_versioned {
                return Ok(Ended::Replied(reply));
            }
            let mut ledger =
                versions::read(&View::new(rows, &mut self.run.overlay), Kind::Library)?;
            let mut contents = library_contents(&before);
            match update {
                None => {
                    // Loading the same code again must win against an earlier load elsewhere.
                    contents.retain(|name, _| !loaded.contains(name));
                    ledger.record_own(&contents, &library_contents(&after), at.now_ms);
                }
                Some(update) => {
                    if !is_versioned || !ledger.apply(&contents, &update) {
                        return Ok(Ended::Replied(Reply::Null));
                    }
                }
            }
            let mut view = View::new(rows, &mut draft.overlay);
            if is_versioned {
                versions::write(&mut view, Kind::Library, &ledger);
            }
            before.iter().filter(|old| !after.contains(old)).for_each(|old| old.delete(&mut view));
            after.iter().filter(|new| !before.contains(new)).for_each(|new| new.write(&mut view));
            self.note(at, draft, true, false);
        }
        Ok(Ended::Replied(reply))
    }
}

/// Finds a function, and compiles its library if necessary. The inner error is the reply.
pub(super) fn compiled_function(
    view: &View<'_>,
    sandbox: &mut Sandbox,
    name: &[u8],
) -> io::Result<Result<Program, Reply>> {
    let Some(StoredFunction { library, digest, flags }) = StoredFunction::read(view, name)? else {
        return Ok(Err(Reply::error("ERR Function not found")));
    };
    if !sandbox.has(&digest) {
        let missing = || io::Error::new(io::ErrorKind::InvalidData, "a function has no library");
        let stored = StoredLibrary::read(view, &library)?.ok_or_else(missing)?;
        if let Err(reply) = sandbox.load_library(&stored.code) {
            return Ok(Err(reply));
        }
    }
    let function = Some(String::from_utf8_lossy(name).into_owned());
    Ok(Ok(Program { digest, flags: Some(flags), function }))
}

/// The libraries as a command changes them.
struct Catalog<'a> {
    sandbox: &'a mut Sandbox,
    timer: Timer,
    before: &'a [StoredLibrary],
    libraries: Vec<StoredLibrary>,
    /// The names of those that the command has loaded, changed or not.
    loaded: Vec<String>,
}

fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

fn error_about(before: &str, given: &[u8]) -> Reply {
    Reply::error([before.as_bytes(), given].concat())
}

impl Catalog<'_> {
    fn execute(&mut self, args: &[Bytes]) -> Result<Reply, Reply> {
        let name = subcommand(Id::Function, args).map_err(|error| error.reply())?.name();
        match (name, &args[2..]) {
            ("load", [options @ .., code]) => self.load(options, code),
            ("restore", [payload]) => self.restore(payload, b"append"),
            ("restore", [payload, policy]) => self.restore(payload, policy),
            ("delete", [name]) => {
                let index = self.position(name).ok_or(Reply::error("ERR Library not found"))?;
                self.libraries.remove(index);
                Ok(Reply::Ok)
            }
            ("flush", [mode]) if !is(mode, "sync") && !is(mode, "async") => {
                Err(Reply::error("ERR FUNCTION FLUSH only supports SYNC|ASYNC option"))
            }
            ("flush", [] | [_]) => {
                self.libraries.clear();
                Ok(Reply::Ok)
            }
            ("list", options) => self.list(options),
            ("dump", _) => {
                let codes: Vec<Bytes> = self.libraries.iter().map(|it| it.code.clone()).collect();
                Ok(Reply::Bulk(dump_libraries(&codes)))
            }
            ("stats", _) => Ok(self.stats()),
            _ => Err(Reply::error(format!(
                "ERR unknown subcommand or wrong number of arguments for '{}'. Try FUNCTION HELP.",
                String::from_utf8_lossy(&args[1])
            ))),
        }
    }

    fn position(&self, name: &[u8]) -> Option<usize> {
        self.libraries.iter().position(|stored| stored.library.name.as_bytes() == name)
    }

    /// Executes a library's code, unless the same code is stored already.
    fn compile(&mut self, code: &Bytes) -> Result<StoredLibrary, Reply> {
        if let Some(stored) = self.before.iter().find(|stored| stored.code == code) {
            return Ok(stored.clone());
        }
        if code.len() > LIBRARY_BYTES_MAX {
            return Err(too_large());
        }
        Ok(StoredLibrary { library: self.sandbox.load_library(code)?, code: code.clone() })
    }

    fn load(&mut self, options: &[Bytes], code: &Bytes) -> Result<Reply, Reply> {
        if let Some(unknown) = options.iter().find(|option| !is(option, "replace")) {
            return Err(error_about("ERR Unknown option given: ", unknown));
        }
        let stored = self.compile(code)?;
        let name = stored.library.name.clone();
        if self.insert(stored) && options.is_empty() {
            return Err(Reply::error(format!("ERR Library '{name}' already exists")));
        }
        self.check().map(|()| Reply::bulk(name))
    }

    fn restore(&mut self, payload: &Bytes, policy: &[u8]) -> Result<Reply, Reply> {
        if is(policy, "flush") {
            self.libraries.clear();
        } else if !is(policy, "append") && !is(policy, "replace") {
            return Err(Reply::error(
                "ERR Wrong restore policy given, value should be either FLUSH, APPEND or REPLACE.",
            ));
        }
        self.insert_all(&read_libraries(payload)?, is(policy, "replace")).map(|()| Reply::Ok)
    }

    /// Applies another cluster's changes, and returns them for the ledger.
    fn follow(&mut self, update: &[u8], codes: &[Bytes]) -> Result<Update, Reply> {
        let update: Update =
            messages::decode(update).map_err(|cause| Reply::error(format!("ERR {cause}")))?;
        for change in update.changes.iter().filter(|change| change.changes_value()) {
            self.libraries.retain(|stored| stored.library.name != change.name);
        }
        self.insert_all(codes, true).map(|()| update)
    }

    fn insert_all(&mut self, codes: &[Bytes], replaces: bool) -> Result<(), Reply> {
        let began = (self.timer)();
        for code in codes {
            if (self.timer)() - began > RESTORE_TIME_MAX {
                return Err(Reply::error(
                    "ERR not restored: these libraries take more than a second to load; load them \
                     one by one",
                ));
            }
            let stored = self.compile(code)?;
            let name = stored.library.name.clone();
            if self.insert(stored) && !replaces {
                return Err(Reply::error(format!("ERR Library {name} already exists")));
            }
        }
        self.check()
    }

    /// Adds a library at the end, and returns whether it replaces one.
    fn insert(&mut self, stored: StoredLibrary) -> bool {
        let replaced = self.position(stored.library.name.as_bytes());
        let replaced = replaced.map(|index| self.libraries.remove(index));
        self.loaded.push(stored.library.name.clone());
        self.libraries.push(stored);
        replaced.is_some()
    }

    /// Checks the limits, and that no two libraries define the same function.
    fn check(&self) -> Result<(), Reply> {
        let bytes: usize = self.libraries.iter().map(|stored| stored.encode().len()).sum();
        if bytes > LIBRARY_BYTES_MAX || self.libraries.len() > LIBRARIES_MAX {
            return Err(too_large());
        }
        let mut names = HashSet::new();
        match self.functions().find(|function| !names.insert(function.name.to_ascii_lowercase())) {
            Some(twice) => Err(Reply::error(format!("ERR Function {} already exists", twice.name))),
            None => Ok(()),
        }
    }

    fn functions(&self) -> impl Iterator<Item = &FunctionInfo> {
        self.libraries.iter().flat_map(|stored| &stored.library.functions)
    }

    fn list(&self, mut options: &[Bytes]) -> Result<Reply, Reply> {
        let (mut with_code, mut pattern) = (false, None);
        while let Some(option) = options.split_off_first() {
            if is(option, "withcode") && !with_code {
                with_code = true;
            } else if is(option, "libraryname") && pattern.is_none() {
                let missing = Reply::error("ERR library name argument was not given");
                pattern = Some(options.split_off_first().ok_or(missing)?);
            } else {
                return Err(error_about("ERR Unknown argument ", option));
            }
        }
        let is_wanted = |stored: &&StoredLibrary| {
            pattern.is_none_or(|it| glob_matches(it, stored.library.name.as_bytes(), true))
        };
        let wanted = self.libraries.iter().filter(is_wanted);
        Ok(Reply::Array(wanted.map(|stored| describe(stored, with_code)).collect()))
    }

    fn stats(&self) -> Reply {
        let counts = map([
            ("libraries_count", Reply::Int(self.libraries.len() as i64)),
            ("functions_count", Reply::Int(self.functions().count() as i64)),
        ]);
        map([("running_script", Reply::Null), ("engines", map([("LUA", counts)]))])
    }
}

fn describe(stored: &StoredLibrary, with_code: bool) -> Reply {
    let function = |function: &FunctionInfo| {
        map([
            ("name", Reply::bulk(function.name.clone())),
            ("description", Reply::bulk_or_null(function.description.clone())),
            ("flags", Reply::words(function.flags.names())),
        ])
    };
    let fields = [
        ("library_name", Reply::bulk(stored.library.name.clone())),
        ("engine", Reply::bulk("LUA")),
        ("functions", Reply::Array(stored.library.functions.iter().map(function).collect())),
    ];
    let code = with_code.then(|| ("library_code", Reply::Bulk(stored.code.clone())));
    map(fields.into_iter().chain(code))
}

fn map(fields: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
    Reply::Map(fields.into_iter().map(|(name, value)| (Reply::bulk(name), value)).collect())
}

fn too_large() -> Reply {
    Reply::error(format!(
        "ERR a namespace may have at most {LIBRARIES_MAX} libraries with {LIBRARY_BYTES_MAX} bytes \
         in all"
    ))
}
