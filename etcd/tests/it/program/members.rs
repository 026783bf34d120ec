//! Tests of `MemberAdd` and `MemberUpdate`, in plain text and with a certificate for each host.

use super::authority;
use crate::kit::*;
use quorate::Node;
use quorate::auth::{AccessRole, Permission, Policy, User};
use quorate_etcd::messages::*;
use quorate_test_kit::needs;
use std::path::Path;
use tonic::Status;

/// The addresses and flags of a member, which can start several times.
struct Host<'a> {
    dir: &'a Path,
    name: &'a str,
    port: u16,
    peer: String,
    flags: Vec<String>,
}

impl<'a> Host<'a> {
    fn plain(dir: &'a Path, name: &'a str) -> Self {
        let peer = format!("http://127.0.0.1:{}", free_port());
        Self { dir, name, port: free_port(), peer, flags: Vec::new() }
    }

    /// `name` is that of the certificate, and begins with the host.
    fn with_tls(dir: &'a Path, name: &'a str) -> Self {
        let flags = vec![
            format!("--peer-cert-file={name}.pem"),
            format!("--peer-key-file={name}.key"),
            "--peer-trusted-ca-file=ca.pem".to_owned(),
        ];
        let peer = format!("https://{}:{}", name.split('+').next().unwrap(), free_port());
        Self { dir, name, port: free_port(), peer, flags }
    }

    /// Founds a group, or joins that of `others`.
    fn start(&self, others: &[&Self]) -> Process {
        let cluster: Vec<_> =
            others.iter().chain([&self]).map(|it| format!("{}={}", it.name, it.peer)).collect();
        let mut flags = self.flags.clone();
        flags.extend([
            format!("--listen-peer-urls={}", self.peer),
            format!("--initial-advertise-peer-urls={}", self.peer),
            format!("--initial-cluster={}", cluster.join(",")),
            format!(
                "--initial-cluster-{}",
                if others.is_empty() { "token=own" } else { "state=existing" }
            ),
        ]);
        Process::start(PROGRAM, self.dir, self.name, (self.port, 0), &flags)
    }

    async fn run(&self, others: &[&Self]) -> (Process, Etcd) {
        let process = self.start(others);
        process.ready().await;
        (process, Etcd::connect(self.port).await)
    }
}

async fn add(etcd: &Etcd, url: &str, is_learner: bool) -> Result<u64, Status> {
    let added =
        etcd.add_member(MemberAddRequest { peer_ur_ls: vec![url.to_owned()], is_learner }).await?;
    Ok(added.member.unwrap().id)
}

async fn update(etcd: &Etcd, id: u64, url: &str) -> Result<Vec<Member>, Status> {
    Ok(etcd
        .update_member(MemberUpdateRequest { id, peer_ur_ls: vec![url.to_owned()] })
        .await?
        .members)
}

async fn listed(etcd: &Etcd) -> Vec<Member> {
    etcd.members(MemberListRequest { linearizable: true }).await.unwrap().members
}

/// Waits until each admitted member has started, has its role, and has removed its admission.
async fn settled(etcd: &Etcd) {
    let roles = async || etcd.roles(AuthRoleListRequest {}).await;
    eventually("no admission is left", async || {
        roles().await.is_ok_and(|it| !it.roles.iter().any(|role| role.starts_with("etcd-member-")))
    })
    .await;
}

#[track_caller]
fn assert_refused<T: std::fmt::Debug>(result: Result<T, Status>, text: &str) {
    let error = result.unwrap_err();
    assert!(error.message().contains(text), "{error}");
}

#[needs(etcdctl)]
#[tokio::test]
async fn added_members_keep_their_ids_and_roles_and_one_moves() {
    let dir = tempfile::tempdir().unwrap();
    let [a, b, mut c] = ["a", "b", "c"].map(|name| Host::plain(dir.path(), name));
    let (first, etcd) = a.run(&[]).await;
    let printed =
        succeeded(etcdctl(&first.url(), &["member", "add", "b", "--peer-urls", &b.peer]).await);
    assert!(printed.contains(&format!("CLUSTER=\"a={},b={}\"", a.peer, b.peer)), "{printed}");
    let voter = listed(&etcd).await.pop().unwrap();
    assert_eq!((&*voter.name, voter.is_learner), ("", false));
    assert_eq!(etcd.set("k", "v").await, 2, "the addition takes no revision and no quorum");

    drop(first);
    let (_first, etcd) = a.run(&[]).await;
    let (_second, at_second) = b.run(&[&a]).await;
    settled(&at_second).await;
    let id = add(&at_second, &c.peer, true).await.unwrap();
    assert_refused(etcd.promote(MemberPromoteRequest { id }).await, "in sync with leader");
    let (third, _) = c.run(&[&a, &b]).await;
    settled(&etcd).await;
    let roles =
        async || listed(&etcd).await.iter().map(|it| (it.id, it.is_learner)).collect::<Vec<_>>();
    assert_eq!(roles().await, [(1, false), (voter.id, false), (id, true)]);
    etcd.promote(MemberPromoteRequest { id }).await.unwrap();

    update(&etcd, 1, &a.peer).await.unwrap();
    c.peer = format!("http://127.0.0.1:{}", free_port());
    assert_eq!(update(&etcd, id, &c.peer).await.unwrap()[2].peer_ur_ls, [&*c.peer]);
    drop(third);
    let _third = c.run(&[&a, &b]).await;
    settled(&etcd).await;
    assert_eq!(listed(&etcd).await[2].peer_ur_ls, [&*c.peer]);
    assert_eq!(roles().await, [(1, false), (voter.id, false), (id, false)]);
}

#[tokio::test]
async fn an_unstarted_member_is_updated_and_removed_and_bad_requests_change_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let [a, b, c, d] = ["a", "b", "c", "d"].map(|name| Host::plain(dir.path(), name));
    let (_first, etcd) = a.run(&[]).await;
    for url in
        ["", "127.0.0.1:1", "http://127.0.0.1", "http://0.0.0.0:1", "http://127.0.0.1:1/path"]
    {
        assert_refused(add(&etcd, url, false).await, "given member URLs are invalid");
    }
    assert_refused(
        add(&etcd, &b.peer.replace("http", "https"), false).await,
        "begins with http://",
    );
    assert_refused(
        add(&etcd, &a.peer.replace("127.0.0.1", "LocalHost"), false).await,
        "already exists",
    );
    assert_refused(update(&etcd, 99, &b.peer).await, "member not found");

    // The group refuses to remove its only voter, whose move must then stay admitted.
    update(&etcd, 1, &d.peer).await.unwrap();
    etcd.remove(MemberRemoveRequest { id: 1 }).await.unwrap_err();
    assert_eq!(listed(&etcd).await[0].peer_ur_ls, [&*d.peer]);
    update(&etcd, 1, &a.peer).await.unwrap();

    let (one, other) = tokio::join!(add(&etcd, &b.peer, false), add(&etcd, &c.peer, false));
    assert_ne!(one.is_ok(), other.is_ok());
    let id = one.or(other).unwrap();
    assert_refused(add(&etcd, &d.peer, true).await, "start it or remove it first");
    assert_refused(update(&etcd, id, &a.peer).await, "already exists");
    update(&etcd, id, &d.peer).await.unwrap();

    // A node without an admission takes the id, and must not take the role with it.
    let _second = b.run(&[&a]).await;
    let members = listed(&etcd).await;
    assert_eq!((members[1].id, members[1].is_learner), (id, true));
    assert_eq!(members[2].peer_ur_ls, [&*d.peer]);
    let new_id = format!("now has the id {:x}", members[2].id);
    assert_refused(etcd.remove(MemberRemoveRequest { id }).await, &new_id);
    assert_refused(etcd.promote(MemberPromoteRequest { id }).await, &new_id);
    etcd.remove(MemberRemoveRequest { id: members[2].id }).await.unwrap();
    assert_eq!(listed(&etcd).await.iter().map(|it| it.id).collect::<Vec<_>>(), [1, id]);
}

#[needs(etcdctl)]
#[tokio::test]
async fn a_member_that_was_down_trusts_a_leader_whose_host_was_added_meanwhile() {
    let dir = tempfile::tempdir().unwrap();
    let names = ["127.0.0.2", "127.0.0.3", "127.0.0.4"];
    names.into_iter().for_each(authority(dir.path(), "ca"));
    let [a, b, c] = names.map(|name| Host::with_tls(dir.path(), name));
    let (first, etcd) = a.run(&[]).await;
    let learner = add(&etcd, &b.peer, true).await.unwrap();
    let second = b.run(&[&a]).await;
    settled(&etcd).await;
    drop(second);

    let id = add(&etcd, &c.peer, false).await.unwrap();
    let _third = c.run(&[&a, &b]).await;
    settled(&etcd).await;
    succeeded(etcdctl(&first.url(), &["move-leader", &format!("{id:x}")]).await);
    etcd.set("k", "v").await;
    let (_second, at_second) = b.run(&[&a]).await;
    assert_eq!(at_second.list("k").await.len(), 1);

    // The founder's flags name no other host, and it needs one to repair its state.
    let data = dir.path().join("127.0.0.2.etcd");
    let saved = || std::fs::read_to_string(data.join("PEERS")).unwrap_or_default();
    eventually("the founder has saved its peers", async || saved().lines().count() == 3).await;
    etcd.promote(MemberPromoteRequest { id: learner }).await.unwrap();
    drop(first);
    std::fs::write(data.join("UNTRUSTED"), "").unwrap();
    let (_first, etcd) = a.run(&[]).await;
    assert_eq!(etcd.list("k").await.len(), 1);
    assert!(!data.join("UNTRUSTED").exists());
}

#[tokio::test]
async fn only_root_adds_a_voter_to_embedded_members_under_authentication() {
    let [one, other] = [0; 2].map(|_| tempfile::tempdir().unwrap());
    let [seed, address] = [0; 2].map(|_| format!("127.0.0.1:{}", free_port()));
    let founder = Node::builder(&one).listen(&seed).grow_as_etcd().form([&seed]).await.unwrap();
    founder.ready().await.unwrap();
    let first = Embedded::serve(founder, one).await;
    let role = AccessRole::new("operators").allow(Permission::Operate);
    first.protect(Policy::default().role(role).user(User::new("operator").role("operators"))).await;
    let etcd = first.client().await.log_in("operator").await;
    assert_refused(add(&etcd, &format!("http://{address}"), false).await, "permission denied");
    let etcd = first.client().await.log_in("root").await;
    let id = add(&etcd, &format!("http://{address}"), false).await.unwrap();
    let joined = Node::builder(&other).listen(&address).join([seed]).await.unwrap();
    let _second = Embedded::serve(joined, other).await;
    eventually("it votes", async || first.node.status().voters.contains(&id.into())).await;
}

/// Waits until a node that tries to join has logged that the group refuses its certificate.
async fn distrusted(node: &Process) {
    eventually("it is refused", async || node.log().contains("with the certificate of a member"))
        .await;
}

#[tokio::test]
async fn a_certificate_of_the_authority_joins_only_after_its_host_is_admitted_and_never_beside_fixed_names()
 {
    let dir = tempfile::tempdir().unwrap();
    let names = ["127.0.0.2", "127.0.0.3", "127.0.0.4+member.quorate.internal", "127.0.0.5"];
    names.into_iter().for_each(authority(dir.path(), "ca"));
    let [by_host, guest, by_name, stranger] = names.map(|name| Host::with_tls(dir.path(), name));
    let ((_one, etcd), (_other, fixed)) = tokio::join!(by_host.run(&[]), by_name.run(&[]));
    add(&fixed, &stranger.peer, true).await.unwrap();
    let (joining, refused) = (guest.start(&[&by_host]), stranger.start(&[&by_name]));
    tokio::join!(distrusted(&joining), distrusted(&refused));
    assert_eq!(listed(&etcd).await.len(), 1);

    add(&etcd, &guest.peer, false).await.unwrap();
    joining.ready().await;
    assert_eq!(listed(&fixed).await[1].name, "");
}
