//! Fuzz targets for the messages of write forwarding.

use crate::fuzz::sample::{GROUP, ORIGIN, statement};
use crate::fuzz::{sample_commands, sample_mark};
use crate::messages::forwarding::{ForwardAnswer, ForwardRequest, Step, StepOutcome};
use crate::messages::marks::EarlierWritesRequest;
use crate::messages::relay::{RelayRequest, Relayed};
use crate::messages::token::Token;
use crate::messages::transaction::{Transaction, Watch, WatchStart};
use flotilla_base::fuzz::Target;
use flotilla_protocol::resp::Reply;

pub(super) fn targets() -> Vec<Target> {
    let relays = vec![RelayRequest { peer: ORIGIN.cluster, body: "body".into() }];
    let relayed = vec![
        Relayed::Answered("body".into()),
        Relayed::Unavailable("no".into()),
        Relayed::Refused("no".into()),
        Relayed::Unknown("no".into()),
    ];
    vec![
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
    };
    let steps = vec![Step::Watch(vec!["key".into()]), Step::Transaction(Box::new(transaction))];
    vec![
        plain.clone(),
        ForwardRequest { is_resp3: true, deleter: Some("app".into()), steps, ..plain },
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
    ];
    let corpus = samples.iter().map(ForwardAnswer::encode).collect();
    Target::of_bytes("forward answer", corpus, |bytes| {
        ForwardAnswer::decode(bytes).map(|answer| answer.encode())
    })
}
