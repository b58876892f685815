//! Runs the commands of the recipes page in two regions, through a cut of their link, and checks
//! what the page guarantees.

use crate::harness::{Demo, Redis, eventually, light, moment, words};
use crate::links::additions::connect;
use std::collections::{BTreeMap, BTreeSet};

/// How often a region uses each recipe in one phase, and the number of players.
const ROUNDS: usize = 12;
/// The end of every limiter's window, in seconds. No test lasts until then.
const FAR: &str = "4000000000";
/// The ID of the session and the limiter that both regions use throughout.
const BUSY: &str = "busy";

/// The commands below the comment `# label`, in the code block under a heading.
fn commands<'a>(page: &'a str, heading: &str, label: &str) -> Vec<Vec<&'a str>> {
    let section = page.split("\n## ").find(|it| it.lines().next() == Some(heading));
    let block = section.and_then(|it| it.split("```").nth(1)).expect(heading);
    let (_, rest) = block.split_once(&format!("\n# {label}\n")).expect(label);
    rest.lines().take_while(|line| !line.is_empty()).map(|it| it.split(' ').collect()).collect()
}

/// The application in one region, and a record of what it has done.
struct Region<'a> {
    name: &'static str,
    page: &'a str,
    redis: Redis,
    added: usize,
    drained: usize,
    /// The player and the score of each submission.
    scores: Vec<(usize, usize)>,
    produced: BTreeSet<String>,
    finished: BTreeSet<String>,
}

impl<'a> Region<'a> {
    fn new(demo: &Demo, page: &'a str, name: &'static str) -> Self {
        let redis = connect(demo, name);
        let (scores, produced, finished) = Default::default();
        Region { name, page, redis, added: 0, drained: 0, scores, produced, finished }
    }

    /// Runs a step of a recipe with its sample words replaced, and returns the last reply.
    fn step(&mut self, heading: &str, label: &str, samples: &[(&str, &str)]) -> String {
        let mut commands = commands(self.page, heading, label);
        for (sample, _) in samples {
            assert!(commands.iter().any(|it| it.contains(sample)), "`{label}` has no {sample}");
        }
        for word in commands.iter_mut().flatten() {
            *word = samples.iter().find(|it| it.0 == *word).map_or(*word, |it| it.1);
        }
        let mut replies = Vec::from_iter(commands.iter().map(|it| self.redis.call(it)));
        replies.pop().expect("a command")
    }

    fn session(&mut self, label: &str, id: &str) {
        self.step("Sessions", label, &[("session:7f3a", &format!("session:{id}"))]);
    }

    /// Writes this region's field of a session, and returns whether the user is logged in.
    fn visit(&mut self, id: &str) -> bool {
        let key = format!("session:{id}");
        let samples = [("session:7f3a", key.as_str()), ("cart", self.name)];
        self.step("Sessions", "each request", &samples).ends_with(" 42")
    }

    /// Counts a request in a limiter, and returns the count.
    fn count(&mut self, id: &str) -> usize {
        let key = format!("rate:{id}");
        let samples = [("rate:42:29146080", key.as_str()), ("1748765100", FAR)];
        let reply = self.step("Rate limiters", "each request", &samples);
        assert_eq!(self.redis.call(&["EXPIRETIME", &key]), FAR);
        reply.split(' ').next().unwrap().parse().unwrap()
    }

    fn drain(&mut self) {
        let read = self.step("Counting", "read", &[]);
        self.step("Counting", "subtract what you have read", &[("1200", &read)]);
        self.drained += read.parse::<usize>().unwrap();
    }

    /// Submits a score that no other player can have.
    fn submit(&mut self, player: usize, points: usize) {
        let (score, member) = (points * ROUNDS + player, format!("{player}:{}", self.name));
        self.step("High scores", "submit", &[("900", &score.to_string()), ("ann:east", &member)]);
        self.scores.push((player, score));
    }

    fn high_score(&mut self, player: usize) -> Option<usize> {
        let [east, west] = ["east", "west"].map(|region| format!("{player}:{region}"));
        let samples = [("ann:east", east.as_str()), ("ann:west", west.as_str())];
        let reply = self.step("High scores", "a player's scores", &samples);
        reply.split(' ').filter_map(|score| score.parse().ok()).max()
    }

    fn top_ten(&mut self) -> Vec<(usize, usize)> {
        let reply = self.step("High scores", "top ten", &[]);
        let words = Vec::from_iter(reply.split(' '));
        let mut seen = BTreeSet::new();
        let all = words.chunks(2).map(|pair| -> (usize, usize) {
            (pair[0].split(':').next().unwrap().parse().unwrap(), pair[1].parse().unwrap())
        });
        all.filter(|(player, _)| seen.insert(*player)).take(10).collect()
    }

    fn produce(&mut self) {
        let job = format!("{}-{}", self.name, self.produced.len());
        self.step("Stream queues", "produce", &[("mail-17", &job)]);
        self.produced.insert(job);
    }

    fn take(&mut self) -> String {
        self.step("Stream queues", "take", &[("worker-1", self.name), ("2000", "1")])
    }

    fn claim(&mut self) -> String {
        let label = "now and then, take the jobs of dead workers";
        self.step("Stream queues", label, &[("worker-1", self.name), ("60000", "0")])
    }

    /// Finishes the jobs that `fetch` returns.
    fn work(&mut self, fetch: fn(&mut Self) -> String) {
        let reply = fetch(self);
        for entry in Vec::from_iter(reply.split(' ')).windows(3) {
            if let [id, "task", job] = *entry {
                self.step("Stream queues", "finish", &[("1748764800000-1", id)]);
                self.finished.insert(job.to_owned());
            }
        }
    }

    /// Uses every recipe [`ROUNDS`] times. Only the east drains the counter.
    fn serve(&mut self) {
        for player in 0..ROUNDS {
            assert!(self.visit(BUSY));
            self.count(BUSY);
            self.step("Counting", "add", &[]);
            self.added += 5;
            let is_east = self.name == "east";
            if is_east {
                self.drain();
            }
            self.submit(player, (self.scores.len() * if is_east { 37 } else { 59 }) % 100);
            self.produce();
            self.work(Self::take);
        }
    }
}

fn serve_in_both(regions: &mut [Region<'_>; 2]) {
    std::thread::scope(|scope| {
        for region in regions {
            scope.spawn(move || region.serve());
        }
    });
}

/// Writes in a cut that a plain last-writer-wins merge would get wrong. The session and the limiter
/// are named after `first`, and `second` has the later timestamps.
fn conflict(first: &mut Region<'_>, second: &mut Region<'_>, players: [usize; 2]) {
    let id = first.name;
    first.session("log out", id);
    first.step("Rate limiters", "reset", &[("rate:42:29146080", &format!("rate:{id}"))]);
    first.submit(players[0], 900);
    first.submit(players[1], 500);
    moment();
    assert!(second.visit(id), "the logout cannot have arrived");
    assert_eq!(second.count(id), 3);
    second.submit(players[0], 500);
    second.submit(players[1], 900);

    // A worker takes a job and dies.
    first.produce();
    assert!(first.take().contains(" task "));
}

#[test]
fn the_recipes_keep_their_guarantees_in_two_regions_through_a_cut() {
    let _machine = light();
    let page = std::fs::read_to_string("../docs/develop/recipes.md").unwrap();
    let demo = Demo::start(&["--nodes", "1", "--partitions", "1", "--rtt", "10ms"]);
    let mut regions = ["east", "west"].map(|name| Region::new(&demo, &page, name));
    regions[0].step("Stream queues", "once", &[]);
    for id in [BUSY, "east", "west"] {
        regions[0].session("log in", id);
    }
    for region in &mut regions {
        region.count("east");
        region.count("west");
    }
    demo.verify_equal();
    serve_in_both(&mut regions);
    demo.verify_equal();

    demo.ctl(&["cut", "east", "west"]);
    demo.ctl(&["cut", "west", "east"]);
    let [east, west] = &mut regions;
    conflict(east, west, [0, 1]);
    conflict(west, east, [2, 3]);
    serve_in_both(&mut regions);
    for region in &mut regions {
        assert_eq!(region.redis.call(&["GET", "rate:busy"]), (3 * ROUNDS).to_string());
    }

    demo.ctl(&["heal"]);
    serve_in_both(&mut regions);
    eventually("every job is finished", || {
        for region in &mut regions {
            region.work(Region::take);
            region.work(Region::claim);
        }
        let [east, west] = &regions;
        let missing = &(&east.produced | &west.produced) - &(&east.finished | &west.finished);
        missing.is_empty().then_some(()).ok_or_else(|| format!("{missing:?}"))
    });
    demo.verify_equal();

    let left = regions[0].added + regions[1].added - regions[0].drained;
    let mut scores = [&regions[0].scores[..], &regions[1].scores[..]].concat();
    scores.sort_unstable();
    let best = BTreeMap::from_iter(scores);
    let mut ranking = Vec::from_iter(best.clone());
    ranking.sort_unstable_by_key(|(_, score)| std::cmp::Reverse(*score));
    for region in &mut regions {
        assert_eq!(region.redis.call(&["XLEN", "jobs"]), "0");
        assert_eq!(region.redis.call(&["XPENDING", "jobs", "workers", "-", "+", "10"]), "");
        assert_eq!(region.step("Counting", "read", &[]), left.to_string());
        assert_eq!(region.top_ten(), ranking[..10]);
        for (player, score) in &best {
            assert_eq!(region.high_score(*player), Some(*score), "player {player}");
        }
        // Of a limiter that was reset, only the one request after the reset is left.
        for (id, count, user) in [(BUSY, 6 * ROUNDS, "42"), ("east", 1, "nil"), ("west", 1, "nil")]
        {
            let (limiter, session) = (format!("rate:{id}"), format!("session:{id}"));
            assert_eq!(region.redis.call(&["EXPIRETIME", &limiter]), FAR, "{limiter}");
            assert_eq!(region.redis.call(&["GET", &limiter]), count.to_string(), "{limiter}");
            assert_eq!(region.redis.call(&["HGET", &session, "user"]), user, "{session}");
            let ttl: i64 = region.redis.call(&["TTL", &session]).parse().unwrap();
            assert!(ttl > 0, "{session}: {ttl}");
        }
        assert_eq!(region.redis.call(&["HMGET", "session:busy", "east", "west"]), "3 3");
    }
    for region in &mut regions {
        assert!(!region.visit("east") && !region.visit("west"));
    }
    demo.stop();
}

#[test]
fn caches_batches_leaderboards_and_quotas_keep_their_guarantees_through_a_cut() {
    let _machine = light();
    let page = std::fs::read_to_string("../docs/develop/recipes.md").unwrap();
    let demo = Demo::start(&["--nodes", "1", "--partitions", "1", "--rtt", "10ms"]);
    let [mut east, mut west] = ["east", "west"].map(|name| Region::new(&demo, &page, name));
    let produce = |region: &mut Region<'_>| {
        for job in (0..150).map(|n| format!("{}-{n}", region.name)).collect::<Vec<_>>() {
            region.step("Batches", "produce", &[("mail-17", &job)]);
            region.produced.insert(job);
        }
    };
    let take = |region: &mut Region<'_>| {
        let reply = region.step("Batches", "take", &[]);
        Vec::from_iter(reply.split(' ').filter(|it| it.contains('-')).map(str::to_owned))
    };
    let consume = |region: &mut Region<'_>, key: &str, amount: &str| {
        region.step(
            "Quotas",
            "use",
            &[("used:42:2026-03", key), ("90", amount), ("1777593600", FAR)],
        );
    };
    west.step("Leaderboards", "score", &[]);
    let missing = "for i = 1, 2000 do redis.call('DEL', '{k}' .. ARGV[1] .. i) end";
    let refusal = west.redis.try_call(&["EVAL", missing, "1", "{k}", &"x".repeat(60_000)]);
    assert!(refusal.unwrap_err().contains("split it"), "missed deletes count as memory");
    demo.verify_equal();

    demo.ctl(&["cut", "east", "west"]);
    demo.ctl(&["cut", "west", "east"]);
    produce(&mut west);
    produce(&mut east);
    let mut taken = take(&mut east);
    east.redis.call(&["SET", "page:1", "stale"]);
    east.redis.call(&["HSET", "page:2", "f", "stale"]);
    east.step("Cache invalidation", "refill a list", &[("a", "east")]);
    let rebuild = "redis.call('UNLINK', KEYS[1]) return redis.call('SADD', KEYS[1], ARGV[1])";
    east.redis.call(&["EVAL", rebuild, "1", "tags", "east"]);
    east.redis.call(&["RPUSH", "polled", "job"]);
    east.step("Leaderboards", "reset", &[]);
    consume(&mut west, "used:march", "90");
    consume(&mut east, "used:april", "5");
    moment();
    for key in ["page:1", "page:2"] {
        west.step("Cache invalidation", "invalidate", &[("page:7", key)]);
    }
    west.step("Cache invalidation", "refill a list", &[("a", "west")]);
    west.redis.call(&["EVAL", rebuild, "1", "tags", "west"]);
    for command in ["MULTI", "LRANGE polled 0 -1", "DEL polled", "EXPIRE polled 9", "EXEC"] {
        west.redis.call(&words(command));
    }
    west.step("Leaderboards", "score", &[("10", "20")]);
    consume(&mut west, "used:april", "1");

    demo.ctl(&["heal"]);
    let produced = Vec::from_iter(&east.produced | &west.produced);
    eventually("every job is taken", || {
        taken.extend(take(&mut east));
        (taken.len() >= produced.len()).then_some(()).ok_or_else(|| taken.len().to_string())
    });
    taken.sort();
    assert_eq!(taken, produced);
    demo.verify_equal();
    for redis in [&mut east.redis, &mut west.redis] {
        assert_eq!(redis.call(&["EXISTS", "page:1", "page:2", "inbox"]), "0");
        assert_eq!(redis.call(&["LRANGE", "page:7", "0", "-1"]), "west b c");
        assert_eq!(redis.call(&["SMEMBERS", "tags"]), "west");
        assert_eq!(redis.call(&["LRANGE", "polled", "0", "-1"]), "job", "a lone DEL hides nothing");
        assert_eq!(redis.call(&["ZSCORE", "points", "ann"]), "20");
        assert_eq!(redis.call(&["MGET", "used:march", "used:april"]), "90 6");
        assert_eq!(redis.call(&["EXPIRETIME", "used:april"]), FAR);
    }
    demo.stop();
}
