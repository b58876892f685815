//! A Flotilla node, with its placement driver, as a Rust library.
