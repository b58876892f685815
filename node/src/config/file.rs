//! Loads a node's configuration file, and resolves the values that depend on the machine or on
//! other keys.

use super::{Config, ConfigError, Options, Settings, available_memory_bytes};
use flotilla_base::config::{Source, absolute, field_names};
use std::path::Path;

/// Sizes whose percentages refer to the available memory.
const OF_AVAILABLE_MEMORY: [&str; 3] =
    ["memory", "limits.clients_memory_max", "limits.output_bytes_max"];
/// Sizes whose percentages refer to `memory`.
const OF_MEMORY: [&str; 4] = [
    "storage.block_cache_bytes",
    "storage.row_cache_bytes",
    "storage.write_buffer_bytes",
    "storage.log_tail_bytes",
];
/// Sizes whose percentages refer to the file system of `dir`.
const OF_DISK: [&str; 3] =
    ["limits.disk_reserve", "storage.log_file_bytes", "storage.log_reclaim_bytes"];

/// The keys that percentages refer to.
#[derive(serde::Deserialize)]
struct Bases {
    #[serde(deserialize_with = "flotilla_base::config::path")]
    dir: std::path::PathBuf,
    #[serde(default, deserialize_with = "flotilla_topology::lenient::size")]
    memory: Option<u64>,
}

impl Settings {
    /// Reads and validates a file.
    pub fn load(path: &Path) -> Result<Settings, ConfigError> {
        let source = Source::read(path)?;
        let options: Options = source.parse()?;
        options.validate()?;
        Ok(Settings { config: Config::from_source(source, field_names::<Options>())?, options })
    }
}

impl Config {
    /// Reads and validates a file. It refuses the keys of [`Options`], which would have no effect.
    pub fn load(path: &Path) -> Result<Config, ConfigError> {
        Config::from_source(Source::read(path)?, &[])
    }

    /// As [`Settings::load`], in two parts.
    pub fn load_with_options(path: &Path) -> Result<(Config, Options), ConfigError> {
        Settings::load(path).map(|settings| (settings.config, settings.options))
    }

    fn from_source(mut source: Source, other_keys: &[&str]) -> Result<Config, ConfigError> {
        for key in OF_AVAILABLE_MEMORY {
            source.resolve_percent(key, || Ok(available_memory_bytes()))?;
        }
        // Errors are left to the full parse, which reports a misspelt `dir` as an unknown key.
        if let Ok(Bases { dir, memory }) = source.parse() {
            let memory = memory.unwrap_or_else(|| super::default_memory(available_memory_bytes()));
            for key in OF_MEMORY {
                source.resolve_percent(key, || Ok(memory))?;
            }
            for key in OF_DISK {
                source.resolve_percent(key, || disk_bytes(&dir))?;
            }
        }
        let mut config: Config = source.parse_server_without(other_keys)?;
        config.api.listen = source.parse::<super::addresses::ListenApi>()?.address();
        config.complete_addresses();
        let mut problems = config.address_problems();
        match config.validate(false) {
            Err(ConfigError::Invalid(more)) => problems.extend(more),
            other => other?,
        }
        if problems.is_empty() { Ok(config) } else { Err(ConfigError::Invalid(problems)) }
    }
}

/// The size of the file system that contains `dir`, which need not exist yet.
fn disk_bytes(dir: &Path) -> Result<u64, String> {
    let stat = absolute(dir).ancestors().find_map(|dir| rustix::fs::statvfs(dir).ok());
    let stat =
        stat.ok_or_else(|| format!("the size of the disk of {} is unknown", dir.display()))?;
    Ok(stat.f_blocks.saturating_mul(stat.f_frsize))
}

#[cfg(test)]
mod tests {
    use super::*;

    const STRICT: &str = r#"
        name = "7"
        cluster = 1
        datacenter = "east"
        dir = "data"
        pd = ["a:7400", "b:7400"]
        memory = 4294967296
        threads = 4
        scripts = false
        scheduling = "normal"
        reply_deadline_ms = 1500
        tls = { ca = "ca", cert = "cert", key = "key" }
        listen = { resp = "127.0.0.1:1", cluster_resp = "0.0.0.0:2", rpc = "h:3", http = "h:4" }
        advertise = { resp = "127.0.0.1:1", cluster_resp = "n:2", rpc = "h:9", http = "h:4" }
        advertise_to.west = { resp = "w:1", cluster_resp = "n:2", rpc = "h:9", http = "h:4" }
        storage = { block_cache_bytes = 1073741824, background_bytes_per_second = 67108864 }
        limits = { connections_max = 20000, disk_reserve = 2147483648 }
        raft = { rtt_ms = 60, park_after_ms = 300000 }
    "#;

    const TYPED: &str = r#"
        name = 7
        cluster = "1"
        datacenter = "east"
        dir = "data"
        pd = "a:7400, b:7400"
        log = "debug"
        memory = "4gb"
        threads = "4"
        scripts = "no"
        scheduling = "Normal"
        reply_deadline_ms = "1.5s"
        tls = { ca = "ca", cert = "cert", key = "key" }
        listen = { resp = 1, cluster_resp = ":2", rpc = "h:3", http = " h:4 " }
        advertise = { cluster_resp = "n", rpc = 9 }
        advertise_to.west = { resp = "w" }
        storage = { block_cache_bytes = "25%", background_bytes_per_second = "64MiB/s" }
        limits = { connections_max = "20_000", disk_reserve = "2 GiB" }
        raft = { rtt_ms = "60ms", park_after_ms = "5min" }
    "#;

    fn load(text: &str) -> Result<Config, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        Config::load(file.path()).map_err(|error| error.to_string())
    }

    #[test]
    fn a_file_as_people_type_it_means_the_same_as_the_strict_one() {
        let strict = load(STRICT).unwrap();
        assert_eq!(load(TYPED).unwrap(), strict);
        assert_eq!(load(&format!("\u{feff}{}", TYPED.replace('\n', "\r\n"))).unwrap(), strict);
    }

    #[test]
    fn options_are_read_or_refused_but_never_ignored() {
        let options = |line: &str| {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), format!("{TYPED}{line}")).unwrap();
            let loaded = Config::load_with_options(file.path()).map_err(|error| error.to_string());
            loaded.map(|(_, options)| options.cluster_port_keys.map(|keys| keys.word()))
        };
        assert_eq!(options(""), Ok(None));
        assert_eq!(options("cluster_port_keys = 'All'"), Ok(Some("all")));
        assert!(options("cluster_port_keys = 'some'").unwrap_err().contains("`shard` or `all`"));
        assert_eq!(options("sentinel_port = '26379'\ncluster_follows_home = 'yes'"), Ok(None));
        assert_eq!(options("redis_version = '7.4.0'"), Ok(None));
        for bad in ["", "7.4", "7.4.x", "7.+4.0", "7.4.0.1"] {
            let error = options(&format!("redis_version = '{bad}'")).unwrap_err();
            assert!(error.contains("must be three numbers"), "{error}");
        }
        assert!(options("sentinel_port = 65536").is_err());
        assert_eq!(options("forwarding_port = '6390'"), Ok(None));
        assert!(options("forwarding_port = 65536").is_err());
        for line in ["sentinel_lists_candidates = true", "sentinel_abstains_after = '10s'"] {
            assert!(options(line).unwrap_err().contains("needs sentinel_"));
        }
        assert_eq!(options("sentinel_abstains_after = 'Never'"), Ok(None));
        for line in ["keep_before_rewind = 24", "sentinel_abstains_after = 'soon'"] {
            assert!(options(line).unwrap_err().contains("s, m, h or d"), "{line}");
        }
        assert!(options("sentinel_replica_port = 0").unwrap_err().contains("needs sentinel_port"));
        assert!(options("cluster_port_key = 'all'").unwrap_err().contains("`cluster_port_keys`"));
        assert!(load(&format!("{TYPED}cluster_port_keys = 'all'")).is_err());
        assert_eq!(options("raft_threads = '3'\ncompaction_threads = 256"), Ok(None));
        assert_eq!(options("raft_threads = 0").unwrap_err(), "raft_threads (0) must be 1 to 256");
    }

    #[test]
    fn the_time_limit_of_scripts_has_both_of_its_redis_names() {
        for (line, ms) in [
            ("", 5000),
            ("lua_time_limit = '30s'", 30_000),
            ("lua-time-limit = 0", 0),
            ("busy-reply-threshold = 70", 70),
        ] {
            let file = tempfile::NamedTempFile::new().unwrap();
            std::fs::write(file.path(), format!("{TYPED}{line}")).unwrap();
            assert_eq!(Settings::load(file.path()).unwrap().lua_time_limit(), ms);
        }
    }

    #[test]
    fn the_api_is_off_unless_it_has_an_address() {
        assert_eq!(load(TYPED).unwrap().api.listen, None);
        let with = |address: &str, table: &str| {
            load(&(TYPED.replace("resp = 1,", &format!("resp = 1, api = {address},")) + table))
        };
        let api = with("8001", r#"api.hosts = "a.example, b""#).unwrap().api;
        assert_eq!((api.listen.unwrap().as_str(), api.hosts.len()), ("127.0.0.1:8001", 2));
        assert!(with("70000", "").unwrap_err().contains("listen.api"));
        assert!(with("1", r#"api.hosts = "a:1""#).unwrap_err().contains("api.hosts"));
    }

    #[test]
    fn percentages_refer_to_the_memory_or_the_disk() {
        let half = load(&TYPED.replace("4gb", "50%")).unwrap();
        assert_eq!(half.memory, Some(available_memory_bytes() / 2));
        let reserve = load(&TYPED.replace("2 GiB", "100%")).unwrap().limits.disk_reserve;
        assert_eq!(reserve, disk_bytes(Path::new(".")).unwrap());
    }

    #[test]
    fn a_bad_address_is_named_without_its_password() {
        let error = load(&TYPED.replace("a:7400, b:7400", "redis://:s3cret@a:1")).unwrap_err();
        assert_eq!(error, "pd (`redis://***@a:1`) must be host:port");
        let error = load(&TYPED.replace("resp = 1,", "resp = 70000,")).unwrap_err();
        assert!(error.contains("listen.resp (`127.0.0.1:70000`)"), "{error}");
    }
}
