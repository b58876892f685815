//! Errors in user names and rules. Those that Redis has too use its text.

/// How much of a rule an error quotes.
const QUOTED_BYTES_MAX: usize = 256;

/// A name or a list of rules that cannot be applied. The text lacks the `ERR` prefix.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct RuleError(pub(super) String);

impl RuleError {
    pub(super) fn in_rule(rule: &[u8], fault: Fault) -> RuleError {
        RuleError(format!("Error in ACL SETUSER modifier '{}': {fault}", quoted(rule)))
    }

    pub(super) fn unclosed(rule: &[u8]) -> RuleError {
        RuleError(format!("Unmatched parenthesis in acl selector starting at '{}'.", quoted(rule)))
    }
}

fn quoted(rule: &[u8]) -> String {
    String::from_utf8_lossy(&rule[..rule.len().min(QUOTED_BYTES_MAX)]).replace(['\r', '\n'], " ")
}

/// What is wrong with one rule.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub(super) enum Fault {
    #[error("Syntax error")]
    Syntax,
    #[error("Unknown command or category name in ACL")]
    UnknownCommand,
    #[error("Allowing first-arg of a subcommand is not supported")]
    ArgumentOfSubcommand,
    #[error(
        "Adding a pattern after the * pattern (or the 'allkeys' flag) is not valid and does not \
         have any effect. Try 'resetkeys' to start with an empty list of patterns"
    )]
    AfterAllKeys,
    #[error(
        "Adding a pattern after the * pattern (or the 'allchannels' flag) is not valid and does \
         not have any effect. Try 'resetchannels' to start with an empty list of channels"
    )]
    AfterAllChannels,
    #[error("The password you are trying to remove from the user does not exist")]
    NoSuchPassword,
    #[error(
        "The password hash must be exactly 64 characters and contain only lowercase hexadecimal \
         characters"
    )]
    BadHash,
    #[error("Rules other than passwords must be valid UTF-8")]
    NotText,
    #[error("A namespace name has 1 to 64 characters of a-z A-Z 0-9 . _ -")]
    BadNamespace,
    #[error("Limit a user's databases with a rule such as namespaces=default,1")]
    Databases,
    #[error("The limit is {1} {0}")]
    TooMany(&'static str, usize),
}

/// Appends an item to a list that holds at most `max` of `what`.
pub(super) fn push_within<T>(
    list: &mut Vec<T>,
    item: T,
    what: &'static str,
    max: usize,
) -> Result<(), Fault> {
    if list.len() >= max {
        return Err(Fault::TooMany(what, max));
    }
    list.push(item);
    Ok(())
}

/// Whether a name or pattern has a byte that would split it in `ACL LIST`.
pub(super) fn has_separator(text: &[u8]) -> bool {
    text.iter().any(|byte| matches!(byte, b' ' | b'\t'..=b'\r' | 0))
}
