//! Names the build, so that nobody takes the speed of a development build for the product's.

/// Whether this is the build of `make build-measure`.
pub(crate) const IS_FOR_MEASURING: bool = option_env!("FLOTILLA_MEASURE_BUILD").is_some();

/// The version and the kind of this executable, as a sentence.
pub fn describe() -> String {
    let kind = if cfg!(debug_assertions) {
        "checked build: assertions slow it down, so measure with `make build-measure`"
    } else if IS_FOR_MEASURING {
        "build for measuring: optimised less than a package"
    } else {
        "optimised build"
    };
    format!("Version {}, {kind}.", flotilla_topology::api::VERSION)
}
