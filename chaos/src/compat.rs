//! The public paths of release 0.1.0 whose items have moved. Re-exports only, for programs that were
//! written against that release; Flotilla itself does not use them.

pub use flotilla_net::http_client as http;
