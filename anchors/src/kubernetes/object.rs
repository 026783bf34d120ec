//! The JSON of the Lease and the Secret. A change keeps all fields that are not quorate's.

use crate::invalid;
use base64::prelude::{BASE64_STANDARD, Engine};
use quorate::anchor::AnchorSlot;
use serde_json::{Value, json};
use std::io;
use std::time::Duration;

const RECORD_KEY: &str = "quorate-record";
const SAVED_STATE_KEY: &str = "quorate-backup";
const INTERRUPTION_KEY: &str = "quorate-interrupted";

#[derive(Clone)]
pub(super) struct Object {
    pub(super) slot: AnchorSlot,
    json: Value,
}

pub(super) fn kind(slot: AnchorSlot) -> &'static str {
    if slot == AnchorSlot::Record { "Lease" } else { "Secret" }
}

/// A patch that changes only the version of the Lease. The API server skips a patch without an
/// effect, so this one stores a `version` that the caller has just read.
pub(super) fn interruption(version: &str) -> Vec<u8> {
    json!({ "metadata": { "annotations": { INTERRUPTION_KEY: version } } }).to_string().into()
}

impl Object {
    /// An empty object that the API server does not have yet.
    pub(super) fn new(slot: AnchorSlot, name: &str) -> Self {
        let version = if slot == AnchorSlot::Record { "coordination.k8s.io/v1" } else { "v1" };
        let labels = json!({ "app.kubernetes.io/managed-by": "quorate" });
        let metadata = json!({ "name": name, "labels": labels });
        Self {
            slot,
            json: json!({ "apiVersion": version, "kind": kind(slot), "metadata": metadata }),
        }
    }

    /// Checks the fields in which [`Self::with_bytes`] sets keys, so that it cannot panic.
    pub(super) fn from_json(slot: AnchorSlot, json: Value) -> io::Result<Self> {
        let metadata = &json["metadata"];
        let maps = [&metadata["annotations"], &json["spec"], &json["data"]];
        let is_valid = maps.iter().all(|it| it.is_null() || it.is_object())
            && metadata["uid"].is_string()
            && metadata["resourceVersion"].is_string();
        match is_valid {
            true => Ok(Self { slot, json }),
            false => Err(io::Error::other(format!("the answer is not a {}", kind(slot)))),
        }
    }

    fn metadata(&self, field: &str) -> &str {
        self.json["metadata"][field].as_str().unwrap_or_default()
    }

    pub(super) fn exists(&self) -> bool {
        !self.metadata("uid").is_empty()
    }

    /// The uid keeps the versions of a deleted object apart from those of its successor.
    pub(super) fn version(&self) -> String {
        format!("{}/{}", self.metadata("uid"), self.metadata("resourceVersion"))
    }

    /// Returns `None` for an empty object, and fails for one that another program uses.
    pub(super) fn bytes(&self) -> io::Result<Option<Vec<u8>>> {
        let json = &self.json;
        let (own, content) = match self.slot {
            AnchorSlot::Record => (&json["metadata"]["annotations"][RECORD_KEY], &json["spec"]),
            AnchorSlot::Backup => (&json["data"][SAVED_STATE_KEY], &json["data"]),
        };
        match own.as_str() {
            Some(text) if self.slot == AnchorSlot::Record => Ok(Some(text.into())),
            Some(text) => BASE64_STANDARD.decode(text).map(Some).map_err(io::Error::other),
            None if content.as_object().is_none_or(|it| it.is_empty()) => Ok(None),
            None => Err(invalid(format!(
                "the {} {} is neither empty nor an anchor: delete it, or choose another name",
                kind(self.slot),
                self.metadata("name")
            ))),
        }
    }

    pub(super) fn with_bytes(mut self, bytes: &[u8]) -> io::Result<Self> {
        if self.slot == AnchorSlot::Backup {
            self.json["data"][SAVED_STATE_KEY] = BASE64_STANDARD.encode(bytes).into();
        } else {
            self.set_holder(&self.bytes()?.unwrap_or_default(), bytes);
            let text = str::from_utf8(bytes).map_err(io::Error::other)?;
            self.json["metadata"]["annotations"][RECORD_KEY] = text.into();
        }
        Ok(self)
    }

    /// The body of the request that stores this object. The API server compares its uid and version.
    pub(super) fn body(&self) -> io::Result<Vec<u8>> {
        Ok(serde_json::to_vec(&self.json)?)
    }

    /// This object as the API server has stored it. The answer to a write has only the metadata. If
    /// that is invalid, the result does not [exist](Self::exists).
    pub(super) fn with_metadata_of(mut self, answer: Value) -> Self {
        let slot = self.slot;
        let Ok(mut answer) = Self::from_json(slot, answer) else { return Self::new(slot, "") };
        self.json["metadata"] = answer.json["metadata"].take();
        self
    }

    /// The permit that a write of `new` gives this replica. A waiting replica keeps the nonce.
    pub(super) fn renewed_permit(&self, new: &[u8]) -> Option<Duration> {
        let old = self.json["metadata"]["annotations"][RECORD_KEY].as_str()?;
        let old: Value = serde_json::from_str(old).ok()?;
        let new: Value = serde_json::from_slice(new).ok()?;
        let record = &new["record"];
        if record["phase"] != "serving" || record["nonce"] == old["record"]["nonce"] {
            return None;
        }
        let permit_ms = u32::try_from(record["permit_ms"].as_u64()?).ok()?;
        Some(Duration::from_millis(permit_ms.into()))
    }

    /// Only operators read the holder. A waiting replica also writes, but keeps the nonce.
    fn set_holder(&mut self, old: &[u8], new: &[u8]) {
        let [old, new] =
            [old, new].map(|it| serde_json::from_slice::<Value>(it).unwrap_or_default());
        if old["record"]["nonce"] != new["record"]["nonce"] {
            let pod = std::env::var("HOSTNAME").ok();
            let holder = pod.filter(|_| new["record"]["phase"] == "serving");
            self.json["spec"]["holderIdentity"] = holder.into();
        }
    }
}
