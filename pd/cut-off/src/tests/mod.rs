mod files;
mod keys;
mod runs;
mod uploads;
