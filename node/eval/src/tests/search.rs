//! The `FT.*` commands in one group: replies, costs, and the limits on index rows.

use super::world::{World, show};
use crate::search::gather::{self, Incomplete, Results};
use crate::search::{Call, Request};
use bytes::Bytes;
use flotilla_model::index::{Catalog, rows};
use flotilla_model::keys;
use flotilla_protocol::acl::User;
use flotilla_protocol::command::Command;
use flotilla_protocol::resp::{Protocol, Reply};

/// A command whose words are separated by spaces; `~` is a space within a word.
pub(super) fn command(line: &str) -> Command {
    Command::parse(line.split(' ').map(|word| word.replace('~', " ").into()).collect()).unwrap()
}

/// Searches the index `i` in all partitions, as a user with these ACL rules.
pub(super) fn search_as(partitions: &mut [World], rules: &str, query: &str) -> String {
    let rules: Vec<&str> = rules.split(' ').collect();
    let rights = User::from_rules(&rules).unwrap().rights().to_wire();
    let command = command(&format!("FT.SEARCH i {query}"));
    let Request::Search(search) = Request::parse(&command).unwrap() else { panic!("{query}") };
    let mut results = Results::new(&search);
    for world in partitions {
        results.add(world.call(Call::Search(&command, rights.clone()))).unwrap();
    }
    show(&results.finish(Protocol::Resp2).unwrap()).replace('"', "")
}

impl World {
    fn call(&mut self, call: Call<'_>) -> Reply {
        let command = call.command();
        self.entry(|txn| crate::command(txn, &command).unwrap()).0
    }

    /// Executes an `FT.*` command as the router does in a namespace of one group.
    pub(super) fn ft_in(&mut self, protocol: Protocol, line: &str) -> Result<Reply, Incomplete> {
        let command = command(line);
        Ok(match Request::parse(&command).map_err(Incomplete::Failed)? {
            Request::Create(definition) => self.call(Call::Create(&definition)),
            Request::Drop { name, delete_hashes } => {
                let mut next = delete_hashes.then(Bytes::new);
                while let Some(from) = next.take() {
                    let definition = gather::definition(self.call(Call::Info(&name)))?;
                    if let Reply::Bulk(position) = self.call(Call::DeleteHashes(definition, from)) {
                        next = Some(position);
                    }
                }
                self.call(Call::Drop(&name))
            }
            Request::List => self.call(Call::List),
            Request::Info(name) => gather::info(vec![self.call(Call::Info(&name))], protocol)?,
            Request::Search(search) => {
                let mut results = Results::new(&search);
                results.add(self.call(Call::Search(&command, Bytes::new())))?;
                results.finish(protocol)?
            }
        })
    }

    /// The same in RESP2, as text without quotes.
    pub(super) fn ft(&mut self, line: &str) -> String {
        match self.ft_in(Protocol::Resp2, line) {
            Ok(reply) | Err(Incomplete::Failed(reply)) => show(&reply).replace('"', ""),
            Err(other) => format!("{other:?}"),
        }
    }

    pub(super) fn finish_indexing(&mut self) {
        while self.entry(|txn| crate::maintain_indexes(txn).unwrap()).0 {}
    }

    pub(super) fn index_rows(&mut self) -> Vec<(Bytes, Bytes)> {
        let range = keys::of_kind(keys::INDEX_ENTRY).start..keys::of_kind(keys::INDEX_DOCUMENT).end;
        self.entry(|txn| txn.view.scan(range, false).map(Result::unwrap).collect()).0
    }

    /// Executes many commands in few entries.
    pub(super) fn fill(&mut self, count: usize, line: impl Fn(usize) -> String) {
        for first in (0..count).step_by(500) {
            self.begin();
            (first..count.min(first + 500)).for_each(|number| drop(self.act_line(&line(number))));
            self.commit();
        }
    }
}

fn shop(synced: bool) -> World {
    let mut world = World::new(1, synced);
    world.cmd("HSET p:1 color Red,blue price 10 sku A");
    world.cmd("HSET other color red price 10");
    world.cmd("SET p:string red");
    let schema =
        "color TAG price AS cost NUMERIC SORTABLE sku TAG CASESENSITIVE rank NUMERIC NOINDEX";
    assert_eq!(
        world.ft(&format!("FT.CREATE i ON HASH PREFIX 1 p: SCORE 1.0 SCHEMA {schema}")),
        "OK"
    );
    world.cmd("HSET p:2 color red price 2.5 sku a rank 1");
    world.cmd("HSET p:3 color GRÜN price cheap rank 2");
    world
}

#[test]
fn searches_filter_sort_page_and_project() {
    for synced in [false, true] {
        let mut world = shop(synced);
        for (query, expected) in [
            ("* NOCONTENT", "[3 p:1 p:2 p:3]"),
            ("* LIMIT 0 0", "[3]"),
            ("* LIMIT 2 5", "[3 p:3 {color=GRÜN price=cheap rank=2}]"),
            ("@color:{RED|blue} RETURN 0", "[2 p:1 p:2]"),
            ("@color:{grü*} NOCONTENT", "[1 p:3]"),
            ("@sku:{a} RETURN 5 cost sku AS s none", "[1 p:2 {cost=2.5 s=a}]"),
            ("@color:{red}~@cost:[(2.5~+inf] NOCONTENT", "[1 p:1]"),
            ("-@cost:[-inf~inf] NOCONTENT", "[1 p:3]"),
            ("@sku:{A}|@cost<$max PARAMS 2 max 3 NOCONTENT DIALECT 2", "[2 p:1 p:2]"),
            ("* NOCONTENT SORTBY cost", "[3 p:2 p:1 p:3]"),
            ("* NOCONTENT SORTBY rank DESC", "[3 p:3 p:2 p:1]"),
            ("* NOCONTENT FILTER cost 3 10", "[1 p:1]"),
            ("@color:{red} NOCONTENT INKEYS 3 p:2 p:3 other", "[1 p:2]"),
            ("*~@size:{x}", "ERR field 'size' at offset 2 is not in the index's schema"),
            ("@cost:{1}", "ERR field 'cost' at offset 0 is NUMERIC: write @field:[min max]"),
            ("@rank==1", "ERR field 'rank' at offset 0 is NOINDEX, so it can only be sorted by"),
            ("* SORTBY size", "ERR field 'size' in SORTBY is not in the index's schema"),
        ] {
            assert_eq!(world.ft(&format!("FT.SEARCH i {query}")), expected, "{query}");
        }
        let resp3 = world.ft_in(Protocol::Resp3, "FT.SEARCH i @sku:{a} RETURN 1 sku").unwrap();
        let results =
            r#"results=[{id="p:2" extra_attributes={"sku"="a"} values=[]}] total_results=1"#;
        assert!(show(&resp3).contains(results), "{resp3:?}");
        assert!(world.ft("FT.INFO i").contains(" num_docs=3 num_records=16 "));
        assert_eq!(world.ft("FT.SEARCH none *"), "Unknown");
        assert_eq!(world.ft("FT.CREATE i SCHEMA x TAG"), "Index already exists");
    }
}

#[test]
fn hashes_with_the_same_number_of_other_fields_are_returned_whole() {
    for synced in [false, true] {
        let mut world = World::new(1, synced);
        world.ft("FT.CREATE i SCHEMA b TAG a TAG a AS again NUMERIC");
        for fields in ["1 b 1 a 2", "2 a 3 c 4", "3 a 5 c 6", "4 a 7 b 8 c 9", "5 a 0 b 1 c 2 d 3"]
        {
            world.cmd(&format!("HSET {fields}"));
        }
        world.cmd("HPEXPIREAT 5 50 FIELDS 1 b");
        let expected = "[5 1 {a=2 b=1} 2 {a=3 c=4} 3 {a=5 c=6} 4 {a=7 b=8 c=9} 5 {a=0 c=2 d=3}]";
        assert_eq!(world.at(50).ft("FT.SEARCH i *"), expected);
    }
}

#[test]
fn dropping_an_index_leaves_no_row_and_with_dd_none_of_its_hashes() {
    for (synced, option, left) in [(false, "", "3"), (false, " DD", "2"), (true, " DD", "2")] {
        let mut world = shop(synced);
        world.fill(1500, |key| format!("HSET p:many{key} color red price {key}"));
        assert_eq!(world.ft(&format!("FT.DROPINDEX i{option}")), "OK");
        assert_eq!(world.index_rows(), []);
        assert_eq!(world.cmd("EXISTS p:1 other p:string"), left);
        assert_eq!(world.ft("FT._LIST"), "[]");
    }
}

#[test]
fn a_query_on_two_fields_reads_few_rows_however_many_match_each_field() {
    let mut world = World::new(1, false);
    let line = |key: usize| {
        let (a, b, even) = (key % 31, key % 29, key % 2);
        format!("HSET {key} a {a} b {b} n {key} even {even} all x late {}", key % 300)
    };
    world.fill(9000, line);
    world.ft("FT.CREATE i SCHEMA a TAG b TAG n NUMERIC even NUMERIC all TAG late TAG");
    assert_eq!(world.ft("FT.SEARCH i *"), "Building");
    world.finish_indexing();
    for (query, total, rows_max) in [
        ("@b:{20}~@a:{20}", 10, 20),
        ("@all:{x}~@n:[100~109]", 10, 20),
        ("@even:[0~1]~@n:[(4000~4010]", 10, 70),
        ("@all:{x}~@late:{7}", 30, 300),
        ("*", 9000, 20),
    ] {
        let reply = world.ft(&format!("FT.SEARCH i {query} NOCONTENT"));
        assert!(reply.starts_with(&format!("[{total} ")), "{query}: {reply}");
        assert!(world.rows_read <= rows_max, "{query} read {} rows", world.rows_read);
    }
}

#[test]
fn a_large_merge_defers_its_index_rows_and_is_searchable_at_once() {
    let (mut east, mut west) = (World::new(1, true), World::new(2, true));
    west.ft("FT.CREATE i SCHEMA t TAG");
    let tags: Vec<String> = (0..200).map(|tag| tag.to_string()).collect();
    let (padding, tags) = ("k".repeat(200), tags.join(","));
    east.fill(200, |key| format!("HSET {padding}{key} t {tags}"));
    let state = east.state();
    west.clock = east.clock;
    let bytes =
        west.entry(|txn| crate::remote(txn, &state).map(|_| txn.view.log_bytes())).0.unwrap();
    assert!(bytes < 5 << 20, "an entry of {bytes} bytes");
    let deferred = |world: &World| world.rows.range(rows::all_deferred()).count();
    assert!(deferred(&west) > 50);
    assert_eq!(west.ft("FT.SEARCH i @t:{7} LIMIT 0 0"), "[200]");
    west.finish_indexing();
    assert_eq!((deferred(&west), west.ft("FT.SEARCH i @t:{7} LIMIT 0 0")), (0, "[200]".into()));
}

#[test]
fn a_group_adopts_only_a_later_catalog_and_rebuilds_what_differs() {
    let (mut first, mut other) = (World::new(1, false), World::new(1, false));
    other.cmd("HSET k a x b y");
    let mut share = |lines: &[&str]| {
        lines.iter().for_each(|line| assert_eq!(first.ft(line), "OK"));
        let Reply::Bulk(catalog) = first.call(Call::Share) else { panic!("a catalog") };
        catalog
    };
    let old = share(&["FT.CREATE i SCHEMA a TAG"]);
    let new = share(&["FT.DROPINDEX i", "FT.CREATE i SCHEMA b TAG"]);
    other.call(Call::Adopt(old.clone()));
    let name = Bytes::from("i");
    let answers = vec![first.call(Call::Info(&name)), other.call(Call::Info(&name))];
    assert_eq!(gather::info(answers, Protocol::Resp2), Err(Incomplete::Differs));
    other.call(Call::Adopt(new.clone()));
    other.call(Call::Adopt(old));
    assert_eq!(other.rows[&Catalog::ROW], new);
    assert_eq!(other.ft("FT.SEARCH i @b:{x} NOCONTENT"), "[0]");
    assert_eq!(other.ft("FT.SEARCH i @b:{y} NOCONTENT"), "[1 k]");
}

#[test]
fn a_search_that_sees_an_expiry_asks_for_a_tick() {
    let mut world = shop(false);
    world.cmd("PEXPIREAT p:1 50");
    assert_eq!(world.at(50).ft("FT.SEARCH i @color:{blue}"), "[0]");
    assert!(world.needs_tick);
    world.entry(|txn| crate::expire_due(txn, 10).unwrap());
    assert!(world.index_rows().iter().all(|(row, _)| !row.ends_with(b"p:1")));
}
