//! Backups, continuous archives and restores of Flotilla's namespaces.
