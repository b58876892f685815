//! The public paths of release 0.1.0 whose items have moved. Re-exports only, for programs that were
//! written against that release; Flotilla itself does not use them.

pub mod clock {
    pub use flotilla_base::clock::{
        OFFSET_FILE_VARIABLE, SHIFT_VARIABLE, set_shift_ms, shift_ms, wall_ms,
    };
}

pub mod codec {
    pub use flotilla_base::codec::{
        DecodeError, Decoder, Encoder, SEAL_BYTES, unseal, unseal_bytes,
    };
}

pub mod command {
    pub use flotilla_protocol::command::{
        BEYOND_REDIS, Command, CommandError, Family, Flags, Id, KeySpec, Place, REDIS_COUNTED,
        REFUSED, Refused, SUBCOMMANDS, Spec, Split, Subcommand, TABLE, glob_matches, is_container,
        lookup, markdown, named_subcommand, refusal_of, subcommand, subcommands_of,
    };
}

pub mod engine {

    pub mod emptied {
        pub use flotilla_engine::empty_ranges::EmptyRanges as Emptied;
    }

    pub mod keys {
        pub use flotilla_model::keys::{
            BLOCK, CURSOR, ELEMENT, EXPIRY, FORGOTTEN, GARBAGE, HEAD, LEVELLED, LEVELS, LIFE,
            LINK_FLOOR, LIVE, LOSER, MERGE, MERGES, ORDER, RANGE_FLOOR, RowKey, SYNCED, behind,
            cursor, decode, element, elements, elements_of_type, elements_under, escaped_len,
            expiries_until, expiry, garbage, garbage_until, head, levelled, link_floor, loser,
            merge, of_kind, of_slots, owner, single,
        };
    }

    pub mod meta {
        pub use flotilla_engine::meta::GroupMeta;
    }

    pub mod order {
        pub use flotilla_model::keys::order::{OrderOf, Span};
        pub use flotilla_model::types::sorted_set::ordered_score;
    }

    pub mod rocks {
        pub use flotilla_engine::rocks::{Engine, EngineError, Iterate, StoredRow};
        pub use flotilla_engine::tablet::TabletId;
    }

    pub mod row_cache {
        pub use flotilla_engine::row_cache::{FillToken as Note, RowCache};
        pub use flotilla_engine::tablet::Change;
    }

    pub mod rows {
        pub use flotilla_engine::rows::{FrozenRows, TabletRows, read_consistently};
    }

    pub mod snapshot {
        pub use flotilla_engine::snapshot::{OwnedSnapshot, RowStream, TabletSink};
    }

    pub mod stage {
        pub use flotilla_engine::write_behind::Kinds;
    }

    pub mod throttle {
        pub use flotilla_engine::throttle::{Throttle, Writes};
    }

    pub mod tuning {
        pub use flotilla_engine::tuning::EngineConfig;
    }

    pub mod view {
        pub use flotilla_model::view::{
            Batch, OVERLAY_BYTES_MAX, Overlay, Row, RowIter, RowWrite, Rows, View,
        };
    }

    pub mod waited {
        pub use flotilla_model::view::waited::AwaitedKeys as Waited;
    }

    pub mod watch {
        pub use flotilla_model::view::watch::{
            WATCH_AGE, WATCHED_BYTES_MAX, WATCHED_KEYS_MAX, Watches,
        };
    }
}

pub mod eval {
    pub use flotilla_eval::{
        Awaited, COMMAND_BYTES_MAX, CONFLICT_WINDOW_MS, CONFLICTS_MAX, Comparison, Condition,
        ConflictOptions, DueOutcome, EvalContext, GcCursor as CleanFrom, GcRules as CleanRules,
        GcStep as Cleaned, KeyDigest, Loser, LoserKind, LoserRow, Losers,
        RejoinCursor as CoverFrom, STEP_BYTES_MAX, ScanCache as ScanMarks, ScanCursor, ScanOptions,
        ScanPage, SlotDigest, SurvivorRange as Coverage, Txn, VALUE_BYTES_MAX, WRITE_BYTES_MAX,
        clean, command, cover, digest, end_of_key, expire_due, garbage_waits, is_met, key_digests,
        newest_conflicts, remote, remote_state, scan, type_of_key, visible_keys,
    };
}

#[cfg(feature = "lab")]
pub mod flaws {
    pub use flotilla_base::flaws::{Flaw, has, with};
}

#[cfg(feature = "lab")]
pub mod fuzz {
    pub use flotilla_base::fuzz::{Finding, Fuzzer, READ_MAX, Report, Tally, Target, written_max};
    pub use flotilla_group::fuzz::targets;

    pub mod sample {
        pub use flotilla_group::fuzz::sample::{
            AT, FENCE, GROUP, ORIGIN, SLOT, cells, cut, effects, elements, heads, look, resume,
            stamp, stretches, vector,
        };
    }
}

pub mod group {
    pub use flotilla_group::context::GroupContext;
    pub use flotilla_group::leader::Work;
    pub use flotilla_group::replica::{
        AppliedState, Group, Machine, QueueFull, ReadError, WORK_QUEUE_MAX,
    };

    pub mod census {
        pub use flotilla_group::inspect::census::{
            Census, census, count, decode_request, encode_request,
        };
    }

    pub mod compare {
        pub use flotilla_group::sync::full::compare::{
            Different, KeyState, RangeDigest as StretchState, RangeKeys as StretchKeys, States,
            Step, Wanted, differing, key_hash, key_states, row_digests, states, wanted_of,
        };
    }

    pub mod cursor {
        pub use flotilla_group::sync::cursor::{
            Cursor, Cursors, SourceGroup, read_all, read_row, read_view, sources_of,
            version_vector as closed_vector,
        };
    }

    pub mod digest {
        pub use flotilla_group::inspect::digest::look::{
            DigestSample as Look, SampleRequest as LookRequest,
        };
        pub use flotilla_group::inspect::digest::{
            DigestAnswer, DigestCall, DigestRequest, KeyPage, KeysRequest, PAGE_KEYS_MAX,
            ReplicaState,
        };

        pub mod look {
            pub use flotilla_group::inspect::digest::look::{
                BUCKETS_MAX, CELLS_MAX, Cell, Cells, DigestSample as Look,
                SampleRequest as LookRequest,
            };
        }
    }

    pub mod entry {
        pub use flotilla_model::entry::{
            ENTRY_BYTES_MAX, ENTRY_VERSION, Entry, Evaluation, Header, RowOp,
            SequenceGuard as Fence,
        };
    }

    pub mod exec {
        pub use flotilla_group::messages::exec::{
            BARRIERS_MAX, Barrier, BarrierAnswer, COMMANDS_MAX, ExecRequest, Outcome,
            REPLY_BYTES_MAX, decode_barrier, decode_barrier_request, decode_barriers,
            decode_barriers_request, decode_leases_request, decode_outcomes, encode_barrier,
            encode_barrier_request, encode_barriers, encode_barriers_request,
            encode_leases_request, encode_outcomes,
        };
    }

    pub mod handover {
        pub use flotilla_group::replica::transfer::{decode_applied, encode_applied};
    }

    pub mod jobs {
        pub use flotilla_group::proposer::jobs::{AnswerJob, EntryJob, ExecJob};
    }

    pub mod leader {
        pub use flotilla_group::leader::{Leader, LeaderClock, Work};
    }

    pub mod life {
        pub use flotilla_group::sync::incarnation::IncarnationState as Life;
    }

    pub mod live {
        pub use flotilla_group::sync::live_set::{
            LiveSet, is_reconciled as is_level, refusal, stability,
        };
    }

    pub mod losers {
        pub use flotilla_group::sync::conflict_log::CONFLICTS_KEPT as LOSERS_KEPT;
    }

    pub mod remote {
        pub use flotilla_base::codec::WireValue as Outcome;
        pub use flotilla_group::messages::sync::{
            AckAnswer as FloorAnswer, AckedPosition as LinkFloor, Answer, BatchResult as Verdict,
            CURSORS_MAX, CursorsAnswer, CursorsRequest, EFFECT_BYTES_MAX, EFFECTS_MAX, LeaderIs,
            REMOTE_VERSION, RemoteAnswer, RemoteBatch, RemoteEffect, Seed, SeedAnswer, SeedRequest,
            TEXT_BYTES_MAX, VECTOR_MAX, Vector, clip, put_vector, take_vector,
        };
    }

    pub mod rows {
        pub use flotilla_model::full_state::{
            RangeRows as StretchRows, Resume, RowRange as Stretch, Unit, Units, encode_effect,
        };
    }

    pub mod run {
        pub use flotilla_group::proposer::{
            ENTRIES_IN_FLIGHT_MAX, ENTRY_BYTES_SOFT_MAX, ENTRY_COMMANDS_MAX,
            EntryOutcome as Verdict, Job, JobId, Proposal, Proposer as Run, Unproposed,
        };
    }

    pub mod skew {
        pub use flotilla_group::replica::skew::{Clocks, SkewLimit, median_ms};
    }

    pub mod source {
        pub use flotilla_group::replica::export::{
            LATER, ROWS_BYTES_MAX, SNAPSHOT_IDLE_MAX as CUT_IDLE, SourceRefusal,
            SyncSnapshots as Cuts, compare, refusal, snapshot_meta as cut_of,
        };
        pub use flotilla_group::sync::full::export_request::{
            KEYS_MAX, PARTS_MAX, RANGES_MAX as STRETCHES_MAX, ROWS_MAX, SourceAnswer,
            SourceRequest, put_different, put_keys, put_rows, put_states, put_wanted,
            take_different, take_keys, take_rows, take_states, take_wanted,
        };
        pub use flotilla_group::sync::full::merge_id::{is_former, merge_id};
    }

    pub mod state {
        pub use flotilla_group::sync::full::import_request::{
            ImportResult as StateVerdict, OpenFullSync as OpenMerge, SourceWatermark as Heard,
            StateRequest, StateStep, SyncSnapshotMeta as StateCut,
        };
    }

    pub mod transaction {
        pub use flotilla_group::messages::transaction::{
            Ask, AskRequest, CONDITIONS_MAX, TRANSACTION_BYTES_MAX, TRANSACTION_COMMANDS_MAX,
            Transaction, WATCHES_MAX, Watch, WatchStart as Since, refusal, too_large,
            watch_reply as told, watched,
        };
    }

    pub mod upkeep {
        pub use flotilla_group::leader::maintenance::{
            GC_INTERVAL as CLEAN_INTERVAL, GC_STEP_ROWS as CLEAN_ROWS, Maintenance as Upkeep,
            TICK_INTERVAL, TICK_INTERVAL_IDLE,
        };
    }

    pub mod wait {
        pub use flotilla_group::leader::blocking::{
            NEXT_AFTER, WAIT_KEYS_MAX, WAIT_MAX, WAIT_QUEUE_BYTES_MAX as ROOM_BYTES_MAX,
            WAITERS_MAX, Wait, WaitRequest, WaitResult as Told,
        };
    }
}

pub mod http {
    pub use flotilla_net::http::{CONNECTIONS_MAX, Health, Http, install_metrics};
}

pub mod log {
    pub use flotilla_raft::log::{
        Flushed, GroupLog, Log, LogConfig, LogError, LogState, LogStore, MEMORY_LOG_BYTES_MAX,
        MemoryLog, Record, RecordError, RecordKind,
    };
}

pub mod model {
    pub use flotilla_base::integer::{format_integer, parse_integer};
    pub use flotilla_model::{
        Count, Effect, Element, Expiry, Floor, Head, Parts, Register, Reset, Stability, Sum,
        Synced, Type, TypeRegister as Claim, VersionVector as Closed, decode_element,
        decode_element_since, decode_head, decode_head_since, effect_of, encode_element,
        encode_head,
    };
}

pub mod node {
    pub use crate::process::{Node, StartError};
}

pub mod pd_client {
    pub use flotilla_net::pd_client::{PdClient, PdError, read_map};
}

pub mod raft {
    pub use flotilla_raft::{
        Applied, Body, CHUNK_BYTES_MAX, ChangeError, Committed, Completion, Completions, Lags,
        LeaseWaits, Member, Membership, Network, NotLeader, Outcome, Pace, Peer, READ_LEASE_MAX,
        RaftGroup, RaftGroups, RaftRole, RaftStatus, Settings, SnapshotCut, SnapshotReceiver,
        SnapshotSink, SnapshotSource, Start, StartError, StateMachine, Stopped, Verdict, group_of,
        is_heartbeat,
    };
}

pub mod resp {
    pub use flotilla_protocol::resp::{
        COMMAND_REPLY_BYTES_MAX, Limits, Protocol, ProtocolError, Reply, RequestReader,
        UNAUTHENTICATED_REQUEST_MAX, encode_array_header, encode_map_header, format_double,
    };
}

pub mod sizes {
    pub use crate::config::Storage;
}

pub mod threads {
    pub use flotilla_base::threads::{RaftThreads, Workers, schedule_as_batch};
}

pub mod tls {
    pub use flotilla_net::tls::{LINK_ALPN, Tls, TlsError, TlsFiles};

    pub mod dev {
        pub use flotilla_net::tls::issue::{Authority, DAYS_MAX, Issued, Request};
    }
}

pub mod transport {
    pub use flotilla_net::transport::{
        CONNECT_TIMEOUT, CONNECTIONS_MAX, Class, Client, DRAIN_MAX, Expect, HANDSHAKE_TIMEOUT,
        IN_FLIGHT_BYTES_MAX, IN_FLIGHT_CALLS_MAX, PAYLOAD_BYTES_MAX, PING_INTERVAL, PeerClock,
        QUEUED_BYTES_MAX, QUEUED_CALLS_MAX, RECONNECT_MAX, RECONNECT_MIN, ReplyTo, RpcError,
        RpcRefused, SERVED_BYTES_MAX, SERVED_CALLS_MAX, SILENCE_MAX, STALLED_MAX, Server, Service,
    };

    pub mod kinds {
        pub use flotilla_net::transport::kinds::{
            APPLIED, ASK, CENSUS, CURSORS, DIGEST, EXEC, FULL_STATE, LINK_FLOOR, LINK_SEED,
            MERGE_STEP, PD_CALL, RAFT_APPEND, RAFT_PARKED, RAFT_PRE_VOTE, RAFT_VOTE, READ_INDEX,
            READ_INDEXES, READ_LEASES, REMOTE_BATCH, SNAPSHOT_BEGIN, SNAPSHOT_CHUNK, SNAPSHOT_END,
            TICK, TRANSFER_LEADER, WAIT,
        };
    }
}
