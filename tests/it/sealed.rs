//! The anchor is encrypted, and stays readable through each change of the secret or of TLS.

use crate::kit::HEARTBEAT;
use crate::options::bad_option;
use quorate::admin::StoredGroup;
use quorate::anchor::{Anchor, AnchorSlot};
use quorate::testing::MemoryAnchor;
use quorate::{Autopilot, Node, NodeBuilder, Replica, Result, Tls};
use quorate_test_kit::{SECRET as OLD, eventually, free_address};
use std::fs;
use std::time::Duration;
use tempfile::TempDir;

const NEW: &str = "a81d03c7e95f42b6d0173e8c5b9a64f2";
const MARKER: &str = "sk_live_4242";
const PERMIT: Duration = Duration::from_secs(6);

struct Service {
    anchor: MemoryAnchor,
    root: TempDir,
}

impl Service {
    async fn new() -> Self {
        let anchor = MemoryAnchor::with_changes(1 << 20);
        let service = Self { anchor, root: tempfile::tempdir().unwrap() };
        service.stored(OLD).end_wait().await.unwrap();
        service
    }

    fn stored(&self, key: &str) -> StoredGroup {
        StoredGroup::new(self.anchor.clone(), "shop").permit(PERMIT).key(key).unwrap()
    }

    /// A replica with a new address and an empty directory.
    fn builder(&self) -> NodeBuilder {
        let address = free_address();
        let builder = Node::builder(self.root.path().join(&address)).listen(address);
        builder.group_name("shop").heartbeat(HEARTBEAT)
    }

    fn autopilot(&self) -> Autopilot {
        Autopilot::anchor(self.anchor.clone()).permit(PERMIT)
    }

    async fn start(&self, tls: Tls) -> Result<Replica> {
        self.builder().tls(tls).autopilot(self.autopilot()).await
    }

    async fn shows_marker(&self) -> bool {
        let mut objects = self.anchor.read_changes().await.unwrap();
        objects.extend(
            [AnchorSlot::Record, AnchorSlot::Backup]
                .map(|slot| self.anchor.get(slot).unwrap_or_default()),
        );
        String::from_utf8_lossy(&objects.concat()).contains(MARKER)
    }

    async fn is_opened_by(&self, key: &str) -> bool {
        let Ok(contents) = self.stored(key).contents().await else { return false };
        String::from_utf8_lossy(&contents.bytes.unwrap_or_default()).contains(MARKER)
    }
}

async fn put_marker(replica: &Replica) {
    eventually("a put", async || replica.client().put("key", MARKER).await).await;
}

async fn assert_has_marker(replica: &Replica) {
    let entry = eventually("a read", async || replica.client().get("key").await).await;
    assert_eq!(entry.unwrap().value, MARKER);
}

fn certificates() -> Tls {
    let file = |name| format!("{}/tests/outside/tls/{name}", env!("CARGO_MANIFEST_DIR"));
    Tls::new(file("ca.pem")).identity(file("member.pem"), file("member.key"))
}

#[tokio::test]
async fn each_step_of_a_rotation_keeps_the_anchor_open_for_all_replicas_and_tools() {
    let service = Service::new().await;
    let first = service.start(Tls::secret(OLD)).await.unwrap();
    put_marker(&first).await;
    assert!(!service.shows_marker().await && service.is_opened_by(OLD).await);
    bad_option(service.start(Tls::secret(NEW)).await, &["list the old one too"]);

    let both = service.start(Tls::secret(format!("{NEW},{OLD}"))).await.unwrap();
    first.shutdown().await.unwrap();
    both.shutdown().await.unwrap();
    // A tool that has only the old secret must not lock the new one out.
    let takeover = service.stored(OLD).take_over(false).await.unwrap();
    let [file, draft] = ["backup", "draft"].map(|name| service.root.path().join(name));
    fs::write(&file, takeover.contents().bytes.as_ref().unwrap()).unwrap();
    takeover.draft(Some(&file), &draft).await.unwrap().commit().await.unwrap();

    let last = service.start(Tls::secret(NEW)).await.unwrap();
    assert_has_marker(&last).await;
    put_marker(&last).await;
    assert!(service.is_opened_by(NEW).await && !service.is_opened_by(OLD).await);
}

#[tokio::test]
async fn an_idle_leader_seals_the_anchor_again_when_its_file_of_secrets_changes() {
    let service = Service::new().await;
    let file = service.root.path().join("secret");
    fs::write(&file, OLD).unwrap();
    let replica = service.start(Tls::secret_file(&file)).await.unwrap();
    put_marker(&replica).await;
    let sealed_for_old = service.anchor.get(AnchorSlot::Backup).unwrap();
    fs::write(&file, format!("{NEW}\n{OLD}")).unwrap();
    eventually("the new secret opens", async || service.is_opened_by(NEW).await).await;
    assert!(service.is_opened_by(OLD).await);
    fs::write(&file, NEW).unwrap();
    eventually("the old one fails", async || !service.is_opened_by(OLD).await).await;
    // The store goes back to a time before the rotation.
    service.anchor.put(AnchorSlot::Backup, sealed_for_old);
    eventually("the leader writes again", async || service.is_opened_by(NEW).await).await;
}

#[tokio::test]
async fn a_key_of_its_own_keeps_the_anchor_through_a_move_to_certificates_and_back() {
    let service = Service::new().await;
    let loopback = service.builder().autopilot(service.autopilot()).await;
    bad_option(loopback, &["no key encrypts them", "`secret`", "`plaintext`"]);
    let with_secret = service.start(Tls::secret(OLD)).await.unwrap();
    put_marker(&with_secret).await;
    with_secret.shutdown().await.unwrap();

    bad_option(service.start(certificates()).await, &["no key encrypts them", "`anchor_key`"]);
    let start =
        |tls, key| service.builder().tls(tls).autopilot(service.autopilot().anchor_key(key));
    bad_option(start(certificates(), "/run/secrets/quorate/the-anchors-key").await, &["a path"]);
    let with_certificates = start(certificates(), OLD).await.unwrap();
    assert_has_marker(&with_certificates).await;
    // Its certificate would let this replica join, and later seal the data for its key alone.
    bad_option(start(certificates(), NEW).await, &["no secret that opens it"]);
    with_certificates.shutdown().await.unwrap();

    assert_has_marker(&start(Tls::secret(NEW), OLD).await.unwrap()).await;
    assert!(!service.shows_marker().await);
}

#[tokio::test]
async fn a_plain_anchor_is_sealed_only_when_no_replica_can_need_it_plain() {
    let service = Service::new().await;
    let autopilot = || service.autopilot();
    let plain = service.builder().plaintext().hold_format_level().autopilot(autopilot());
    let plain = plain.await.unwrap();
    put_marker(&plain).await;
    plain.shutdown().await.unwrap();

    let of_level_5 = service.builder().tls(Tls::secret(OLD)).hold_format_level();
    for builder in [of_level_5, service.builder().tls(Tls::secret(OLD).optional())] {
        let replica = builder.autopilot(autopilot()).await.unwrap();
        put_marker(&replica).await;
        replica.shutdown().await.unwrap();
        assert!(service.shows_marker().await);
    }

    let _replica = service.start(Tls::secret(OLD)).await.unwrap();
    eventually("the seal", async || !service.shows_marker().await).await;
    assert!(service.is_opened_by(OLD).await);
    bad_option(service.builder().plaintext().autopilot(autopilot()).await, &["is encrypted"]);
}

#[tokio::test]
async fn a_new_group_seals_its_first_save_although_its_level_is_held() {
    let service = Service::new().await;
    let held = service.builder().tls(Tls::secret(OLD)).hold_format_level();
    let replica = held.autopilot(service.autopilot()).await.unwrap();
    put_marker(&replica).await;
    assert!(!service.shows_marker().await && service.is_opened_by(OLD).await);
}
