//! The Lua sandbox in which scripts and functions run.
