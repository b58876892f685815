//! The files of the page, compiled into the binary.
//!
//! They are in `pd/src/page`: ES modules without a build step, and uPlot (MIT licence).

use axum::Router;
use axum::http::{HeaderName, header};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::LazyLock;

/// The page loads nothing from elsewhere, cannot be framed, and cannot turn text into markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; \
                      connect-src 'self'; base-uri 'none'; form-action 'none'; \
                      frame-ancestors 'none'; require-trusted-types-for 'script'; \
                      trusted-types 'none'";

macro_rules! files {
    ($($name:literal),* $(,)?) => { &[$(($name, include_str!(concat!("../page/", $name)))),*] };
}

/// Each file's path below `page/`, which is also its route, and its text.
const FILES: &[(&str, &str)] = files![
    "index.html",
    "icon.svg",
    "style.css",
    "overview.css",
    "main.js",
    "address.js",
    "chart.js",
    "clusters.js",
    "conflicts.js",
    "diagram.js",
    "dom.js",
    "events.js",
    "failover.js",
    "format.js",
    "groups.js",
    "history.js",
    "links.js",
    "members.js",
    "namespaces.js",
    "regions.js",
    "stakes.js",
    "summary.js",
    "views.js",
    "vendor/uplot/LICENSE",
    "vendor/uplot/uPlot.esm.js",
    "vendor/uplot/uPlot.min.css",
];

/// Changes whenever a file does.
pub(super) static FINGERPRINT: LazyLock<String> = LazyLock::new(|| {
    let mut hasher = DefaultHasher::new();
    FILES.hash(&mut hasher);
    format!("{:016x}", hasher.finish())
});

pub(super) fn routes() -> Router {
    let mut router = Router::new();
    for &(name, text) in FILES {
        let handler = get(move || async move { respond(name, text) });
        router = match name {
            "index.html" => router.route("/", handler),
            // `/app.js` is the script's route in release 0.1.0.
            "main.js" => router.route("/app.js", handler.clone()).route("/main.js", handler),
            _ => router.route(&format!("/{name}"), handler),
        };
    }
    router
}

fn respond(name: &str, text: &'static str) -> Response {
    let kind = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("js") => "text/javascript; charset=utf-8",
        Some("css") => "text/css; charset=utf-8",
        Some("svg") => "image/svg+xml",
        _ => "text/plain; charset=utf-8",
    };
    let headers = [
        (header::CONTENT_TYPE, kind),
        (header::CACHE_CONTROL, "no-cache"),
        (header::CONTENT_SECURITY_POLICY, POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, "nosniff"),
        (header::REFERRER_POLICY, "no-referrer"),
        (HeaderName::from_static("cross-origin-opener-policy"), "same-origin"),
    ];
    (headers, text).into_response()
}
