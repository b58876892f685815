//! Imports the data of a running Redis or of an RDB file into Flotilla.
