//! The record is an annotation of a Lease, and the backup is a Secret. Both are `<name>-anchor`.
//!
//! A version consists of the object's uid and its resource version. Without the uid, the update of
//! a deleted Lease would create it again.

use crate::invalid;
use hyper_util::client::legacy;
use hyper_util::rt::TokioExecutor;
use k8s_openapi::api::coordination::v1::Lease;
use k8s_openapi::api::core::v1::Secret;
use k8s_openapi::{ByteString, NamespaceResourceScope};
use kube::api::{ObjectMeta, PostParams};
use kube::client::ConfigExt;
use kube::{Api, Client, Config, Resource, ResourceExt};
use quorate::anchor::{Anchor, AnchorFuture, AnchorSlot, StoredObject};
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::fmt::Debug;
use std::io::{self, ErrorKind};
use tokio::sync::OnceCell;
use tower::{BoxError, ServiceBuilder};

const RECORD_KEY: &str = "quorate-record";
const BACKUP_KEY: &str = "quorate-backup";

pub(crate) struct Kubernetes {
    namespace: Option<String>,
    name: String,
    /// The first call makes the client, so that its tasks run on the replica's runtime.
    client: OnceCell<Client>,
}

/// A kind of object that holds bytes.
trait Holder:
    Resource<DynamicType = (), Scope = NamespaceResourceScope>
    + Clone
    + Debug
    + Serialize
    + DeserializeOwned
{
    fn holding(metadata: ObjectMeta, bytes: Vec<u8>) -> io::Result<Self>;
    fn into_bytes(self) -> Option<Vec<u8>>;
}

impl Holder for Lease {
    fn holding(mut metadata: ObjectMeta, bytes: Vec<u8>) -> io::Result<Self> {
        let text = String::from_utf8(bytes).map_err(io::Error::other)?;
        metadata.annotations = Some([(RECORD_KEY.to_owned(), text)].into());
        Ok(Self { metadata, ..Self::default() })
    }

    fn into_bytes(self) -> Option<Vec<u8>> {
        self.metadata.annotations?.remove(RECORD_KEY).map(String::into_bytes)
    }
}

impl Holder for Secret {
    fn holding(metadata: ObjectMeta, bytes: Vec<u8>) -> io::Result<Self> {
        let data = Some([(BACKUP_KEY.to_owned(), ByteString(bytes))].into());
        Ok(Self { metadata, data, ..Self::default() })
    }

    fn into_bytes(self) -> Option<Vec<u8>> {
        self.data?.remove(BACKUP_KEY).map(|it| it.0)
    }
}

impl Kubernetes {
    /// `path` is a name, or a namespace and a name.
    pub(crate) fn new(path: &str) -> io::Result<Self> {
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
        Ok(Self { namespace, name: format!("{name}-anchor"), client: OnceCell::new() })
    }

    async fn connect(&self) -> io::Result<Client> {
        let config = match Config::incluster() {
            Ok(config) => config,
            // The error of a kubeconfig can quote its credentials.
            Err(error) => Config::infer().await.map_err(|_| {
                invalid(format!(
                    "there is neither a service account ({error}) nor a valid kubeconfig: set \
                     automountServiceAccountToken to true in a pod, or else KUBECONFIG"
                ))
            })?,
        };
        // kube's default layers would log each failed request.
        let connector = config.rustls_https_connector().map_err(convert)?;
        let service = ServiceBuilder::new()
            .layer(config.base_uri_layer())
            .option_layer(config.auth_layer().map_err(convert)?)
            .map_err(BoxError::from)
            .service(legacy::Client::builder(TokioExecutor::new()).build(connector));
        Ok(Client::new(service, self.namespace.clone().unwrap_or(config.default_namespace)))
    }

    async fn api<K: Holder>(&self) -> io::Result<Api<K>> {
        Ok(Api::default_namespaced(self.client.get_or_try_init(|| self.connect()).await?.clone()))
    }

    async fn get<K: Holder>(&self) -> io::Result<Option<StoredObject>> {
        let Some(object) = unless_missing(self.api::<K>().await?.get(&self.name).await)? else {
            return Ok(None);
        };
        let version = version_of(&object);
        let bytes = object.into_bytes().ok_or_else(|| {
            let what = format!("{} {}", K::kind(&()), self.name);
            invalid(format!("quorate has not made the {what}: delete it, or choose another name"))
        })?;
        Ok(Some(StoredObject { bytes, version }))
    }

    async fn version<K: Holder>(&self) -> io::Result<Option<String>> {
        let found = self.api::<K>().await?.get_metadata(&self.name).await;
        Ok(unless_missing(found)?.as_ref().map(version_of))
    }

    async fn put<K: Holder>(&self, old: Option<String>, bytes: Vec<u8>) -> io::Result<bool> {
        let (uid, version) = old.as_deref().and_then(|it| it.split_once('/')).unzip();
        let metadata = ObjectMeta {
            name: Some(self.name.clone()),
            uid: uid.map(str::to_owned),
            resource_version: version.map(str::to_owned),
            ..ObjectMeta::default()
        };
        let api = self.api::<K>().await?;
        let object = K::holding(metadata, bytes)?;
        let written = match uid {
            None => api.create(&PostParams::default(), &object).await,
            Some(_) => api.replace(&self.name, &PostParams::default(), &object).await,
        };
        match written {
            Ok(_) => Ok(true),
            Err(kube::Error::Api(it)) if it.code == 409 || (it.code == 404 && uid.is_some()) => {
                Ok(false)
            }
            Err(error) => Err(convert(error)),
        }
    }
}

impl Anchor for Kubernetes {
    fn read(&self, slot: AnchorSlot) -> AnchorFuture<'_, Option<StoredObject>> {
        match slot {
            AnchorSlot::Record => Box::pin(self.get::<Lease>()),
            AnchorSlot::Backup => Box::pin(self.get::<Secret>()),
        }
    }

    fn swap(&self, slot: AnchorSlot, old: Option<String>, new: Vec<u8>) -> AnchorFuture<'_, bool> {
        match slot {
            AnchorSlot::Record => Box::pin(self.put::<Lease>(old, new)),
            AnchorSlot::Backup => Box::pin(self.put::<Secret>(old, new)),
        }
    }

    fn read_version(&self, slot: AnchorSlot) -> AnchorFuture<'_, Option<String>> {
        match slot {
            AnchorSlot::Record => Box::pin(self.version::<Lease>()),
            AnchorSlot::Backup => Box::pin(self.version::<Secret>()),
        }
    }

    fn object_name(&self, slot: AnchorSlot) -> String {
        let kind = if slot == AnchorSlot::Record { "Lease" } else { "Secret" };
        match self.client.get().map(Client::default_namespace).or(self.namespace.as_deref()) {
            Some(namespace) => format!("the {kind} {namespace}/{}", self.name),
            None => format!("the {kind} {}", self.name),
        }
    }
}

fn version_of(object: &impl ResourceExt) -> String {
    [object.uid(), object.resource_version()].map(Option::unwrap_or_default).join("/")
}

fn unless_missing<T>(found: kube::Result<T>) -> io::Result<Option<T>> {
    match found {
        // The 404 of a proxy has no reason, and proves nothing about the object.
        Err(kube::Error::Api(status)) if status.reason == "NotFound" => Ok(None),
        found => found.map(Some).map_err(convert),
    }
}

fn convert(error: kube::Error) -> io::Error {
    match error {
        kube::Error::Api(it) if matches!(it.code, 401 | 403) => {
            io::Error::new(ErrorKind::PermissionDenied, it.message)
        }
        kube::Error::Api(it) => io::Error::other(format!("status {}: {}", it.code, it.message)),
        other => io::Error::other(other),
    }
}
