//! Fuzz targets for the rules of `ACL SETUSER` and for the wire form of rights.

use super::{Rights, User};
use bytes::Bytes;
use flotilla_base::codec::DecodeError;
use flotilla_base::fuzz::Target;

/// Users that show every kind of rule. A line feed separates the arguments.
const SAMPLES: [&str; 4] = [
    "on\nnopass\nrequirepass\nallkeys\nallchannels\nallcommands",
    "reset\non\n>secret\n~app:*\n%R~shared:[a-z]?\n%W~log:*\n&news.*\n+@read\n-keys\n+config|get",
    "off\nskip-sanitize-payload\n+@all\n-@dangerous\n-select\n+select|0\n-debug\n(%RW~a\n+set)",
    "on\nnamespaces=0,jobs-*\ndefault-namespace=jobs-1\n(~b* &c +@hash -hdel)\n()",
];

fn read(bytes: &[u8]) -> Result<User, DecodeError> {
    let rules: Vec<&[u8]> = bytes.split(|byte| *byte == b'\n').collect();
    User::from_rules(&rules).map_err(|_| DecodeError { expected: "valid ACL rules", offset: 0 })
}

/// The fuzz targets for rules and for encoded rights.
pub fn targets() -> Vec<Target> {
    let user = |sample: &&str| read(sample.as_bytes()).expect("the samples are valid");
    let wire = SAMPLES.iter().map(|sample| user(sample).rights().to_wire()).collect();
    let rules = SAMPLES.iter().map(user).collect();
    let written = |user: &User| Bytes::from(user.rules().join("\n"));
    vec![
        Target::new("ACL rules", rules, |bytes| read(bytes), written),
        Target::of_bytes("ACL rights", wire, |bytes| Ok(Rights::from_wire(bytes)?.to_wire())),
    ]
}
