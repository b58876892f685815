//! Evaluation tests: individual rules, differential tests with Redis as the oracle, and a
//! convergence simulation of several clusters.

mod blocking;
mod cases;
mod conflicts;
mod costs;
mod counter_rules;
mod cover;
mod dump;
mod field_expiry;
mod field_payloads;
mod geo;
mod keyspace;
mod large_string_merges;
mod large_strings;
mod lies;
mod lists;
mod merge_cases;
mod part_cases;
mod parts;
mod ranges;
mod redis;
mod reply_limits;
mod sampling;
mod scans;
mod search;
mod search_histories;
mod sets;
mod simulation;
mod sizes;
mod sort;
mod stream_merges;
mod streams;
mod switched;
mod traces;
mod world;
mod zsets;
