mod files;
mod keys;
mod runs;
