//! The messages of etcd's protocol. `make etcd-messages` generates them from the definitions in `proto/`.
//!
//! They are public for the program and the tests of this crate, and are not part of its API.
#![allow(missing_docs, clippy::all)]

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
