//! Fuzz targets for the messages of write forwarding.

use crate::fuzz::sample::{GROUP, ORIGIN, statement};
use crate::fuzz::{sample_commands, sample_mark};
use crate::messages::forward_frame::{
    DetourNotice, Frame, FrameAnswer, Marks, MarksVersion, OnDetour,
};
use crate::messages::forwarding::{ForwardAnswer, ForwardRequest, Step, StepOutcome};
use crate::messages::marks::{
    BacklogDelay, BacklogRequest, EarlierWritesRequest, LedMarks, MarksRequest,
};
use crate::messages::recorded::{RecordedAsk, Recording, ReplyAddress, ReplyLookup, ReplyQuery};
use crate::messages::relay::{RelayRequest, Relayed};
use crate::messages::sync::Answer;
use crate::messages::token::Token;
use crate::messages::transaction::{Ask, AskRequest, Transaction, Watch, WatchStart};
use flotilla_base::fuzz::Target;
use flotilla_protocol::resp::Reply;
use flotilla_topology::ids::NamespaceId;
use flotilla_topology::slot::Slot;

pub(super) fn targets() -> Vec<Target> {
    let relays = vec![RelayRequest { peer: ORIGIN.cluster, body: "body".into() }];
    let relayed = vec![
        Relayed::Answered("body".into()),
        Relayed::Unavailable("no".into()),
        Relayed::Refused("no".into()),
        Relayed::Unknown("no".into()),
    ];
    let mut all = vec![
        Target::new("relay request", relays, RelayRequest::decode, RelayRequest::encode),
        Target::new("relay answer", relayed, Relayed::decode, Relayed::encode),
        Target::new("forward request", requests(), ForwardRequest::decode, ForwardRequest::encode),
        answers(),
        Target::new(
            "earlier writes request",
            vec![EarlierWritesRequest { group: GROUP, home: statement().home }],
            |b| EarlierWritesRequest::decode(b),
            EarlierWritesRequest::encode,
        ),
    ];
    all.extend(recorded_replies());
    all.extend(frames());
    all
}

fn frames() -> [Target; 7] {
    let version = MarksVersion { series: 7, number: 300 };
    let detour = Some(OnDetour { has_users: true });
    let notice = DetourNotice { namespace: NamespaceId(3), home: statement().home, is_trial: true };
    let frame = Frame { requests: requests(), hold_ms: Some(4000), detour, arrived: vec![version] };
    let token = Token { origin: ORIGIN, namespaces: vec![("jobs".into(), vec![sample_mark()])] };
    let outcomes = vec![StepOutcome::Final(Reply::Ok)];
    let answer = FrameAnswer {
        answers: vec![
            ForwardAnswer::Executed { outcomes, token: None },
            ForwardAnswer::NeedsBodies,
        ],
        marks: Some(Marks { version: Some(version), changed: Some(token) }),
        has_fenced: true,
    };
    let backlog = BacklogRequest { peer: ORIGIN.cluster, namespace: NamespaceId(300) };
    let delay = Answer::Done(BacklogDelay { ms: 300 });
    let groups = MarksRequest { groups: vec![GROUP] };
    let marks = Answer::Done(LedMarks { marks: vec![sample_mark()] });
    [
        Target::new("forward frame", vec![frame], Frame::decode, Frame::encode),
        Target::of_bytes("frame answer", vec![answer.encode()], |bytes| {
            FrameAnswer::decode(bytes).map(|answer| answer.encode())
        }),
        Target::new(
            "backlog request",
            vec![backlog],
            |b| BacklogRequest::decode(b),
            BacklogRequest::encode,
        ),
        Target::new(
            "detour notice",
            vec![notice],
            |b| DetourNotice::decode(b),
            DetourNotice::encode,
        ),
        Target::new("backlog delay", vec![delay], |b| Answer::decode(b), Answer::encode),
        Target::new(
            "marks request",
            vec![groups],
            |b| MarksRequest::decode(b),
            MarksRequest::encode,
        ),
        Target::new("led marks", vec![marks], |b| Answer::decode(b), Answer::encode),
    ]
}

fn recorded_replies() -> [Target; 4] {
    let address = ReplyAddress { cluster: ORIGIN.cluster, slot: Slot(5), id: 7 };
    let home = statement().home;
    let request = AskRequest { group: GROUP, ask: Ask::Transact(Transaction::default()) };
    let ask = RecordedAsk { recording: Recording { address, home, is_command: false }, request };
    let query = ReplyQuery { group: GROUP, id: 7, age_ms: 9, successor: Some(home) };
    let lookups = [ReplyLookup::Applied("ok".into()), ReplyLookup::Absent, ReplyLookup::Undecided];
    [
        Target::new(
            "reply address",
            vec![address],
            |b| ReplyAddress::decode(b),
            ReplyAddress::encode,
        ),
        Target::new("recorded ask", vec![ask], RecordedAsk::decode, RecordedAsk::encode),
        Target::new("reply query", vec![query], |b| ReplyQuery::decode(b), ReplyQuery::encode),
        Target::new(
            "reply lookup",
            lookups.map(Answer::Done).into(),
            |b| Answer::decode(b),
            Answer::encode,
        ),
    ]
}

fn requests() -> Vec<ForwardRequest> {
    let set = sample_commands().swap_remove(1);
    let since = WatchStart { term: 3, run: 4, change: 5, end_ms: 6 };
    let watches = vec![Watch { group: GROUP, key: "key".into(), since }];
    let transaction = Transaction { watches, then: vec![set.clone()], ..Transaction::default() };
    let plain = ForwardRequest {
        namespace: "jobs".into(),
        home: statement().home,
        is_resp3: false,
        deleter: None,
        steps: vec![Step::Command(set)],
        reply_id: Some(7),
    };
    let steps = vec![Step::Watch(vec!["key".into()]), Step::Transaction(Box::new(transaction))];
    vec![
        plain.clone(),
        ForwardRequest {
            is_resp3: true,
            deleter: Some("app".into()),
            steps,
            reply_id: None,
            ..plain
        },
    ]
}

/// Compares bytes rather than values, because a reply may be NaN.
fn answers() -> Target {
    let token = Token { origin: ORIGIN, namespaces: vec![("jobs".into(), vec![sample_mark()])] };
    let resend = StepOutcome::Resend(Reply::error("TRYAGAIN"));
    let samples = [
        ForwardAnswer::Executed {
            outcomes: vec![StepOutcome::Final(Reply::Ok)],
            token: Some(token),
        },
        ForwardAnswer::Executed { outcomes: vec![resend], token: None },
        ForwardAnswer::NeedsBodies,
        ForwardAnswer::Unrecordable,
    ];
    let corpus = samples.iter().map(ForwardAnswer::encode).collect();
    Target::of_bytes("forward answer", corpus, |bytes| {
        ForwardAnswer::decode(bytes).map(|answer| answer.encode())
    })
}
