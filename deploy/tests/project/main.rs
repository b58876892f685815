//! Checks of the repository itself: the layering of the code, and the completeness of the manual.

mod checkout;
mod configuration;
mod features;
mod http_api;
mod layers;
mod manual;
mod notices;
mod settings;
mod setup;
mod sources;
