//! The messages of etcd's protocol. `make generate ONLY=etcd-messages` generates them
//! from the definitions in `proto/`.
//!
//! They are public for the program and the tests of this crate, and are not part of its API.
#![allow(missing_docs, clippy::all)]

use quorate::KeyRange;
use quorate::auth::Access;
use std::fmt;

pub mod authpb {
    include!("generated/authpb.rs");
}
pub mod mvccpb {
    include!("generated/mvccpb.rs");
}
pub mod etcdserverpb {
    include!("generated/etcdserverpb.rs");
}
pub mod v3lockpb {
    include!("generated/v3lockpb.rs");
}
pub mod v3electionpb {
    include!("generated/v3electionpb.rs");
}

pub use authpb::{Permission, UserAddOptions, permission::Type as PermissionType};
pub use etcdserverpb::*;
pub use mvccpb::{Event, KeyValue, event::EventType};
pub use v3electionpb::*;
pub use v3lockpb::*;

/// The definitions as an encoded `FileDescriptorSet`.
pub(crate) const DESCRIPTORS: &[u8] = include_bytes!("generated/descriptors.bin");

impl From<quorate::KeyValue> for KeyValue {
    fn from(kv: quorate::KeyValue) -> Self {
        Self {
            key: kv.key,
            create_revision: kv.create_revision.get().cast_signed(),
            mod_revision: kv.mod_revision.get().cast_signed(),
            version: kv.version.cast_signed(),
            value: kv.value,
            lease: kv.lease.map_or(0, |lease| lease.get().cast_signed()),
        }
    }
}

impl From<quorate::Event> for Event {
    fn from(event: quorate::Event) -> Self {
        let (key, revision) = (event.key().clone(), event.revision().get().cast_signed());
        let deleted = || KeyValue { key, mod_revision: revision, ..KeyValue::default() };
        let (kind, kv, prev) = match event {
            quorate::Event::Put { kv, prev } => (EventType::Put, kv.into(), prev),
            quorate::Event::Delete { prev, .. } => (EventType::Delete, deleted(), prev),
            _ => (EventType::Delete, deleted(), None),
        };
        Self { r#type: kind.into(), kv: Some(kv), prev_kv: prev.map(Into::into) }
    }
}

/// Implements `Debug` with only the listed field, for a message that has a password or a token.
macro_rules! debug_without_secret {
    ($($message:ident.$field:ident),*) => {$(
        impl fmt::Debug for $message {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.debug_struct(stringify!($message)).field(stringify!($field), &self.$field).finish_non_exhaustive()
            }
        }
    )*};
}
debug_without_secret!(
    AuthenticateRequest.name,
    AuthenticateResponse.header,
    AuthUserAddRequest.name,
    AuthUserChangePasswordRequest.name
);

impl Permission {
    /// The same permission in quorate. `None` if its range is empty or its type is unknown.
    pub fn to_quorate(&self) -> Option<quorate::auth::Permission> {
        // etcd's clients write the lowest bound as a zero byte, and quorate's as the empty key.
        let start = if self.key[..] == [0] { &[] } else { &self.key[..] };
        let range = match &self.range_end[..] {
            [] if self.key.is_empty() => return None,
            [] => KeyRange::key(&self.key),
            [0] => (start..).into(),
            end if end <= &self.key[..] => return None,
            end => (start..end).into(),
        };
        let access = match PermissionType::try_from(self.perm_type).ok()? {
            PermissionType::Read => Access::Read,
            PermissionType::Write => Access::Write,
            PermissionType::Readwrite => Access::ReadWrite,
        };
        Some(quorate::auth::Permission::Keys { range, access })
    }

    pub(crate) fn of_keys(range: &KeyRange, access: Access) -> Self {
        let key = if range.start().is_empty() { &[0] } else { range.start() };
        let end = match range.end() {
            _ if *range == KeyRange::key(key) => &[],
            Some(end) => end,
            None => &[0],
        };
        let kind = match access {
            Access::Read => PermissionType::Read,
            Access::Write => PermissionType::Write,
            Access::ReadWrite => PermissionType::Readwrite,
        };
        Self { perm_type: kind.into(), key: key.to_vec().into(), range_end: end.to_vec().into() }
    }
}
