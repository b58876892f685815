//! Which of S3's errors pass, and what to do about the others.
//!
//! The library retries by HTTP status: 408, 429 and 5xx. It exposes S3's error codes only as text.
//!
//! Expired credentials end an archiver with exit code 1, so that its supervisor starts it with new
//! ones.

use crate::error::Error;
use object_store::client::HttpError;
use object_store::{BackoffConfig, RetryConfig};
use std::time::{Duration, Instant};

/// How long a request is retried.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);
const PAUSE_MIN: Duration = Duration::from_millis(100);
const PAUSE_MAX: Duration = Duration::from_secs(5);

/// Codes that a repeated request may not get. They come with status 400, 403 or 409, or for one
/// key in the successful reply to a delete.
const TRANSIENT: [&str; 12] = [
    "BadDigest",
    "ConditionalRequestConflict",
    "IncompleteBody",
    "InternalError",
    "KMS.ThrottlingException",
    "OperationAborted",
    "RequestTimeTooSkewed",
    "RequestTimeout",
    "ServiceUnavailable",
    "SlowDown",
    "Throttling",
    "ThrottlingException",
];
/// Codes for credentials that will never work again.
const BAD_CREDENTIALS: [&str; 5] = [
    "ExpiredToken",
    "InvalidAccessKeyId",
    "InvalidToken",
    "SignatureDoesNotMatch",
    "TokenRefreshRequired",
];

/// The library's retries, limited by time alone.
pub(super) fn retry_config() -> RetryConfig {
    let backoff = BackoffConfig { init_backoff: PAUSE_MIN, max_backoff: PAUSE_MAX, base: 3.0 };
    RetryConfig { backoff, max_retries: usize::MAX, retry_timeout: RETRY_TIMEOUT }
}

fn has_code(error: &object_store::Error, codes: &[&str]) -> bool {
    let text = error.to_string();
    codes.iter().any(|code| {
        text.contains(&format!("<Code>{code}</Code>")) || text.contains(&format!("(code: {code})"))
    })
}

pub(super) fn lacks_bucket(error: &object_store::Error) -> bool {
    has_code(error, &["NoSuchBucket"])
}

pub(super) fn is_transient(error: &object_store::Error) -> bool {
    let first: &(dyn std::error::Error + 'static) = error;
    let mut causes = std::iter::successors(Some(first), |cause| cause.source());
    causes.any(|cause| cause.is::<HttpError>()) || has_code(error, &TRANSIENT)
}

/// Repeats a request after the transient errors that the library returns at once.
pub(super) async fn retry<T, F: Future<Output = object_store::Result<T>>>(
    request: impl Fn() -> F,
) -> object_store::Result<T> {
    let (began, mut pause) = (Instant::now(), PAUSE_MIN);
    loop {
        match request().await {
            Err(error) if is_transient(&error) && began.elapsed() < RETRY_TIMEOUT => {}
            result => return result,
        }
        tokio::time::sleep(pause).await;
        pause = PAUSE_MAX.min(pause * 2);
    }
}

/// An error with its remedy. An archiver exits on a refusal, and retries any other error.
pub(super) fn explain(failed: &str, error: &object_store::Error) -> Error {
    if lacks_bucket(error) {
        Error::Refused(format!(
            "{failed}: the bucket does not exist; create it, or check its name and AWS_ENDPOINT_URL"
        ))
    } else if has_code(error, &BAD_CREDENTIALS) {
        Error::Refused(format!(
            "{failed}: the S3 credentials are wrong or have expired; start again with valid ones, \
             or with --s3-role, which renews them ({error})"
        ))
    } else if has_code(error, &["AccessDenied"]) {
        Error::Storage(format!(
            "{failed}: access is denied; reading needs s3:GetObject and s3:ListBucket, without \
             which S3 answers 403 for a missing file, and writing also needs s3:PutObject and \
             s3:DeleteObject ({error})"
        ))
    } else {
        Error::Storage(format!("{failed}: {error}"))
    }
}
