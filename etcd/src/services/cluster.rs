//! The service `Cluster`: lists, adds, updates, promotes and removes members.
//!
//! The list shows the group as it will be when the [admitted](crate::admissions) members have started.

use crate::admissions::{Admission, Purpose, normal_address};
use crate::connection::Connection;
use crate::errors::{etcd_error, member_not_found, to_status};
use crate::messages::{
    Member, MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse,
};
use quorate::NodeId;
use std::net::IpAddr;
use std::time::Duration;
use tokio::time::timeout;
use tokio_rustls::rustls::pki_types::ServerName;
use tonic::{Code, Status};

/// How long a promotion waits for the learner to catch up. It is below the 5 s for which `etcdctl` waits, so that the
/// operator gets the reason and not a timeout.
const PROMOTION_TIME: Duration = Duration::from_secs(3);
/// How long a list that need not be linearizable waits for the admissions.
const ADMISSIONS_TIME: Duration = Duration::from_secs(1);
/// The list sets this bit in the id of an unstarted member, if a node without an admission has taken that id.
const DISPLACED: u64 = 1 << 48;

/// The members of the group, and the open admissions.
struct Roll<'a> {
    connection: &'a Connection,
    status: quorate::admin::Status,
    open: Vec<Admission>,
}

impl<'a> Roll<'a> {
    /// Also returns the admissions that are not open. Read `admissions` before this call: in the other order, a member that
    /// joins in between would be missing.
    async fn new(
        connection: &'a Connection,
        admissions: Vec<Admission>,
    ) -> Result<(Self, Vec<Admission>), Status> {
        let status = connection.status().await?;
        let (open, closed) = admissions.into_iter().partition(|it| it.is_open(&status));
        Ok((Self { connection, status, open }, closed))
    }

    async fn current(connection: &'a Connection) -> Result<(Self, Vec<Admission>), Status> {
        _ = connection.client.txn().await.map_err(to_status)?;
        Self::new(connection, connection.shared.admissions.all().await.map_err(to_status)?).await
    }

    /// Removes the admissions that are not open, because a change could open one again, or need its id.
    async fn for_change(connection: &'a Connection) -> Result<Self, Status> {
        let (roll, closed) = Self::current(connection).await?;
        for admission in &closed {
            connection.shared.admissions.remove(admission).await.map_err(to_status)?;
        }
        Ok(roll)
    }

    fn has_joined(&self, id: u64) -> bool {
        self.status.members.iter().any(|(member, _)| member.get() == id)
    }

    fn listed_id(&self, admission: &Admission) -> u64 {
        match admission.member(&self.status) {
            Some(id) => id.get(),
            None if self.has_joined(admission.id) => admission.id | DISPLACED,
            None => admission.id,
        }
    }

    fn admission(&self, id: u64) -> Option<&Admission> {
        self.open.iter().find(|it| self.listed_id(it) == id)
    }

    fn unstarted(&self) -> impl Iterator<Item = &Admission> {
        self.open.iter().filter(|it| it.member(&self.status).is_none())
    }

    fn members(&self) -> Vec<Member> {
        let urls =
            |address: &str| vec![format!("{}://{address}", self.connection.shared.peer_scheme)];
        let started = |(id, address): &(NodeId, String)| {
            let profile = self.status.profiles.iter().find(|profile| profile.id == *id);
            // `etcdctl` shows a member without a name as "unstarted".
            let name = profile.map(|profile| profile.name.clone()).filter(|name| !name.is_empty());
            Member {
                id: id.get(),
                name: name.unwrap_or_else(|| format!("member-{id}")),
                peer_ur_ls: urls(self.admission(id.get()).map_or(address, |it| &it.address)),
                client_ur_ls: profile
                    .map(|profile| profile.client_addresses.clone())
                    .unwrap_or_default(),
                is_learner: !self.status.voters.contains(id),
            }
        };
        let unstarted = |admission: &Admission| Member {
            id: self.listed_id(admission),
            peer_ur_ls: urls(&admission.address),
            is_learner: admission.purpose == Purpose::Learner,
            ..Member::default()
        };
        self.status.members.iter().map(started).chain(self.unstarted().map(unstarted)).collect()
    }

    /// Fails if another member than `own` has this address, or is admitted at it.
    fn check_free(&self, address: &str, own: Option<u64>) -> Result<(), Status> {
        let present = self.status.members.iter().map(|(id, at)| (id.get(), at));
        let admitted = self.open.iter().map(|it| (self.listed_id(it), &it.address));
        match present
            .chain(admitted)
            .any(|(id, at)| Some(id) != own && normal_address(at) == address)
        {
            true => Err(etcd_error(Code::FailedPrecondition, "Peer URLs already exists")),
            false => Ok(()),
        }
    }

    /// Fails if `member add` has printed `id` for one member, and another node has taken it.
    fn check_unambiguous(&self, id: u64) -> Result<(), Status> {
        match self.unstarted().find(|it| it.id == id && self.has_joined(id)) {
            Some(added) => Err(Status::failed_precondition(format!(
                "quorate: another node has taken the id {id:x}, and the member that was added at {} now has the id {:x}: \
                 start or remove that member first, and check `member list`",
                added.address,
                self.listed_id(added)
            ))),
            None => Ok(()),
        }
    }

    /// Stores a withdrawn admission again, unless the group has one with its id.
    async fn restore(&self, admission: Option<Admission>) {
        if let Some(admission) = admission
            && let Err(error) = self.connection.shared.admissions.add(&admission).await
        {
            tracing::warn!(%error, member = admission.id, "a failed call has withdrawn an admission: check `member list`");
        }
    }

    async fn admit(&mut self, admission: Admission) -> Result<(), Status> {
        if !self.connection.shared.admissions.add(&admission).await.map_err(to_status)? {
            return Err(Status::failed_precondition(
                "quorate: another call has changed the members at the same time: check `member list`, and try again",
            ));
        }
        let (member, address) = (admission.id, &admission.address);
        tracing::info!(member, address, purpose = ?admission.purpose, "a member is admitted");
        self.open.push(admission);
        Ok(())
    }

    async fn withdraw(&mut self, id: u64) -> Result<(), Status> {
        let Some(at) = self.open.iter().position(|it| self.listed_id(it) == id) else {
            return Ok(());
        };
        self.connection.shared.admissions.remove(&self.open.remove(at)).await.map_err(to_status)
    }
}

/// The `host:port` of the peer URL in a request.
fn peer_address(connection: &Connection, urls: &[String]) -> Result<String, Status> {
    let parse = |url: &String| {
        let uri: http::Uri = url.trim().to_ascii_lowercase().parse().ok()?;
        let (host, port) = (uri.host()?, uri.port_u16().filter(|port| *port != 0)?);
        let name = host.trim_matches(['[', ']']);
        let is_host = ServerName::try_from(name).is_ok()
            && !name.parse().is_ok_and(|ip: IpAddr| ip.is_unspecified());
        let is_plain = uri.path() == "/" && !url.contains(['@', '?', '#']);
        let scheme = uri.scheme_str().filter(|_| is_host && is_plain)?.to_owned();
        Some((scheme, normal_address(&format!("{host}:{port}"))))
    };
    let expected = connection.shared.peer_scheme;
    match urls.iter().map(parse).collect::<Option<Vec<_>>>().as_deref() {
        None | Some([]) => Err(etcd_error(Code::InvalidArgument, "given member URLs are invalid")),
        Some([(scheme, address)]) if scheme == expected => Ok(address.clone()),
        Some(_) => Err(Status::invalid_argument(format!(
            "quorate: give exactly one peer URL, which begins with {expected}:// like those of the other members"
        ))),
    }
}

/// The status of this member after it has applied all committed entries, which include the changes of the membership.
pub(super) async fn current_status(
    connection: &Connection,
) -> Result<quorate::admin::Status, Status> {
    _ = connection.client.txn().await.map_err(to_status)?;
    connection.status().await
}

pub(crate) async fn list(
    connection: &Connection,
    request: MemberListRequest,
) -> Result<MemberListResponse, Status> {
    let (roll, _) = if request.linearizable {
        Roll::current(connection).await?
    } else {
        // Clients look for other endpoints with this call, so a member that is cut off or far behind must answer too.
        let admissions = timeout(ADMISSIONS_TIME, connection.shared.admissions.all()).await;
        Roll::new(connection, admissions.ok().and_then(Result::ok).unwrap_or_default()).await?
    };
    Ok(MemberListResponse {
        header: connection.header(roll.status.revision),
        members: roll.members(),
    })
}

pub(crate) async fn add(
    connection: &Connection,
    request: MemberAddRequest,
) -> Result<MemberAddResponse, Status> {
    let address = peer_address(connection, &request.peer_ur_ls)?;
    let mut roll = Roll::for_change(connection).await?;
    if connection.shared.admissions.is_of_replica {
        let why = "quorate: replicas choose their members by themselves: start another replica";
        return Err(Status::failed_precondition(why));
    }
    roll.check_free(&address, None)?;
    // Only the id of the next member can be foreseen.
    if let Some(other) = roll.unstarted().next() {
        return Err(Status::failed_precondition(format!(
            "quorate: member {:x} at {} was added and has not started: start it or remove it first",
            roll.listed_id(other),
            other.address
        )));
    }
    let id = connection.shared.admissions.next_id().await;
    let id = id.ok_or_else(|| etcd_error(Code::Unavailable, "server stopped"))?.get();
    let purpose = if request.is_learner { Purpose::Learner } else { Purpose::Voter };
    roll.admit(Admission { group: roll.status.group, id, purpose, address }).await?;
    let members = roll.members();
    Ok(MemberAddResponse {
        header: connection.header(roll.status.revision),
        member: members.last().cloned(),
        members,
    })
}

pub(crate) async fn update(
    connection: &Connection,
    request: MemberUpdateRequest,
) -> Result<MemberUpdateResponse, Status> {
    let (id, address) = (request.id, peer_address(connection, &request.peer_ur_ls)?);
    let mut roll = Roll::for_change(connection).await?;
    let old = roll.admission(id).cloned();
    let new = match &old {
        Some(old) => Admission { address, ..old.clone() },
        None if roll.has_joined(id) => {
            Admission { group: roll.status.group, id, purpose: Purpose::Move, address }
        }
        None => return Err(member_not_found()),
    };
    if old.as_ref() != Some(&new) {
        roll.check_free(&new.address, Some(id))?;
        if new.purpose == Purpose::Voter && roll.has_joined(id) {
            return Err(Status::failed_precondition(format!(
                "quorate: member {id:x} is still catching up: wait until it votes, or remove it and add it again"
            )));
        }
        roll.withdraw(id).await?;
        if new.is_open(&roll.status)
            && let Err(error) = roll.admit(new).await
        {
            // Both admissions have the same id, so this changes nothing if the new one was stored after all.
            roll.restore(old).await;
            return Err(error);
        }
    }
    Ok(MemberUpdateResponse {
        header: connection.header(roll.status.revision),
        members: roll.members(),
    })
}

pub(crate) async fn promote(
    connection: &Connection,
    request: MemberPromoteRequest,
) -> Result<MemberPromoteResponse, Status> {
    let (roll, _) = Roll::current(connection).await?;
    roll.check_unambiguous(request.id)?;
    let mut members = roll.members();
    let member =
        members.iter_mut().find(|member| member.id == request.id).ok_or_else(member_not_found)?;
    if !std::mem::take(&mut member.is_learner) {
        return Err(etcd_error(Code::FailedPrecondition, "can only promote a learner member"));
    }
    if !roll.has_joined(request.id) {
        let text = "can only promote a learner member which is in sync with leader";
        return Err(etcd_error(Code::FailedPrecondition, text));
    }
    connection
        .client
        .promote_member(request.id)
        .timeout(PROMOTION_TIME)
        .await
        .map_err(to_status)?;
    Ok(MemberPromoteResponse { header: connection.header(roll.status.revision), members })
}

pub(crate) async fn remove(
    connection: &Connection,
    request: MemberRemoveRequest,
) -> Result<MemberRemoveResponse, Status> {
    // The removal comes last, because the member that answers may be the one that is removed.
    let mut roll = Roll::for_change(connection).await?;
    roll.check_unambiguous(request.id)?;
    let mut members = roll.members();
    members.remove(
        members.iter().position(|member| member.id == request.id).ok_or_else(member_not_found)?,
    );
    let admission = roll.admission(request.id).cloned();
    roll.withdraw(request.id).await?;
    if roll.has_joined(request.id)
        && let Err(error) = connection.client.remove_member(request.id).await
    {
        if !error.may_have_applied() {
            roll.restore(admission).await;
        }
        return Err(to_status(error));
    }
    Ok(MemberRemoveResponse { header: connection.header(roll.status.revision), members })
}
