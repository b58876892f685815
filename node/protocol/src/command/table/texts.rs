//! Texts that several rows share, for `complexity` and `between_clusters`.

pub(super) const OWN_INDEXES: &str = "indexes reach other clusters only with `follow_definitions`";
pub(super) const SCRIPTED: &str = "its writes arrive elsewhere as one unit, and each is merged as \
    if it came alone; what it checks holds in this cluster only";
pub(super) const LOCAL: &str = "reads what this cluster has merged so far";
pub(super) const LATER: &str = "the later write wins";
pub(super) const LATER_FIELD: &str = "field by field, the later write wins";
pub(super) const FIELD_EXPIRY: &str = "field by field, the later expiry wins; changing only the \
    expiry undoes no concurrent write or removal";
pub(super) const ADD_WINS: &str = "member by member: the later add or removal wins, and adding \
    again counts as an add";
pub(super) const REMOVES_MEMBER: &str = "member by member: removes what was added before; an add \
    that it has not seen and that is later survives";
pub(super) const POPS: &str = "two clusters may pop the same member; the later add or removal of \
    each member wins";
pub(super) const STORES: &str = "the result of this cluster's members replaces what the key held; \
    the later write wins, member by member";
pub(super) const STORES_IF_ASKED: &str = "with STORE or STOREDIST the result of this cluster's \
    members replaces what the key held, and the later write wins, member by member; else it reads \
    what this cluster has merged so far";
pub(super) const STORES_LIST: &str = "with STORE the result of this cluster's elements replaces \
    what the key held, and of two results at once the later one stays; else it reads what this \
    cluster has merged so far";
pub(super) const LATER_SCORE: &str = "member by member: the later score or removal wins, and \
    giving a score again counts as later; increments add up; conditions hold in this cluster only";
pub(super) const RANK: &str = "O(log(N)) of N members; O(N) while members that were deleted \
    elsewhere are not collected";
pub(super) const RANGE: &str = "O(log(N)+M) of N members, M of them in the range";
pub(super) const SORT: &str = "O(N+M*log(M)) of N elements returned, M in the key";
pub(super) const PUSHES: &str = "all elements stay; those that two clusters put at one place are \
    ordered by their timestamps";
pub(super) const PUSHES_IF: &str = "whether the list exists is checked in this cluster only; all \
    elements stay";
pub(super) const POPS_ELEMENT: &str = "two clusters may pop the same element: consume a queue in \
    one cluster only; what was pushed elsewhere meanwhile stays";
pub(super) const MOVES_ELEMENT: &str = "a removal and a push: two clusters that move the same \
    element duplicate it: consume a queue in one cluster only";
pub(super) const REMOVES_ELEMENT: &str = "removes the elements that this cluster has; what was \
    pushed elsewhere meanwhile stays";
pub(super) const REMOVES_ENTRIES: &str = "removes the entries that this cluster has; what was \
    added elsewhere meanwhile stays";
pub(super) const AT_LEAST_ONCE: &str = "no entry is skipped, consumers in two clusters \
    may get the same one, and an acknowledgement wins";
pub(super) const WHOLE: &str = "the later result wins as a whole";
pub(super) const ADDS: &str = "both sides' increments add up";
pub(super) const CONDITION: &str = "the condition holds in this cluster only; the later write wins";
pub(super) const BY_REGISTER: &str = "both sides' elements count: each register takes its maximum";
pub(super) const ONE_UNIT: &str = "arrives elsewhere as one unit, and there each write is merged \
    as if it came alone; conditions and WATCH hold in this cluster only";
pub(super) const REMOVES: &str = "removes what was written before it; a write that it has not seen \
    and that is later survives";
pub(super) const REMOVES_KEY: &str = "removes what was written before it; a write that it has not \
    seen and that is later survives, with its expiry, except additions to an older HyperLogLog, \
    and increments of a field or score that their cluster had incremented before";
pub(super) const MOVES: &str = "a delete of the old name and an overwrite of the new one; a write \
    that it has not seen and that is later stays where it was made";
pub(super) const EXPIRY: &str = "the later change of the expiry wins; once it is reached, it \
    removes what was written before it";
pub(super) const REMOVES_IF: &str = "the condition holds in this cluster only; removes what was \
    written before it";
pub(super) const MESSAGE: &str = "stays in this cluster, unless the namespace publishes to the \
    mesh: then delivered at most once in each";
pub(super) const NOTHING: &str = "concerns this connection only";
pub(super) const SERVER: &str = "describes this cluster only";
