//! Traits that the public types implement, and types that have two paths.

use futures::Stream;
use quorate::client::{
    Compact, Delete, DeleteIf, DeletePrev, Get, LeaseGrant, LeaseGranted, LeaseKeepAlive,
    LeaseList, LeaseRevoke, LeaseTimeToLive, MemberList, PromoteMember, Put, PutIf, PutPrev,
    RangeRead, RemoveMember, ReplaceMember, StatusRead, Txn, WatchBuilder,
};
use quorate::recipes::{Config, Election, Leader, Leadership, LockGuard, Mirror, Registration};
use quorate::{
    Backup, BackupInfo, Changes, Client, ClientBuilder, Codec, Comparand, Compare, Consistency,
    Error, ErrorKind, Event, FencingToken, KeyRange, KeyValue, LeaseId, LeaseStatus, Map, Member,
    Node, NodeBuilder, NodeId, Op, OpResult, Page, Reason, Restored, Result, Revision, Session,
    SortBy, Status, Tls, TxnOutcome, Watch,
};
use serde::{Serialize, de::DeserializeOwned};
use std::fmt::{Debug, Display};
use std::hash::Hash;
use std::panic::{RefUnwindSafe, UnwindSafe};

/// A value of a program, which implements nothing that it need not.
struct Opaque;

/// Checks that types implement traits, for as long as a program likes to keep them.
macro_rules! implemented {
    ($($trait:path),+ => $($type:ty),+ $(,)?) => {
        const _: () = {
            const fn check<T: $($trait +)+ 'static>() {}
            $(check::<$type>();)+
        };
    };
}

// Handles to a group
implemented!(Debug, Send, Sync, Unpin =>
    Client, Map<Opaque>, Session, Watch, Node, Config<Opaque>, Election, Leadership, LockGuard,
    Mirror<Opaque>, Registration,
);
implemented!(Clone => Client, Map<Opaque>, Session, Config<Opaque>, Election, Mirror<Opaque>);
implemented!(UnwindSafe, RefUnwindSafe => Mirror<Opaque>);
implemented!(Stream<Item = Result<Changes>> => Watch);

// Requests
implemented!(Debug, Send, Sync, Unpin, IntoFuture =>
    Compact<'_>, Delete<'_>, DeleteIf<'_>, DeletePrev<'_>, Get<'_>, LeaseGrant<'_>,
    LeaseKeepAlive<'_>, LeaseList<'_>, LeaseRevoke<'_>, LeaseTimeToLive<'_>, MemberList<'_>,
    PromoteMember<'_>, Put<'_>, PutIf<'_>, PutPrev<'_>, RangeRead<'_>, RemoveMember<'_>,
    ReplaceMember<'_>, StatusRead<'_>, Txn<'_>, WatchBuilder<'_>,
);

// Settings
implemented!(Debug, Send, Sync, Unpin, UnwindSafe, RefUnwindSafe =>
    Backup, ClientBuilder, Comparand<Opaque>, NodeBuilder, Tls,
);
implemented!(Clone => ClientBuilder, NodeBuilder, Tls);

// Errors
implemented!(Clone, Debug, Display, Send, Sync, Unpin => Error, Reason);
implemented!(std::error::Error, From<Reason> => Error);
implemented!(Eq, UnwindSafe, RefUnwindSafe => Reason);

// Data
implemented!(Clone, Debug, Eq, Send, Sync, Unpin, UnwindSafe, RefUnwindSafe =>
    BackupInfo, Changes, Codec, Compare, Consistency, ErrorKind, Event, FencingToken, KeyRange,
    KeyValue, Leader, LeaseGranted, LeaseId, LeaseStatus, Member, NodeId, Op, OpResult, Page,
    Restored, Revision, SortBy, Status, TxnOutcome,
);
implemented!(Serialize, DeserializeOwned =>
    Changes, Consistency, Event, FencingToken, KeyRange, KeyValue, LeaseId, LeaseStatus, Member,
    NodeId, OpResult, Page, Revision, SortBy, Status, TxnOutcome,
);
implemented!(Copy =>
    Codec, Consistency, ErrorKind, FencingToken, LeaseGranted, LeaseId, NodeId, Revision, SortBy,
);
implemented!(Hash =>
    Codec, Consistency, ErrorKind, FencingToken, KeyRange, LeaseId, NodeId, Revision, SortBy,
);
implemented!(Default => Codec, Consistency, SortBy);
implemented!(Display, From<u64>, Ord => FencingToken, LeaseId, NodeId, Revision);

/// Checks that two paths lead to one type.
macro_rules! same {
    ($($one:ty = $other:ty;)+) => {
        $(const _: fn($one) -> $other = |value| value;)+
    };
}
same! {
    quorate::Client = quorate::client::Client;
    quorate::ClientBuilder = quorate::client::ClientBuilder;
    quorate::Codec = quorate::client::Codec;
    quorate::Map<u8> = quorate::client::Map<u8>;
    quorate::Session = quorate::client::Session;
    quorate::Watch = quorate::client::Watch;
    quorate::recipes::Config<u8> = quorate::recipes::config::Config<u8>;
    quorate::recipes::Election = quorate::recipes::election::Election;
    quorate::recipes::Leader = quorate::recipes::election::Leader;
    quorate::recipes::Leadership = quorate::recipes::election::Leadership;
    quorate::recipes::LockGuard = quorate::recipes::lock::LockGuard;
    quorate::recipes::Mirror<u8> = quorate::recipes::mirror::Mirror<u8>;
    quorate::recipes::Registration = quorate::recipes::registry::Registration;
}

/// These futures are `Sync` in released versions, so a program may keep them in a shared struct.
fn _futures_are_sync(node: &Node, session: &Session, guard: &LockGuard, leadership: &Leadership) {
    fn check(_: impl Future + Send + Sync) {}
    check(Client::connect(["a:1"]));
    check(Client::builder().connect());
    check(node.ready());
    check(node.failed());
    check(node.backup(Vec::new()));
    check(node.events().recv());
    check(Backup::inspect("a"));
    check(Backup::restore("a", "b"));
    check(Backup::from_folder("a", None, Vec::new()));
    check(session.lost());
    check(session.run(async {}));
    check(guard.lost());
    check(guard.run(async {}));
    check(leadership.lost());
    check(leadership.run(async {}));
    let _ = |mut watch: Watch, mut config: Config<u8>, mut mirror: Mirror<u8>| {
        check(watch.progress());
        check(watch.recv());
        check(config.changed());
        check(mirror.changed());
    };
}
