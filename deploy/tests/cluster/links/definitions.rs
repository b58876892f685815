//! Function libraries, indexes and users in two regions, and namespaces that are created in both.

use crate::harness::{Demo, Redis, eventually, light, output_text, send};

const LIBRARY: &str = "#!lua name=lib\nredis.register_function('f', function() return 7 end)";
/// Their keys are in both groups.
const KEYS: [&str; 4] = ["a", "b", "c", "d"];

fn define(redis: &mut Redis, suffix: &str) {
    let library =
        LIBRARY.replace("lib", &format!("lib{suffix}")).replace("'f", &format!("'f{suffix}"));
    redis.call(&["FUNCTION", "LOAD", &library]);
    send(redis, &format!("FT.CREATE idx{suffix} SCHEMA t TAG"));
    send(redis, &format!("ACL SETUSER app{suffix} on >secret ~* +@all"));
}

fn becomes_usable(demo: &Demo, cluster: &str, suffix: &str) {
    let mut redis = demo.redis(cluster, 0);
    redis.becomes(&["AUTH", &format!("app{suffix}"), "secret"], "OK");
    for key in KEYS {
        redis.becomes_despite(
            &["FCALL", &format!("f{suffix}"), "1", key],
            "7",
            &["Function not found"],
        );
    }
    redis.becomes(&["FT.SEARCH", &format!("idx{suffix}"), "@t:{x}", "LIMIT", "0", "0"], "4");
}

/// Waits until the status has all these words and this exit code.
fn status_names(demo: &Demo, words: &[&str], code: i32) {
    eventually(&format!("the status names {words:?}"), || {
        let output = demo.tool(&["status"]);
        let text = output_text(&output);
        let is_so = output.status.code() == Some(code) && words.iter().all(|it| text.contains(it));
        if is_so { Ok(()) } else { Err(text) }
    });
}

fn pd_of(demo: &Demo, cluster: &str) -> String {
    demo.cluster(cluster)["pd"][0]["name"].as_str().unwrap().to_owned()
}

#[test]
fn definitions_are_named_without_the_option_and_follow_with_it() {
    let _machine = light();
    let arguments = ["--rtt", "10ms", "--nodes", "1", "--partitions", "2", "--local-definitions"];
    let demo = Demo::start(&arguments);
    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    demo.moves_home(&["namespace", "home", "default", "east"]);
    for key in KEYS {
        east.call(&["HSET", key, "t", "x"]);
    }
    send(&mut east, "ACL SETUSER ops on >east +@all");
    send(&mut west, "ACL SETUSER ops on >west +ping");
    send(&mut east, "ACL SETUSER default -flushall");
    define(&mut east, "");

    let named = [
        "user `app` (only in `east`)",
        "user `ops` (different)",
        "function library `lib` of `default` (only in `east`)",
        "index `idx` of `default` (only in `east`)",
    ];
    let steps = demo.moves_home(&["switchover", "--to", "west"])["steps"].to_string();
    assert!(named.iter().all(|it| steps.contains(it)), "{steps}");
    status_names(&demo, &named, 0);
    east.await_close();
    assert_eq!(send(&mut west, "FT._LIST"), "");
    let refused = demo.tool(&["definitions", "copy", "--from", "east"]);
    assert!(!refused.status.success() && output_text(&refused).contains("follow_definitions"));

    // Turning the option on copies what is missing, and replaces nothing.
    for cluster in ["east", "west"] {
        let pd = pd_of(&demo, cluster);
        let config = std::fs::read_to_string(demo.config(&pd)).unwrap();
        demo.ctl(&["kill", &pd]);
        std::fs::write(demo.config(&pd), format!("follow_definitions = true\n{config}")).unwrap();
        demo.ctl(&["restart", &pd]);
    }
    becomes_usable(&demo, "west", "");
    let conflicts = ["user `default` (only in `east`), user `ops` (different): neither replaces"];
    status_names(&demo, &conflicts, 1);
    assert_eq!(send(&mut demo.redis("west", 0), "AUTH ops west"), "OK");
    assert_eq!(
        demo.tool(&["definitions", "copy", "--from", "west", "opps"]).status.code(),
        Some(1)
    );
    demo.does(&["definitions", "copy", "--from", "west", "ops"]);
    demo.does(&["definitions", "copy", "--from", "east"]);
    demo.redis("east", 0).becomes(&["AUTH", "ops", "west"], "OK");
    demo.does(&["definitions", "diff"]);
    status_names(&demo, &[], 0);

    // Changes on both sides of a cut converge, and deletions follow.
    demo.ctl(&["cut", "east", "west"]);
    for line in ["FUNCTION DELETE lib", "FT.DROPINDEX idx", "ACL DELUSER app"] {
        send(&mut east, line);
    }
    send(&mut east, "ACL SETUSER ops resetpass >earlier");
    define(&mut west, "2");
    send(&mut west, "ACL SETUSER ops resetpass >later");
    demo.ctl(&["heal"]);
    becomes_usable(&demo, "east", "2");
    demo.redis("east", 0).becomes(&["AUTH", "ops", "later"], "OK");
    west.becomes(&["ACL", "USERS"], "app2 default ops");
    west.becomes(&["FT._LIST"], "idx2");
    for key in KEYS {
        eventually("the function is deleted", || match west.try_call(&["FCALL", "f", "1", key]) {
            Err(error) if error.contains("not found") => Ok(()),
            other => Err(format!("{other:?}")),
        });
    }
    assert!(
        west.try_call(&["FUNCTION", "follow", "{}"]).unwrap_err().contains("unknown subcommand")
    );
    let hash =
        send(&mut west, "ACL GETUSER app2").split(' ').find(|it| it.len() == 64).map(String::from);
    for shown in [demo.does(&["status", "--json", "--wait"]), demo.log(&pd_of(&demo, "east"))] {
        assert!(!shown.contains(hash.as_ref().unwrap()));
    }

    creates_a_namespace_in_all_regions(&demo);
    demo.stop();
}

fn creates_a_namespace_in_all_regions(demo: &Demo) {
    let line = "namespace create jobs --colocated --replicas 1 --home east --all-clusters";
    let (create, pd) = (Vec::from_iter(line.split(' ')), pd_of(demo, "west"));
    demo.ctl(&["kill", &pd]);
    let partial = demo.tool(&create);
    assert_eq!(partial.status.code(), Some(6), "{}", output_text(&partial));
    assert!(
        output_text(&partial).contains("east: jobs")
            && output_text(&partial).contains("not created in `west`")
    );
    demo.ctl(&["restart", &pd]);
    eventually("the restarted PD sees its node", || {
        let output = demo.tool(&["member", "ok-to-stop", &pd]);
        output.status.success().then_some(()).ok_or_else(|| output_text(&output))
    });
    let created = demo.does(&create);
    assert_eq!(demo.does(&create), created);
    let other = ["namespace", "create", "jobs", "--replicas", "1", "--all-clusters"];
    assert_eq!(demo.tool(&other).status.code(), Some(1));

    let (mut east, mut west) = (demo.redis("east", 0), demo.redis("west", 0));
    [&mut east, &mut west].into_iter().for_each(|it| it.becomes(&["SELECT", "jobs"], "OK"));
    east.becomes(&["SET", "k", "v"], "OK");
    east.call(&["FUNCTION", "LOAD", LIBRARY]);
    west.becomes_despite(&["FCALL", "f", "0"], "7", &["Function not found"]);
}
