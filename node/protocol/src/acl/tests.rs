//! Tests of rules and of the checks that follow from them.

use super::*;
use crate::command::{Command, Flags, TABLE};
use bytes::Bytes;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

fn words(text: &str) -> Vec<&str> {
    text.split(' ').collect()
}

fn user(rules: &str) -> User {
    User::from_rules(&words(rules)).unwrap()
}

fn command(text: &str) -> Command {
    Command::parse(text.split(' ').map(|word| Bytes::from(word.to_owned())).collect()).unwrap()
}

/// Asserts which of the comma-separated commands a user may execute.
#[track_caller]
fn assert_rights(rules: &str, allowed: &str, denied: &str) {
    let user = user(rules);
    for rights in [user.rights().clone(), Rights::from_wire(&user.rights().to_wire()).unwrap()] {
        for (commands, is_allowed) in [(allowed, true), (denied, false)] {
            for text in commands.split_terminator(", ") {
                assert_eq!(rights.check(&command(text)).is_ok(), is_allowed, "{rules}: {text}");
            }
        }
    }
}

#[test]
fn rules_for_what_only_later_servers_have_are_dropped() {
    let later = "-hotkeys +hotkeys|get -commandlog -client|capa -@array +VADD -@json alldbs";
    assert_eq!(user(&format!("+@all {later} (alldbs)")).rules(), user("+@all ()").rules());
    assert_eq!(user("namespaces=1 alldbs").rules(), user("namespaces=1").rules());
    for (rule, why) in
        [("-hotkey", "Unknown"), ("db=0", "namespaces="), ("resetdbs", "namespaces=")]
    {
        assert!(User::from_rules(&[rule]).unwrap_err().to_string().contains(why), "{rule}");
    }
}

#[test]
fn later_command_rules_override_earlier_ones() {
    assert_rights("~* +@string -set", "get a, incr a, auth x, quit", "set a 1, hget a f, ping");
    assert_rights("~* -set +@string", "set a 1", "del a");
    assert_rights("~* +@all -@write +del", "get a, del a", "set a 1, txn if a exists then");
    assert_rights("+@all -@dangerous", "client id, ping", "client list, keys *, config get x");
    assert_rights("+client -client|id", "CLIENT LIST", "client ID");
    assert_rights("+config|get", "config get x", "config set a b, config nonsense");
    assert_rights("+select|0 +select|jobs", "select 0, select jobs", "select 1");
    assert_rights("+select|0 -@connection", "", "select 0");
    assert_rights("+@all -shutdown -module|load +debug|sleep", "ping", "get a");
}

#[test]
fn each_key_needs_the_right_for_what_is_done_to_it() {
    assert_rights(
        "+@all ~both* %R~r* %W~w*",
        "get r, set w 1, strlen w, exists r w, copy r w, lmove both w left left, del w, \
         sunionstore w r both, zunionstore w 1 r, bitfield r get u8 0, set both 1 get, \
         sort r store w, object encoding w, bitop and w r, delex w",
        "get w, set r 1, strlen x, mget r x, copy w both, copy both r, lmove w both left left, \
         set w 1 get, set w 1 ifeq 0, incr w, getdel w, lpop r, rename r w, zunionstore r 1 both, \
         bitfield r set u8 0 1, sort r store r, object encoding x, cas w a b, delex w ifeq 1, \
         georadius r 0 0 1 m store r, watch x",
    );
}

#[test]
fn no_write_is_possible_with_read_rights_alone() {
    let rights = user("+@all %R~*");
    // These write only with further arguments.
    let optional = ["bitfield", "georadius", "georadiusbymember", "sort", "txn", "xreadgroup"];
    for spec in
        TABLE.iter().filter(|spec| spec.flags.has(Flags::WRITE) && !optional.contains(&spec.name))
    {
        let mut args = vec![Bytes::from_static(b"1"); usize::from(spec.arity.unsigned_abs())];
        args[0] = Bytes::from_static(spec.name.as_bytes());
        let command = Command { spec, args };
        let has_keys = command.keys().next().is_some();
        assert!(!has_keys || rights.rights().check(&command).is_err(), "{}", spec.name);
    }
}

#[test]
fn rights_cover_the_keys_of_streams_scripts_and_containers() {
    assert_rights(
        "+@all ~a %R~r %W~w",
        "xread count 1 streams a r 0 0, xadd w * f v, xgroup create w g $, xinfo stream r, \
         eval x 1 a b, eval_ro x 1 r, fcall f 0 b, memory usage w, hexpire w 1 fields 1 f, \
         httl r fields 1 f, move a 1, migrate h 1 a 0 0, xgroup help",
        "xread streams a b 0 0, xreadgroup group g c streams b >, xgroup destroy r g, \
         xinfo groups w, xclaim w g c 0 1, eval x 1 r, evalsha_ro x 1 w, memory usage b, \
         hgetex w fields 1 f, hgetdel r fields 1 f, move w 1, migrate h 1 r 0 0",
    );
}

#[test]
fn commands_that_share_an_id_have_rights_of_their_own() {
    let (first, later) = ("xdel s 1, msetnx a 1", "xdelex s ids 1 1, msetex 1 a 1");
    assert_rights("~* +xdel +msetnx", first, later);
    assert_rights("~* +xdelex +msetex", later, first);
    assert_rights("~* +@stream -xdelex", "xackdel s g ids 1 1", later);
    assert_rights("+@string %W~a*", "msetex 2 a1 x a2 y ex 1", "msetex 2 a1 a2 b a3");
}

#[test]
fn channels_are_checked_but_unsubscribing_is_free() {
    assert_rights(
        "+@all &a*",
        "publish a1 m, spublish a1 m, subscribe a1 a2, ssubscribe a1, psubscribe a*, \
         unsubscribe b, sunsubscribe b",
        "publish b m, spublish b m, subscribe a1 b, ssubscribe b, psubscribe a1*",
    );
}

#[test]
fn a_limit_on_namespaces_excludes_the_administration_of_the_node() {
    assert_rights(
        "+@all ~* &* namespaces=a",
        "client list, config get x, config set notify-keyspace-events KEA, acl whoami, info",
        "monitor, slowlog get, acl setuser u allnamespaces, acl list, client kill id 1, \
         client pause 1, config set notify-keyspace-events KEA requirepass x",
    );
}

#[test]
fn requests_with_too_few_arguments_are_checked_by_name() {
    for (rules, is_allowed) in [("+@all namespaces=a", true), ("~* &*", false)] {
        for name in ["sort", "publish", "bitfield", "flotilla", "config"] {
            let spec = crate::command::lookup(name.as_bytes()).unwrap();
            let checked = user(rules).rights().check(&Command { spec, args: vec![name.into()] });
            assert_eq!(checked.is_ok(), is_allowed, "{name}");
        }
    }
}

#[test]
fn a_new_user_may_only_log_in_and_leave() {
    for spec in TABLE {
        let args = vec![Bytes::from_static(b"1"); usize::from(spec.arity.unsigned_abs())];
        let allowed = User::default().rights().check(&Command { spec, args }).is_ok();
        assert_eq!(allowed, spec.flags.has(Flags::NO_AUTH), "{}", spec.name);
    }
}

#[test]
fn commands_that_read_unnamed_keys_need_the_right_to_read_all() {
    let unnamed = "sort a by w_*, sort_ro a get #, sort a limit 0 1 get x, flotilla conflicts";
    assert_rights(
        "+@all ~a ~get",
        "sort a by nosort, sort a store get alpha, sort a by get",
        unnamed,
    );
    assert_rights("+@all %R~*", unnamed, "sort a by w_* store a");
    assert_rights("+@all ~a (+get ~*)", "get b", unnamed);
}

#[test]
fn the_rights_of_a_script_caller_are_decoded_once() {
    let patterns: Vec<String> = (0..500).map(|number| format!("~{number}:*")).collect();
    let decode = |patterns: &[String]| {
        let wire = user(&format!("+@all {}", patterns.join(" "))).rights().to_wire();
        Rights::from_wire_cached(&wire).unwrap()
    };
    let first = decode(&patterns);
    assert!(std::sync::Arc::ptr_eq(&first, &decode(&patterns)));
    assert!(first.check(&command("get 499:a")).is_ok());
    assert!(decode(&patterns[..499]).check(&command("get 499:a")).is_err());
}

#[test]
fn one_selector_must_allow_the_whole_command() {
    assert_rights("+mget ~a (+mget +set ~b)", "mget a, mget b, set b 1", "mget a b, set a 1");
    let denied = user("+get ~a (+set ~b)").rights().check(&command("set c 1"));
    assert_eq!(denied, Err(Denied::Key("c".into())));
}

#[test]
fn channel_patterns_of_subscriptions_must_match_literally() {
    let user = user("&news.* (&alerts)");
    let allows = |channel: &str, pattern| user.rights().allows_channel(channel.as_bytes(), pattern);
    assert!(allows("news.a", false) && allows("alerts", false) && allows("news.*", true));
    assert!(!allows("other", false) && !allows("news.a*", true) && !allows("*", true));
}

#[test]
fn namespace_rules_replace_the_list() {
    let allowed = |rules: &str| {
        let user = user(rules);
        ["default", "1", "jobs-a"].map(|ns| user.rights().check_namespace(ns.as_bytes()).is_ok())
    };
    assert_eq!(allowed("on"), [true; 3]);
    assert_eq!(allowed("namespaces=0,jobs-*"), [true, false, true]);
    assert_eq!(allowed("namespaces=0 namespaces=1"), [false, true, false]);
    assert_eq!(allowed("namespaces="), [false; 3]);
    assert_eq!(allowed("namespaces=1 allnamespaces"), [true; 3]);
    assert!(!user("~* &* +@all namespaces=1").rights().is_unrestricted());
    assert!(user("~* &* +@all namespaces=*").rights().is_unrestricted());
}

#[test]
fn the_default_user_keeps_the_configured_password_until_a_rule_removes_it() {
    let configured = Some(PasswordHash::of(b"file"));
    let accepted = |rules: &str, on_node| {
        let user = User::initial(DEFAULT_USER).with_rules(&words(rules), configured).unwrap();
        let user = User::from_rules(&user.rules()).unwrap().on_node(on_node);
        ["file", "new", "other"].map(|password| user.accepts(PasswordHash::of(password.as_bytes())))
    };
    assert_eq!(accepted("-keys", configured), [true, false, false]);
    assert_eq!(accepted("-keys", None), [true; 3]);
    assert_eq!(accepted(">new", configured), [true, true, false]);
    assert_eq!(accepted(">new", None), [false, true, false]);
    assert_eq!(accepted(">new <new", None), [false; 3]);
    assert_eq!(accepted("<file", configured), [false; 3]);
    assert_eq!(accepted("resetpass >new", configured), [false, true, false]);
    assert_eq!(accepted("resetpass requirepass", configured), [true, false, false]);
    assert_eq!(accepted("nopass", configured), [true; 3]);
    assert_eq!(accepted("off", configured), [false; 3]);
}

#[test]
fn rules_are_stored_in_a_fixed_form_without_the_password() {
    let user = user("on >abc %R~a %W~a %R~b &c +get +@hash -GET namespaces=0,x (+set ~d)");
    let hash = "#ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
    let expected = "~a %R~b resetchannels &c -@all +@hash -get namespaces=default,x \
                    (~d resetchannels -@all +set)";
    assert_eq!(user.rules().join(" "), format!("on {hash} {expected}"));
    assert!(!format!("{user:?}").contains("186"), "the hash's first byte is in a debug form");
}

#[test]
fn the_wire_form_has_golden_bytes() {
    assert_eq!(user("~* &* +@all").rights().to_wire(), Bytes::new());
    assert_eq!(
        user("~a &* +get").rights().to_wire(),
        &b"\x01\x04\x02~a\x02&*\x05-@all\x04+get"[..]
    );
    for bad in [&b"\x02\x00"[..], b"\x01\x01\x05+nope", b"\x01\x00\x00", b"\x01\x01"] {
        assert!(Rights::from_wire(bad).is_err(), "{bad:?}");
    }
}

#[test]
fn bad_rules_are_named_with_their_cause() {
    let error = |rules: &[&[u8]]| User::from_rules(rules).unwrap_err().to_string();
    for (rule, cause) in [
        (&b"foo"[..], "Syntax error"),
        (b"(on)", "Syntax error"),
        (b"(namespaces=a)", "Syntax error"),
        (b"%X~a", "Syntax error"),
        (b"~a b", "Syntax error"),
        (b"+", "Unknown command"),
        (b"+@foo", "Unknown command"),
        (b"+config|foo", "Unknown command"),
        (b"-get|x", "Unknown command"),
        (b"+config|get|x", "first-arg"),
        (b"#ABC", "64 characters"),
        (b"<x", "does not exist"),
        (b"~\xff", "UTF-8"),
        (b"default-namespace=a*", "namespace name"),
        (b"(+get", "Unmatched parenthesis"),
    ] {
        assert!(error(&[rule]).contains(cause), "{}", error(&[rule]));
    }
    assert!(error(&[&b"()"[..]; 64]).contains("The limit is 64 selectors"));
    assert!(error(&[&[b'~'; 70_000]]).contains("65536 bytes"));
    assert!(user_name(b"a\nb").is_err() && user_name(&[b'a'; 257]).is_err());
}

fn rule() -> impl Strategy<Value = String> {
    const WORDS: &str = "on off nopass resetpass requirepass reset >a >b <a allkeys resetkeys ~* \
        ~a* %R~* %W~* %R~a* %W~b) &* &a resetchannels +@all -@all +@read -@read +@connection \
        -@slow +get -get +set +select -select +select|0 +select|a) +client -client +client|id \
        -client|id -debug +debug|x (+get (~b* +set) () clearselectors namespaces=a,0 namespaces= \
        allnamespaces default-namespace=a skip-sanitize-payload";
    prop::sample::select(words(WORDS)).prop_map(str::to_owned)
}

/// The user that results from the rules that are valid in their place.
fn built(rules: &[String]) -> User {
    rules
        .chunks(2)
        .fold(User::default(), |user, pair| user.clone().with_rules(pair, None).unwrap_or(user))
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(7), ..ProptestConfig::default() })]

    #[test]
    fn stored_rules_give_the_same_user(rules in prop::collection::vec(rule(), 0..40)) {
        let user = built(&rules);
        prop_assert_eq!(&User::from_rules(&user.rules()).unwrap(), &user);
        let sent = Rights::from_wire(&user.rights().to_wire()).unwrap();
        prop_assert!(sent == *user.rights() || user.rights().is_unrestricted());
    }

    #[test]
    fn reset_forgets_all_earlier_rules(rules in prop::collection::vec(rule(), 0..20)) {
        prop_assert_eq!(built(&rules).with_rules(&["reset"], None).unwrap(), user("reset"));
    }

    #[test]
    fn any_bytes_are_refused_or_stored_faithfully(
        start in prop::sample::select(vec!["", "~", "%R", "&", "+", "-@", "(", "#", "+get|"]),
        rest in prop::collection::vec(prop_oneof![any::<u8>(), 32u8..127], 0..8),
    ) {
        if let Ok(user) = User::from_rules(&[[start.as_bytes(), &rest].concat()]) {
            prop_assert_eq!(User::from_rules(&user.rules()).unwrap(), user);
        }
    }
}

#[test]
fn a_clean_is_dangerous_and_needs_the_right_to_write_its_whole_prefix() {
    let all = "flotilla clean allkeys";
    for rules in ["~* +@keyspace", "~* +@write", "%W~* +flotilla|clean"] {
        assert_rights(rules, all, "");
    }
    for rules in ["~* +@read", "~* +@all -@dangerous", "%R~* +@all", "~?* +@all"] {
        assert_rights(rules, "", all);
    }
    assert_rights(
        "+@all ~job:* ~t?:* ~exact ~star\\* %R~log:*",
        "flotilla clean prefix job:, FLOTILLA CLEAN PREFIX job:7 DRYRUN, flotilla clean prefix t1:",
        "flotilla clean prefix job, flotilla clean prefix exact, flotilla clean prefix star*, \
         flotilla clean prefix log:, flotilla clean allkeys job:, flotilla clean prefix",
    );
}
