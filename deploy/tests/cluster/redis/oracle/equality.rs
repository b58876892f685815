//! Compares two replies as strictly as a step asks.

use super::steps::How;
use crate::harness::Reply;

impl Reply {
    /// Whether two replies are the same as far as a step wants it.
    pub fn same(&self, other: &Reply, how: How) -> bool {
        match how {
            How::Exact => self == other,
            How::AnyOrder => self.sorted(1) == other.sorted(1),
            How::Pairs => self.sorted(2) == other.sorted(2),
            How::Floats => self.floats() == other.floats(),
            How::Shape => self.shape() == other.shape(),
            How::Near(far) => self.near(other, far),
        }
    }

    /// Elements in an order of their own, so many of them together; what is nested in elements as well.
    fn sorted(&self, together: usize) -> Reply {
        let Reply::Nested(kind, elements) = self else { return self.clone() };
        let elements: Vec<Reply> =
            elements.iter().map(|element| element.sorted(together)).collect();
        // A list of pairs has them together already.
        let nested = elements.iter().all(|element| matches!(element, Reply::Nested(..)));
        let together = match kind {
            b'%' | b'|' => 2,
            _ if nested => 1,
            _ => together,
        };
        let mut parts: Vec<Vec<Reply>> = elements.chunks(together).map(<[_]>::to_vec).collect();
        parts.sort();
        Reply::Nested(*kind, parts.concat())
    }

    /// With floats as Rust writes them.
    fn floats(&self) -> Reply {
        let float = |text: &[u8]| std::str::from_utf8(text).ok()?.parse::<f64>().ok();
        match self {
            Reply::Text(kind, text) => match float(text) {
                Some(value) => Reply::Text(*kind, value.to_string().into_bytes()),
                None => self.clone(),
            },
            Reply::Line(line) => match line.strip_prefix(b",").and_then(float) {
                Some(value) => Reply::Line(format!(",{value}").into_bytes()),
                None => self.clone(),
            },
            Reply::Nested(kind, elements) => {
                Reply::Nested(*kind, elements.iter().map(Reply::floats).collect())
            }
            Reply::Closed => Reply::Closed,
        }
    }

    /// What is left without numbers and texts. Errors and statuses are no values: they stay.
    fn shape(&self) -> Reply {
        match self {
            Reply::Line(line) if line.starts_with(b":") || line.starts_with(b",") => {
                Reply::Line(line[..1].to_vec())
            }
            Reply::Text(kind, _) => Reply::Text(*kind, Vec::new()),
            Reply::Nested(kind, elements) => {
                Reply::Nested(*kind, elements.iter().map(Reply::shape).collect())
            }
            other => other.clone(),
        }
    }

    fn near(&self, other: &Reply, far: i64) -> bool {
        match (self, other) {
            (Reply::Nested(a, mine), Reply::Nested(b, theirs)) => {
                let mut pairs = mine.iter().zip(theirs);
                a == b && mine.len() == theirs.len() && pairs.all(|(a, b)| a.near(b, far))
            }
            _ => match (self.integer(), other.integer()) {
                // Below 0 a number says that there is none.
                (Some(a), Some(b)) if a >= 0 && b >= 0 => a.abs_diff(b) <= far.unsigned_abs(),
                _ => self == other,
            },
        }
    }

    fn integer(&self) -> Option<i64> {
        let Reply::Line(line) = self else { return None };
        std::str::from_utf8(line.strip_prefix(b":")?).ok()?.parse().ok()
    }
}

#[test]
fn replies_are_the_same_as_far_as_a_step_wants_it() {
    let text = |text: &str| Reply::Text(b'$', text.into());
    let line = |text: &str| Reply::Line(text.into());
    let list = |names: &[&str]| Reply::Nested(b'*', names.iter().map(|name| text(name)).collect());
    let same = |a: &Reply, b: &Reply| {
        let all = [How::Exact, How::AnyOrder, How::Pairs, How::Shape, How::Near(5)];
        all.map(|how| a.same(b, how))
    };
    let short = Reply::Nested(b'*', vec![text("0.1"), line(",1e5")]);
    let long = Reply::Nested(b'*', vec![text("0.10000000000000001"), line(",100000")]);
    assert!(short.same(&long, How::Floats) && !short.same(&long, How::Exact));
    assert!(
        !text("0.1").same(&text("0.2"), How::Floats) && !text("a").same(&text("b"), How::Floats)
    );
    let pairs = list(&["a", "1", "b", "2"]);
    assert_eq!(same(&pairs, &pairs), [true; 5]);
    assert_eq!(same(&pairs, &list(&["b", "2", "a", "1"])), [false, true, true, true, false]);
    assert_eq!(same(&pairs, &list(&["b", "1", "a", "2"])), [false, true, false, true, false]);
    assert_eq!(same(&pairs, &list(&["b", "1", "a"])), [false; 5]);
    assert_eq!(same(&line(":7"), &line(":9")), [false, false, false, true, true]);
    assert_eq!(same(&line(":7"), &line(":-1")), [false, false, false, true, false]);
    assert_eq!(same(&line("-ERR a"), &line("-ERR b")), [false; 5]);
    assert_eq!(same(&line("$-1"), &line("*-1")), [false; 5]);
}
