//! What `MemberAdd` and `MemberUpdate` have promised, until the member has started. It is public for the program.
//!
//! etcd adds a member before its process exists. A quorate node joins or moves by itself, so these calls only record an
//! *admission*, and the quorum never depends on a member that has not started.
//!
//! ```text
//! MemberAdd ─▶ admission ─▶ the node joins as a learner ─▶ it promotes itself, if admitted as a voter ─▶ it removes the admission
//! ```
//!
//! With TLS, an admission lets a host act as a member. So it is stored in the policy, which only root can change, and not
//! in a key, which any writer could forge or delete. It is a role without users:
//!
//! ```text
//! name: etcd-member-<id>      permission: read the key `quorate/etcd/1 <group> <voter|learner|move> <address>`
//! ```
//!
//! The numbers are hexadecimal. Two additions at the same time foresee the same id, so the group refuses the second role.

use quorate::admin::Status;
use quorate::auth::{AccessRole, Auth, Permission, PolicyRefusal};
use quorate::{KeyRange, Node, NodeId, Reason, Replica, Result};
use std::net::SocketAddr;
use std::time::Duration;
use tokio::sync::{Mutex, mpsc, oneshot};

const ROLE_PREFIX: &str = "etcd-member-";
/// The first word of the key. It ends with the version of the format.
const FORMAT: &str = "quorate/etcd/1";
const RETRY_PAUSE: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    Voter,
    Learner,
    Move,
}

impl Purpose {
    fn word(self) -> &'static str {
        match self {
            Self::Voter => "voter",
            Self::Learner => "learner",
            Self::Move => "move",
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Admission {
    /// A restored backup has the admissions of another group, which do not count.
    pub(crate) group: u128,
    /// A new member gets this id, or a higher one if the members change before it joins.
    pub(crate) id: u64,
    pub(crate) purpose: Purpose,
    /// In the form of [`normal_address`].
    pub(crate) address: String,
}

/// One spelling for all the ways to write a `host:port`.
pub(crate) fn normal_address(address: &str) -> String {
    let address = address.to_ascii_lowercase();
    match address.strip_prefix("localhost:") {
        Some(port) => format!("127.0.0.1:{port}"),
        None => address.parse().map_or(address, |it: SocketAddr| it.to_string()),
    }
}

impl Admission {
    fn to_role(&self) -> AccessRole {
        let key = format!("{FORMAT} {:x} {} {}", self.group, self.purpose.word(), self.address);
        AccessRole::new(format!("{ROLE_PREFIX}{:x}", self.id))
            .allow(Permission::read(KeyRange::key(key)))
    }

    fn from_role(role: &AccessRole) -> Option<Self> {
        let id = u64::from_str_radix(role.name.strip_prefix(ROLE_PREFIX)?, 16).ok()?;
        let [Permission::Keys { range, .. }] = &role.permissions[..] else { return None };
        let words: Vec<_> = str::from_utf8(range.start()).ok()?.split(' ').collect();
        let [FORMAT, group, purpose, address] = words[..] else { return None };
        let purposes = [Purpose::Voter, Purpose::Learner, Purpose::Move];
        Some(Self {
            group: u128::from_str_radix(group, 16).ok()?,
            id,
            purpose: purposes.into_iter().find(|it| it.word() == purpose)?,
            address: address.to_owned(),
        })
    }

    /// The member that the admission is for. `None` if that member has not joined yet, or was removed.
    pub(crate) fn member(&self, status: &Status) -> Option<NodeId> {
        let found = status.members.iter().find(|(id, address)| match self.purpose {
            Purpose::Move => id.get() == self.id,
            _ => id.get() >= self.id && normal_address(address) == self.address,
        });
        found.map(|(id, _)| *id)
    }

    /// Whether the member has yet to join, to be promoted or to move.
    pub(crate) fn is_open(&self, status: &Status) -> bool {
        let is_elsewhere = |(id, address): &(NodeId, String)| {
            id.get() == self.id && normal_address(address) != self.address
        };
        match self.purpose {
            _ if self.group != status.group => false,
            Purpose::Voter => self.member(status).is_none_or(|id| !status.voters.contains(&id)),
            Purpose::Learner => self.member(status).is_none(),
            Purpose::Move => status.members.iter().any(is_elsewhere),
        }
    }
}

/// Reads and changes the admissions of a group, with the rights of a member. A handler has to check its caller first.
#[derive(Debug)]
pub struct Admissions {
    auth: Auth,
    /// Replicas choose their members by themselves, so they admit none.
    pub(crate) is_of_replica: bool,
    /// Handlers cannot borrow the node, so they ask [`Self::run`] for the next id.
    ask: mpsc::Sender<oneshot::Sender<NodeId>>,
    asked: Mutex<mpsc::Receiver<oneshot::Sender<NodeId>>>,
}

impl Admissions {
    /// The admissions of the group of `node`.
    pub fn new(node: &Node) -> Self {
        let (ask, asked) = mpsc::channel(1);
        Self { auth: node.client().auth(), is_of_replica: false, ask, asked: Mutex::new(asked) }
    }

    pub(crate) fn of_replica(replica: &Replica) -> Self {
        let (ask, asked) = mpsc::channel(1);
        Self { auth: replica.client().auth(), is_of_replica: true, ask, asked: Mutex::new(asked) }
    }

    /// All stored admissions. Without a majority, they are those that this member knows.
    pub(crate) async fn all(&self) -> Result<Vec<Admission>> {
        Ok(self.auth.policy().await?.roles.iter().filter_map(Admission::from_role).collect())
    }

    /// The addresses at which members are expected to start.
    pub async fn addresses(&self, node: &Node) -> Result<Vec<String>> {
        let (all, status) = (self.all().await?, node.status());
        Ok(all.into_iter().filter(|it| it.is_open(&status)).map(|it| it.address).collect())
    }

    /// Returns false if there is an admission with this id already.
    pub(crate) async fn add(&self, admission: &Admission) -> Result<bool> {
        unless_refused(self.auth.add_role(admission.to_role()).await, PolicyRefusal::RoleExists)
    }

    pub(crate) async fn remove(&self, admission: &Admission) -> Result<()> {
        let removed = self.auth.remove_role(admission.to_role().name).await;
        unless_refused(removed, PolicyRefusal::RoleNotFound).map(drop)
    }

    /// The id of the next node that joins. It needs a running [`Self::run`].
    pub(crate) async fn next_id(&self) -> Option<NodeId> {
        let (answer, answered) = oneshot::channel();
        self.ask.send(answer).await.ok()?;
        answered.await.ok()
    }

    /// Completes the admission of `node`, and answers [`Self::next_id`].
    pub(crate) async fn run(&self, node: &Node) -> ! {
        let answer = async {
            while let Some(answer) = self.asked.lock().await.recv().await {
                // The handler may have been cancelled.
                let _ = answer.send(node.next_member_id());
            }
        };
        tokio::join!(self.complete(node), answer);
        std::future::pending().await
    }

    /// Promotes `node` if it was admitted as a voter, and removes its admission. Tries until that has succeeded.
    ///
    /// # Cancel safety
    ///
    /// The next call continues the work, also after a restart.
    pub async fn complete(&self, node: &Node) {
        let mut has_warned = false;
        loop {
            match self.try_to_complete(node).await {
                Ok(true) => return,
                Ok(false) => {}
                // Only an operator can end this refusal, as beside a member that runs with `solo`.
                Err(error)
                    if !has_warned && matches!(error.reason(), Reason::BadMembers { .. }) =>
                {
                    has_warned = true;
                    tracing::warn!(%error, "this member does not get its vote yet");
                }
                Err(error) => {
                    tracing::debug!(%error, "cannot complete this member's admission yet")
                }
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
    }

    async fn try_to_complete(&self, node: &Node) -> Result<bool> {
        node.ready().await?;
        let (all, status) = (self.all().await?, node.status());
        for own in all.iter().filter(|it| it.member(&status) == Some(status.id)) {
            match own.purpose {
                _ if !own.is_open(&status) => {}
                Purpose::Voter => node.client().promote_member(status.id).await?,
                Purpose::Learner | Purpose::Move => return Ok(false),
            }
            self.remove(own).await?;
        }
        Ok(true)
    }
}

/// Whether a change of the policy has happened. The refusal `expected` is no error.
fn unless_refused(changed: Result<()>, expected: PolicyRefusal) -> Result<bool> {
    changed.map(|()| true).or_else(|error| match error.reason() {
        Reason::PolicyRefused { cause } if *cause == expected => Ok(false),
        _ => Err(error),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_admission_keeps_its_stored_form_and_other_roles_are_not_admissions() {
        let role = |name, key| AccessRole::new(name).allow(Permission::read(KeyRange::key(key)));
        for (purpose, key) in [
            (Purpose::Voter, "quorate/etcd/1 ff voter [::1]:2380"),
            (Purpose::Learner, "quorate/etcd/1 ff learner [::1]:2380"),
            (Purpose::Move, "quorate/etcd/1 ff move [::1]:2380"),
        ] {
            let admission =
                Admission { group: 255, id: 1024, purpose, address: normal_address("[0::1]:2380") };
            assert_eq!(admission.to_role(), role("etcd-member-400", key));
            assert_eq!(Admission::from_role(&admission.to_role()), Some(admission));
            assert_eq!(Admission::from_role(&role("web", key)), None);
        }
        assert_eq!(Admission::from_role(&role("etcd-member-400", "/config")), None);
    }
}
