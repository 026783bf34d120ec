//! Sends a request to the API server, and tells a refusal from an outage.

use super::object::Object;
use super::pod::Pod;
use super::throttle::Throttle;
use crate::{invalid, lock, unblocked};
use hyper::header::{ACCEPT, CONTENT_TYPE, RETRY_AFTER, USER_AGENT};
use hyper::{Method, Request, StatusCode};
use quorate::anchor::AnchorSlot;
use serde_json::Value;
use std::io::{self, ErrorKind};
use std::path::PathBuf;
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::sleep;

/// The forms in which the API server can return an object.
pub(super) const WHOLE: &str = "application/json";
pub(super) const METADATA: &str =
    "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1, application/json";
/// The pause before the second and last attempt with a token that the API server has refused.
const LOOKUP_PAUSE: Duration = Duration::from_millis(250);

pub(super) struct Api {
    transport: Transport,
    pub(super) namespace: String,
    pub(super) throttle: Mutex<Throttle>,
}

enum Transport {
    Pod(Box<Pod>),
    #[cfg(feature = "kubernetes")]
    Kubeconfig(kube::Client),
}

pub(super) struct Answer {
    status: StatusCode,
    retry_after: Option<Duration>,
    json: Value,
}

/// The kubeconfigs that `kubectl` reads. Without one, it too uses the pod's service account.
fn kubeconfigs() -> Vec<PathBuf> {
    let named = std::env::var_os("KUBECONFIG").filter(|paths| !paths.is_empty());
    let paths = match named {
        Some(paths) => Vec::from_iter(std::env::split_paths(&paths)),
        None => Vec::from_iter(std::env::home_dir().map(|home| home.join(".kube/config"))),
    };
    paths.into_iter().filter(|path| path.exists()).collect()
}

impl Api {
    pub(super) async fn connect(
        namespace: Option<String>,
        prefers_kubeconfig: bool,
    ) -> io::Result<Self> {
        let files = unblocked(|| Ok(kubeconfigs())).await?;
        let pod = match unblocked(Pod::load).await {
            Ok(pod) => Self::new(Transport::Pod(Box::new(pod)), namespace.clone()),
            #[cfg(feature = "kubernetes")]
            Err(error) => {
                let client = super::kubeconfig::connect(&files, &error).await?;
                return Ok(Self::new(Transport::Kubeconfig(client), namespace));
            }
            #[cfg(not(feature = "kubernetes"))]
            Err(error) => {
                return Err(invalid(format!(
                    "there is no service account ({error}): in a pod, set \
                     automountServiceAccountToken to true. A kubeconfig needs the feature \
                     `kubernetes` of quorate-anchors"
                )));
            }
        };
        match prefers_kubeconfig && !files.is_empty() {
            false => Ok(pod),
            #[cfg(feature = "kubernetes")]
            true => {
                let client = super::kubeconfig::connect_in_pod(&files).await?;
                Ok(Self::new(Transport::Kubeconfig(client), namespace))
            }
            // The pod's cluster may have an anchor of the same name, which a tool would change.
            #[cfg(not(feature = "kubernetes"))]
            true => Err(invalid(
                "kubectl uses a kubeconfig here, which needs a build with the feature `kubernetes`. \
                 For the pod's own cluster, set KUBECONFIG to a missing file",
            )),
        }
    }

    fn new(transport: Transport, namespace: Option<String>) -> Self {
        let namespace = namespace.unwrap_or_else(|| match &transport {
            Transport::Pod(pod) => pod.namespace.clone(),
            #[cfg(feature = "kubernetes")]
            Transport::Kubeconfig(client) => client.default_namespace().to_owned(),
        });
        Self { transport, namespace, throttle: Mutex::default() }
    }

    pub(super) fn collection(&self, slot: AnchorSlot) -> String {
        let namespace = &self.namespace;
        match slot {
            AnchorSlot::Record => {
                format!("/apis/coordination.k8s.io/v1/namespaces/{namespace}/leases")
            }
            AnchorSlot::Backup => format!("/api/v1/namespaces/{namespace}/secrets"),
        }
    }

    pub(super) async fn get(
        &self,
        slot: AnchorSlot,
        name: &str,
        form: &str,
    ) -> io::Result<Option<Object>> {
        let path = format!("{}/{name}", self.collection(slot));
        let answer = self.call(slot, Method::GET, &path, form, Vec::new()).await?;
        match answer.is_missing() {
            true => Ok(None),
            false => Object::from_json(slot, answer.into_json()?).map(Some),
        }
    }

    pub(super) async fn call(
        &self,
        slot: AnchorSlot,
        method: Method,
        path: &str,
        form: &str,
        body: Vec<u8>,
    ) -> io::Result<Answer> {
        lock(&self.throttle).check(slot)?;
        let content = if method == Method::PATCH { "application/merge-patch+json" } else { WHOLE };
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header(ACCEPT, form)
            .header(CONTENT_TYPE, content)
            .header(USER_AGENT, "quorate")
            .body(body)
            .map_err(io::Error::other)?;
        let mut answer = self.send(request.clone()).await?;
        // The API server also answers 401 if its own lookup of a valid token fails. So try once
        // more, because a 401 ends a starting replica.
        if answer.status == StatusCode::UNAUTHORIZED {
            sleep(LOOKUP_PAUSE).await;
            answer = self.send(request).await?;
        }
        let mut throttle = lock(&self.throttle);
        if !answer.is_refusal() {
            throttle.pause(slot).end();
            return Ok(answer);
        }
        let error = answer.error();
        throttle.pause(slot).note_refusal(&error, answer.retry_after);
        Err(error)
    }

    async fn send(&self, request: Request<Vec<u8>>) -> io::Result<Answer> {
        let answer = match &self.transport {
            Transport::Pod(pod) => pod.send(request).await?,
            #[cfg(feature = "kubernetes")]
            Transport::Kubeconfig(client) => super::kubeconfig::send(client, request).await?,
        };
        let header = answer.headers().get(RETRY_AFTER);
        let seconds = header.and_then(|value| value.to_str().ok()?.parse().ok());
        Ok(Answer {
            status: answer.status(),
            retry_after: seconds.map(Duration::from_secs),
            json: serde_json::from_slice(answer.body()).unwrap_or_default(),
        })
    }
}

impl Answer {
    /// The 404 of a proxy has no reason, and proves nothing about the object.
    pub(super) fn is_missing(&self) -> bool {
        self.status == StatusCode::NOT_FOUND && self.json["reason"] == "NotFound"
    }

    pub(super) fn is_conflict(&self) -> bool {
        self.status == StatusCode::CONFLICT
    }

    pub(super) fn is_success(&self) -> bool {
        self.status.is_success() && self.json["metadata"].is_object()
    }

    /// Whether the server runs, and would probably refuse the same request a second later.
    fn is_refusal(&self) -> bool {
        matches!(self.status.as_u16(), 401 | 403 | 429)
            || (self.status.is_server_error() && self.retry_after.is_some())
    }

    pub(super) fn into_json(self) -> io::Result<Value> {
        if self.is_success() { Ok(self.json) } else { Err(self.error()) }
    }

    fn error(&self) -> io::Error {
        let Some(message) = self.json["message"].as_str() else {
            // The API server throttles in plain text.
            return io::Error::other(match self.status {
                StatusCode::TOO_MANY_REQUESTS => {
                    "status 429: the API server throttles requests".to_owned()
                }
                status => format!("status {status}, not from the API server"),
            });
        };
        // A Role, a quota and a webhook can all cause the status 403.
        let lacks_right = message.contains("User \"") && message.contains(" cannot ");
        match (self.status.as_u16(), lacks_right) {
            (401, _) | (403, true) => io::Error::new(ErrorKind::PermissionDenied, message),
            (400 | 403 | 413 | 422, _) => invalid(format!(
                "a policy of the cluster refuses the object: {message}. Change the policy, or \
                 give the object what it demands. You can create a missing object empty"
            )),
            (code, _) => io::Error::other(format!("status {code}: {message}")),
        }
    }
}
