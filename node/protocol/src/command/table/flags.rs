//! Flag combinations that several rows share.

use crate::command::spec::Flags;

pub(super) const READ: Flags = Flags::READONLY;
pub(super) const READ_MOVABLE: Flags = Flags::READONLY.and(Flags::MOVABLE_KEYS);
pub(super) const READ_FAST: Flags = Flags::READONLY.and(Flags::FAST);
pub(super) const WRITE: Flags = Flags::WRITE;
pub(super) const WRITE_FAST: Flags = Flags::WRITE.and(Flags::FAST);
pub(super) const GROW: Flags = Flags::WRITE.and(Flags::DENYOOM);
pub(super) const GROW_FAST: Flags = GROW.and(Flags::FAST);
pub(super) const GROW_MOVABLE: Flags = GROW.and(Flags::MOVABLE_KEYS);
pub(super) const WRITE_MOVABLE: Flags = WRITE.and(Flags::MOVABLE_KEYS);
pub(super) const WAIT: Flags = Flags::WRITE.and(Flags::NOSCRIPT).and(Flags::BLOCKING);
pub(super) const WAIT_GROW: Flags = WAIT.and(Flags::DENYOOM);
pub(super) const WAIT_FAST: Flags = WAIT.and(Flags::FAST);
pub(super) const WAIT_MOVABLE: Flags = WRITE_MOVABLE.and(Flags::BLOCKING);
pub(super) const FIELD_READ: Flags = READ_FAST.and(Flags::LEVEL_2);
pub(super) const FIELD_WRITE: Flags = WRITE_FAST.and(Flags::LEVEL_2);
pub(super) const FIELD_EXPIRE: Flags = WRITE_FAST.and(Flags::SHIPS_LEVEL_2);
pub(super) const FIELD_GROW: Flags = GROW_FAST.and(Flags::SHIPS_LEVEL_2);
pub(super) const STREAM_DELETE: Flags = WRITE_FAST.and(Flags::SHIPS_LEVEL_2).and(Flags::LEVEL_4);
pub(super) const ALWAYS: Flags = Flags::LOADING.and(Flags::STALE);
pub(super) const ALWAYS_FAST: Flags = ALWAYS.and(Flags::FAST);
pub(super) const PUBLISHES: Flags =
    ALWAYS_FAST.and(Flags::PUBSUB).and(Flags::MAY_REPLICATE).and(Flags::LEVEL_2);
pub(super) const SUBSCRIBES: Flags = ALWAYS.and(Flags::PUBSUB).and(Flags::NOSCRIPT);
pub(super) const SESSION: Flags = ALWAYS_FAST.and(Flags::NOSCRIPT).and(Flags::ALLOW_BUSY);
pub(super) const BEFORE_AUTH: Flags = SESSION.and(Flags::NO_AUTH);

pub(super) const SAVES: Flags = Flags::ADMIN.and(Flags::NOSCRIPT).and(Flags::NO_ASYNC_LOADING);

pub(super) const SCRIPTING: Flags = Flags::MAY_REPLICATE.and(Flags::LEVEL_2);
pub(super) const SCRIPT: Flags = SCRIPTING
    .and(Flags::NOSCRIPT)
    .and(Flags::STALE)
    .and(Flags::SKIP_MONITOR)
    .and(Flags::NO_MANDATORY_KEYS)
    .and(Flags::MOVABLE_KEYS);
pub(super) const SCRIPT_RO: Flags = SCRIPT.and(Flags::READONLY);

pub(super) const INDEXES: Flags = Flags::NOSCRIPT.and(Flags::NO_MULTI).and(Flags::LEVEL_2);
