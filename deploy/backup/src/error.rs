//! Why a backup, a restore or an export failed.

/// The result of this crate's operations.
pub type Result<T> = std::result::Result<T, Error>;

/// Why an operation failed, by what the operator does next.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// The arguments or the environment are wrong.
    #[error("{0}")]
    Usage(String),
    /// The cluster did not answer in time. The command can be repeated.
    #[error("{0}")]
    Unreachable(String),
    /// A wait has reached the limit that the operator has set. The command can be repeated.
    #[error("{0}")]
    TimedOut(String),
    /// The state of the cluster or of the location does not allow it.
    #[error("{0}")]
    Refused(String),
    /// The cluster has only a part of a namespace's data. Followers wait for the rest.
    #[error("{0}")]
    Incomplete(String),
    /// A file of a backup is missing, truncated or altered.
    #[error("{file} is damaged: {reason}")]
    Damaged {
        /// Its path or URL.
        file: String,
        /// What is wrong with it.
        reason: String,
    },
    /// A file cannot be read or written.
    #[error("{0}")]
    Storage(String),
}

impl Error {
    /// The same error, with more text before and after it.
    pub fn within(self, before: &str, after: &str) -> Error {
        let text = |line: String| format!("{before}{line}{after}");
        match self {
            Error::Usage(line) => Error::Usage(text(line)),
            Error::Unreachable(line) => Error::Unreachable(text(line)),
            Error::TimedOut(line) => Error::TimedOut(text(line)),
            Error::Refused(line) => Error::Refused(text(line)),
            Error::Incomplete(line) => Error::Incomplete(text(line)),
            Error::Storage(line) => Error::Storage(text(line)),
            damaged @ Error::Damaged { .. } => damaged,
        }
    }
}

/// Runs work that computes or waits for the disk, without holding up other transfers.
pub async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> T {
    match tokio::task::spawn_blocking(work).await.map_err(|error| error.try_into_panic()) {
        Ok(value) => value,
        Err(Ok(panic)) => std::panic::resume_unwind(panic),
        // The runtime is shutting down, and drops this future next.
        Err(Err(_)) => std::future::pending().await,
    }
}
