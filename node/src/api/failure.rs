//! Failed requests: their statuses and their JSON form.

use crate::kv::{Error, Reason};
use axum::http::StatusCode;
use serde_json::{Value, json};

/// The length limit of a message. The JSON parser's messages quote the request.
const MESSAGE_CHARS_MAX: usize = 600;
/// The status of a write that may have been applied, and of nothing else.
const UNKNOWN_OUTCOME: StatusCode = StatusCode::GATEWAY_TIMEOUT;

#[derive(Debug, PartialEq, Eq)]
pub(super) struct Failure {
    pub(super) status: StatusCode,
    code: &'static str,
    message: String,
}

impl Failure {
    pub(super) fn new(status: StatusCode, code: &'static str, message: &str) -> Failure {
        Failure { status, code, message: message.chars().take(MESSAGE_CHARS_MAX).collect() }
    }

    /// A request that changed nothing.
    pub(super) fn because(reason: Reason, message: &str) -> Failure {
        let status = match reason {
            Reason::Invalid | Reason::NotAtomic => StatusCode::BAD_REQUEST,
            Reason::Unauthenticated => StatusCode::UNAUTHORIZED,
            Reason::Forbidden => StatusCode::FORBIDDEN,
            Reason::NotFound => StatusCode::NOT_FOUND,
            Reason::WrongType | Reason::ReadOnly | Reason::Refused => StatusCode::CONFLICT,
            Reason::TooLarge => StatusCode::PAYLOAD_TOO_LARGE,
            Reason::Unavailable => StatusCode::SERVICE_UNAVAILABLE,
            Reason::DiskFull => StatusCode::INSUFFICIENT_STORAGE,
        };
        Failure::new(status, reason.as_str(), message)
    }

    pub(super) fn invalid(message: &str) -> Failure {
        Failure::because(Reason::Invalid, message)
    }

    pub(super) fn unknown(message: &str) -> Failure {
        Failure::new(UNKNOWN_OUTCOME, "unknown", message)
    }

    pub(super) fn out_of_memory() -> Failure {
        let message = "this node's clients together have reached limits.clients_memory_max";
        Failure::because(Reason::Unavailable, message)
    }

    pub(super) fn body(&self) -> Value {
        let outcome = if self.status == UNKNOWN_OUTCOME { "unknown" } else { "not_applied" };
        json!({ "success": false, "error": self.message, "code": self.code, "outcome": outcome })
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Failure {
        match error {
            Error::NotApplied { reason, message } => Failure::because(reason, &message),
            Error::Unknown { message } => Failure::unknown(&message),
        }
    }
}
