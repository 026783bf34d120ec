//! The time to live of a lease in a service with an anchor, whose replicas all stop and start.

use crate::anchor::{serve, start};
use crate::kit::SECOND;
use quorate::admin::{Backup, StoredGroup};
use quorate::anchor::AnchorSlot;
use quorate::testing::{Group, MemoryAnchor};
use quorate::{Client, LeaseId, Node};
use std::time::Duration;

const MINUTE: Duration = Duration::from_secs(60);

/// A service of one replica, with a key under a lease.
struct Service {
    anchor: MemoryAnchor,
    group: Group,
    replica: usize,
    lease: LeaseId,
}

impl Service {
    async fn with_lease(ttl: Duration) -> Self {
        let anchor = MemoryAnchor::default();
        let group = start(1, &anchor).await.unwrap();
        let grant = group.on(0, async |client| {
            let lease = client.lease_grant(ttl).await?.id;
            client.put("banned", "").lease(lease).await.map(|_| lease)
        });
        let lease = grant.await.unwrap();
        Self { anchor, group, replica: 0, lease }
    }

    async fn left(&self) -> Option<Duration> {
        self.group.on(self.replica, async |client| left(&client, self.lease).await).await
    }

    async fn restart(&self) {
        self.group.shutdown(self.replica).await;
        self.group.restart(self.replica).await.unwrap();
    }

    async fn start_empty(&mut self) {
        self.replica = self.group.add_replica(serve).await.unwrap();
    }
}

async fn left(client: &Client, lease: LeaseId) -> Option<Duration> {
    Some(client.lease_time_to_live(lease).timeout(MINUTE).await.unwrap()?.remaining)
}

/// A lease never expires early. It loses the time since the last tick, and an election counts.
#[track_caller]
fn assert_about(left: Option<Duration>, seconds: u32) {
    let expected = SECOND * (seconds - 2)..=SECOND * (seconds + 15);
    assert!(left.is_some_and(|left| expected.contains(&left)), "{left:?} is not {seconds} s");
}

#[tokio::test]
async fn a_key_expires_in_time_although_the_service_is_stopped_and_started_in_order() {
    for keeps_directory in [true, false] {
        let mut service = Service::with_lease(MINUTE * 5).await;
        for expected in [Some(180), Some(60), None] {
            service.group.run_for(MINUTE * 2).await;
            if keeps_directory {
                service.restart().await;
            } else {
                service.group.shutdown(service.replica).await;
                service.start_empty().await;
            }
            match expected {
                Some(seconds) => assert_about(service.left().await, seconds),
                None => assert_eq!(service.left().await, None),
            }
        }
        let key = service.group.on(service.replica, async |client| client.get("banned").await);
        assert_eq!(key.await.unwrap(), None);
    }
}

#[tokio::test]
async fn the_shortest_long_lease_expires_although_the_service_restarts_every_12_s() {
    let service = Service::with_lease(SECOND * 30).await;
    for is_alive in [true, true, false] {
        service.group.run_for(SECOND * 12).await;
        service.restart().await;
        assert_eq!(service.left().await.is_some(), is_alive);
    }
}

/// The clock of such a lease is otherwise logged once a minute.
#[tokio::test]
async fn at_least_half_of_each_short_run_counts_for_a_lease_of_two_days() {
    let ttl = MINUTE * 60 * 48;
    let service = Service::with_lease(ttl).await;
    for _ in 0..3 {
        service.group.run_for(SECOND * 20).await;
        service.restart().await;
    }
    let used = ttl - service.left().await.unwrap();
    assert!((SECOND * 30..SECOND * 65).contains(&used), "{used:?}");
}

#[tokio::test]
async fn a_lease_keeps_counting_after_the_loss_of_all_replicas_unless_the_record_is_lost_too() {
    let mut service = Service::with_lease(MINUTE * 5).await;
    for (deletes_record, seconds) in [(false, 180), (true, 300)] {
        service.group.run_for(MINUTE * 2).await;
        service.group.kill(service.replica).await;
        if deletes_record {
            service.anchor.delete(AnchorSlot::Record);
        }
        service.start_empty().await;
        assert_about(service.left().await, seconds);
    }
}

#[tokio::test]
async fn a_lease_that_was_renewed_just_before_the_loss_of_all_replicas_has_its_full_time() {
    let mut service = Service::with_lease(MINUTE * 5).await;
    service.group.run_for(MINUTE * 2).await;
    let renew = async |client: Client| client.lease_keep_alive(service.lease).await;
    service.group.on(0, renew).await.unwrap();
    service.group.kill(0).await;
    service.start_empty().await;
    assert_about(service.left().await, 300);
}

#[tokio::test]
async fn a_tool_keeps_the_deadlines_of_the_present_backup_and_a_restore_starts_them_again() {
    let dir = tempfile::tempdir().unwrap();
    let [present, older, draft, later_draft, restored] =
        ["present", "older", "draft", "later draft", "restored"].map(|it| dir.path().join(it));
    let service = Service::with_lease(MINUTE * 5).await;
    let stored = |name| StoredGroup::new(service.anchor.clone(), name).permit(SECOND);
    service.group.run_for(MINUTE * 2).await;
    let mut bytes = Vec::new();
    let info = service.group.on(0, async |client| client.backup(&mut bytes).await).await.unwrap();
    std::fs::write(&older, bytes).unwrap();
    service.group.shutdown(0).await;

    let takeover = stored(&info.group_name).take_over(false).await.unwrap();
    std::fs::write(&present, takeover.contents().bytes.as_ref().unwrap()).unwrap();
    let draft = takeover.draft(Some(&present), &draft).await.unwrap();
    assert_about(left(&draft.node().client(), service.lease).await, 180);
    draft.commit().await.unwrap();

    let takeover = stored(&info.group_name).take_over(false).await.unwrap();
    let draft = takeover.draft(Some(&older), &later_draft).await.unwrap();
    assert_about(left(&draft.node().client(), service.lease).await, 300);

    Backup::restore(&present, &restored).await.unwrap();
    let node = Node::builder(restored).solo().await.unwrap();
    assert_about(left(&node.client(), service.lease).await, 300);
}
