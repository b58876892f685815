//! The `[[namespace]]` tables. Only the command line acts on them: rendering leaves them out of the
//! PDs' files, so an edit restarts nothing, and no PD of an earlier release sees them.

use crate::api::MaxSize;
use crate::policy::PublishScope;
use serde::Serialize;

/// A declared namespace. What is `None` gets its default at creation, and is never compared.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize)]
#[non_exhaustive]
pub struct Namespace {
    /// Its name.
    pub name: String,
    /// How many groups share its slots.
    pub partitions: Option<u32>,
    /// Whether it is replicated between the clusters.
    pub synced: bool,
    /// Whether any of its keys may be used together.
    pub colocated: Option<bool>,
    /// Where published messages are delivered.
    pub publish: Option<PublishScope>,
    /// Its size limit in each cluster.
    pub max_size: Option<MaxSize>,
    /// The name of its first home.
    pub home: Option<String>,
    /// How that home fails over.
    pub failover: Option<Failover>,
}

/// A declared failover policy, with the options of `flotilla namespace home`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default, Serialize)]
#[non_exhaustive]
pub struct Failover {
    /// Whether the home moves without an operator. If not, no other field is set.
    pub automatic: bool,
    /// The value of `--max-loss`.
    pub max_loss_ms: Option<u64>,
    /// The value of `--wait-regions`.
    pub wait_regions: Option<u8>,
    /// `--strict` or `--no-strict`.
    pub strict: Option<bool>,
    /// The value of `--alone-after`.
    pub alone_after_ms: Option<u64>,
}

impl Failover {
    /// The least `max_loss` that PD accepts.
    pub const MAX_LOSS_MIN_MS: u64 = 10_000;
    /// The least `alone_after` that PD accepts.
    pub const ALONE_AFTER_MIN_MS: u64 = 2_000;

    /// The flags of `flotilla namespace home` that set this policy.
    pub fn flags(&self) -> String {
        let mut flags = vec![if self.automatic { "--auto" } else { "--manual" }.to_owned()];
        flags.extend(self.max_loss_ms.map(|ms| format!("--max-loss {ms}ms")));
        flags.extend(self.wait_regions.map(|count| format!("--wait-regions {count}")));
        flags.extend(self.strict.map(|on| if on { "--strict" } else { "--no-strict" }.to_owned()));
        flags.extend(self.alone_after_ms.map(|ms| format!("--alone-after {ms}ms")));
        flags.join(" ")
    }
}

#[cfg(test)]
mod tests {
    use crate::Site;
    use crate::testing::{build, with_witness};

    const AUTOMATIC: &str = "name = 'a'; home = 'paris'; failover = 'automatic'";

    fn file(base: &str, keys: &str) -> String {
        format!("{base}\n[[namespace]]\n{}\n", keys.replace("; ", "\n"))
    }

    /// The last line is the only wrong one.
    fn assert_refused(base: &str, keys: &str, cause: &str) {
        let text = file(base, keys);
        let problems = Site::parse(&text).expect_err(keys);
        let [problem] = problems.all() else { panic!("{keys}: {problems}") };
        assert_eq!(problem.line, text.lines().count(), "{keys}: {problem}");
        assert!(problem.to_string().contains(cause), "{keys}: {problem}");
    }

    #[test]
    fn an_entry_is_read_leniently_and_changes_nothing_that_servers_get() {
        let site = |keys: &str| Site::parse(&file(&with_witness(), keys)).unwrap();
        let strict = site(
            "name = '3'; partitions = 2; max_size = 1073741824; publish = 'mesh'; home = 'paris'; \
             failover = 'automatic'; max_loss = '60s'; wait_regions = 1; strict = true",
        );
        let typed = site(
            "name = 3; partitions = '2'; max_size = '1 gib'; publish = 'Mesh'; home = 'paris'; \
             failover = ' AUTO'; max_loss = '1m'; wait_regions = '1'; strict = 'yes'",
        );
        assert_eq!(strict, typed);
        let flags = strict.namespaces[0].failover.unwrap().flags();
        assert_eq!(flags, "--auto --max-loss 60000ms --wait-regions 1 --strict");
        assert_eq!(Site { namespaces: vec![], ..strict }, Site::parse(&with_witness()).unwrap());
    }

    #[test]
    fn a_wrong_entry_is_refused_with_its_line_and_cause() {
        let base = with_witness();
        for (keys, cause) in [
            ("name = 'a b'", "not allowed"),
            ("name = 0", "\"default\""),
            ("name = '0-15'", "each database"),
            ("name = 'a'; [[namespace]]; name = 'a'", "already on line"),
            ("name = 'a'; partition = 1", "unknown field"),
            ("name = 'a'; partitions = 0", "1 to 1024"),
            ("name = 'a'; partitions = 2; colocated = true", "one partition"),
            ("name = 'a'; max_size = 50", "minimum"),
            ("name = 'a'; publish = 'all'", "mesh"),
            ("name = 'a'; synced = 'maybe'", "true or false"),
            ("name = 'a'; home = 'london'", "paris, virginia"),
            ("name = 'a'; synced = false; home = 'paris'", "synced"),
            ("name = 'a'; failover = 'auto'", "needs a home"),
            ("name = 'a'; home = 'paris'; wait_regions = 1", "automatic"),
        ] {
            assert_refused(&base, keys, cause);
        }
        for (keys, cause) in [
            ("max_loss = 30", "max_loss"),
            ("max_loss = '1s'", "at least 10s"),
            ("strict = true", "wait_regions = 1"),
            ("wait_regions = 1; strict = true; alone_after = '5s'", "exclude"),
        ] {
            assert_refused(&base, &format!("{AUTOMATIC}; {keys}"), cause);
        }
        let pair = include_str!("../../../deploy/examples/two-regions.toml");
        assert_refused(pair, AUTOMATIC, "witness");
        assert_refused(&build(3, 1, &[2.0]).to_toml(), "name = 'a'; home = 'c'", "two clusters");
        let zero_rpo = base + include_str!("../../../deploy/examples/zero-rpo.toml");
        assert_refused(&zero_rpo, "name = 3; home = 'virginia'", "wants.rpo");
    }
}
