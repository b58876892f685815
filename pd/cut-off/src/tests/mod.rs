mod collected;
mod coverage;
mod files;
mod keys;
mod runs;
mod uploads;
