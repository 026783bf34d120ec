//! The record is an annotation of a Lease, and the saved state is a Secret. Both are
//! `<name>-anchor`.
//!
//! | file | job |
//! |---|---|
//! | [`object`] | reads and changes the JSON of the two objects |
//! | [`api`] | sends a request, and explains a refusal |
//! | [`throttle`] | pauses the requests after a refusal |
//! | [`pod`] | connects with the service account |
//! | `kubeconfig` | connects with a kubeconfig, through the crate `kube` |

mod api;
#[cfg(feature = "kubernetes")]
mod kubeconfig;
mod object;
mod pod;
mod throttle;

use crate::{invalid, lock};
use api::{Api, METADATA, WHOLE};
use hyper::Method;
use object::Object;
use quorate::anchor::{Anchor, AnchorFuture, AnchorSlot, StoredObject, SwapOutcome};
use std::collections::BTreeMap;
use std::io;
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::OnceCell;
use tokio::time::Instant;

pub(crate) struct Kubernetes {
    namespace: Option<String>,
    name: String,
    prefers_kubeconfig: bool,
    /// The first call connects, so that the client's tasks run on the replica's runtime.
    api: OnceCell<Api>,
    /// The latest objects that had bytes. An update has to repeat the fields that others have set.
    latest: Mutex<BTreeMap<AnchorSlot, Object>>,
    /// Whether the anchor has existed, or a dry run has shown that the Secret can be written.
    is_admitted: AtomicBool,
}

impl Kubernetes {
    /// `path` is a name, or a namespace and a name.
    pub(crate) fn new(path: &str, prefers_kubeconfig: bool) -> io::Result<Self> {
        let path = path.trim().trim_start_matches("//").to_ascii_lowercase();
        let (namespace, name) =
            path.split_once('/').map_or((None, &*path), |it| (Some(it.0), it.1));
        let is_label = |text: &str| {
            let is_allowed = |it: u8| it.is_ascii_alphanumeric() || it == b'-';
            (1..=63).contains(&text.len())
                && text.bytes().all(is_allowed)
                && text.trim_matches('-') == text
        };
        if !namespace.into_iter().chain([name]).all(is_label) {
            return Err(invalid(
                "write kubernetes:<name> or kubernetes:<namespace>/<name>, each with up to 63 \
                 letters, digits and inner hyphens",
            ));
        }
        let namespace = namespace.map(str::to_owned);
        Ok(Self {
            namespace,
            name: format!("{name}-anchor"),
            prefers_kubeconfig,
            api: OnceCell::new(),
            latest: Mutex::default(),
            is_admitted: AtomicBool::new(false),
        })
    }

    async fn api(&self) -> io::Result<&Api> {
        self.api
            .get_or_try_init(|| Api::connect(self.namespace.clone(), self.prefers_kubeconfig))
            .await
    }

    async fn get(&self, slot: AnchorSlot, form: &str) -> io::Result<Option<Object>> {
        self.api().await?.get(slot, &self.name, form).await
    }

    /// Keeps `object` as the base of the next swap, and returns its bytes.
    fn remember(&self, object: Object) -> io::Result<Option<StoredObject>> {
        let Some(bytes) = object.bytes()? else { return Ok(None) };
        let version = object.version();
        self.is_admitted.store(true, Ordering::Relaxed);
        lock(&self.latest).insert(object.slot, object);
        Ok(Some(StoredObject { bytes, version }))
    }

    /// The object of the latest read or write, if that has `version`.
    fn known(&self, slot: AnchorSlot, version: &str) -> Option<Object> {
        let latest = lock(&self.latest);
        latest.get(&slot).filter(|it| it.version() == version).cloned()
    }

    /// The object to change, unless the present version differs from `old`.
    async fn base(&self, slot: AnchorSlot, old: Option<String>) -> io::Result<Option<Object>> {
        if let Some(known) = old.as_ref().and_then(|it| self.known(slot, it)) {
            return Ok(Some(known));
        }
        let object = self.get(slot, WHOLE).await?.unwrap_or_else(|| Object::new(slot, &self.name));
        let version = object.bytes()?.map(|_| object.version());
        Ok((version == old).then_some(object))
    }

    /// Returns the written object, or `None` if the stored one has changed since it was read.
    async fn write(&self, object: Object, bytes: &[u8], query: &str) -> io::Result<Option<Object>> {
        let api = self.api().await?;
        let slot = object.slot;
        let collection = api.collection(slot);
        let exists = object.exists();
        let (method, path) = match exists {
            true => (Method::PUT, format!("{collection}/{}{query}", self.name)),
            false => (Method::POST, format!("{collection}{query}")),
        };
        let permit = object.renewed_permit(bytes);
        let began = Instant::now();
        let object = object.with_bytes(bytes)?;
        let answer = api.call(slot, method, &path, METADATA, object.body()?).await?;
        if answer.is_success()
            && let Some(permit) = permit
        {
            lock(&api.throttle).note_renewal(began, permit);
        }
        if answer.is_conflict() || (exists && answer.is_missing()) {
            return Ok(None);
        }
        Ok(Some(object.with_metadata_of(answer.into_json()?)))
    }

    /// Keeps a new service from starting if a policy, a quota or its Role forbids the Secret.
    async fn try_secret(&self) -> io::Result<()> {
        if !self.is_admitted.load(Ordering::Relaxed)
            && let Some(secret) = self.base(AnchorSlot::Backup, None).await?
        {
            self.write(secret, b"test", "?dryRun=All").await?;
        }
        self.is_admitted.store(true, Ordering::Relaxed);
        Ok(())
    }
}

impl Anchor for Kubernetes {
    fn read(&self, slot: AnchorSlot) -> AnchorFuture<'_, Option<StoredObject>> {
        Box::pin(async move {
            let Some(object) = self.get(slot, WHOLE).await? else { return Ok(None) };
            self.remember(object)
        })
    }

    fn swap(
        &self,
        slot: AnchorSlot,
        old: Option<String>,
        new: Vec<u8>,
    ) -> AnchorFuture<'_, SwapOutcome> {
        Box::pin(async move {
            if slot == AnchorSlot::Record && old.is_none() {
                self.try_secret().await?;
            }
            let Some(object) = self.base(slot, old).await? else { return Ok(SwapOutcome::Refused) };
            let Some(written) = self.write(object, &new, "").await? else {
                return Ok(SwapOutcome::Refused);
            };
            if !written.exists() {
                return Ok(SwapOutcome::Written(None));
            }
            let version = written.version();
            lock(&self.latest).insert(slot, written);
            Ok(SwapOutcome::Written(Some(version)))
        })
    }

    fn read_version(&self, slot: AnchorSlot) -> AnchorFuture<'_, Option<String>> {
        Box::pin(async move {
            match self.get(slot, METADATA).await?.map(|it| it.version()) {
                // The metadata does not show whether a Secret is empty.
                Some(new) if self.known(slot, &new).is_none() => {
                    Ok(self.read(slot).await?.map(|it| it.version))
                }
                version => Ok(version),
            }
        })
    }

    fn interrupt(&self) -> AnchorFuture<'_, Option<StoredObject>> {
        Box::pin(async move {
            let Some(seen) = self.read(AnchorSlot::Record).await? else { return Ok(None) };
            // An update would have to name the version, and so would lose against a busy leader.
            let api = self.api().await?;
            let path = format!("{}/{}", api.collection(AnchorSlot::Record), self.name);
            let patch = object::interruption(&seen.version);
            match api.call(AnchorSlot::Record, Method::PATCH, &path, WHOLE, patch).await {
                // The manifests of 0.1.5 do not grant `patch`. The caller's swap can still win.
                Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(Some(seen)),
                Err(error) => Err(error),
                Ok(answer) if answer.is_missing() => Ok(None),
                Ok(answer) => {
                    self.remember(Object::from_json(AnchorSlot::Record, answer.into_json()?)?)
                }
            }
        })
    }

    fn object_name(&self, slot: AnchorSlot) -> String {
        let kind = object::kind(slot);
        match self.api.get().map(|it| &it.namespace).or(self.namespace.as_ref()) {
            Some(namespace) => format!("the {kind} {namespace}/{}", self.name),
            None => format!("the {kind} {}", self.name),
        }
    }
}
