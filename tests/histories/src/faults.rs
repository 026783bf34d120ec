//! The faults. Each begins in a group that works, and is repaired before it returns.

use crate::group::Group;
use crate::network::{self, Host, STORE};
use quorate_histories_process::Order;
use std::time::Duration;
use tokio::time::sleep;

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Fault {
    /// SIGKILL, and a restart on the same directory.
    Kill(Victims),
    /// SIGSTOP for one member.
    Pause,
    Partition(Shape),
    PowerCut(Victims),
    /// One member is cut off, and the other two lose their power. So the latest writes are only on
    /// the two disks that lose their caches.
    PowerCutInPartition,
    /// A new fixed member takes the vote of one that runs, or of one that is lost.
    Replace,
    /// A new fixed member becomes the fourth voter, and then an old one is removed.
    AddAndRemove,
    /// A new replica starts, and an old one gets SIGTERM.
    Roll,
    /// Replicas are killed, and start again with empty directories.
    Lose(Victims),
    StoreOutage,
    /// All replicas and their directories are lost while the anchor's store is down. Only what the
    /// store had before its outage is left.
    LoseAllInStoreOutage,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Victims {
    One,
    /// Two or all three.
    Majority,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) enum Shape {
    /// One member reaches no other. It may still reach the remote client, and the store.
    Isolated,
    /// One member only sends, or only receives.
    OneWay,
    /// Two members do not reach each other, but both reach the third.
    Bridge,
}

impl Fault {
    pub(crate) async fn inject(self, group: &mut Group) {
        group.workload.note("fault", &format!("{self:?}"));
        let members = members_in_random_order(group).await;
        let first = members[0];
        match self {
            Self::Kill(victims) => restart(group, victims.among(&members), false).await,
            Self::Lose(victims) => restart(group, victims.among(&members), true).await,
            Self::Pause => {
                group.pause(first);
                hold().await;
                group.resume(first);
            }
            Self::Partition(shape) => {
                partition(group, shape, &members);
                hold().await;
                heal(group, first);
            }
            Self::PowerCut(victims) => cut_power(group, victims.among(&members)).await,
            Self::PowerCutInPartition => {
                partition(group, Shape::Isolated, &members);
                hold().await;
                cut_power(group, &members[1..]).await;
                heal(group, first);
            }
            Self::Replace => replace(group, first).await,
            Self::AddAndRemove => add_and_remove(group, first).await,
            Self::Roll => {
                let new = group.start_spare();
                id_of(group, new).await;
                group.shut_down(first).await;
            }
            Self::StoreOutage => {
                let outage = Outage::begin(group).await;
                // The longer outages outlast the permit, so that the group stops.
                sleep(Duration::from_millis(fastrand::u64(1000..8000))).await;
                outage.end(group).await;
            }
            Self::LoseAllInStoreOutage => lose_all_in_outage(group, &members).await,
        }
    }
}

impl Victims {
    fn among(self, members: &[Host]) -> &[Host] {
        match self {
            Self::One => &members[..1],
            Self::Majority => &members[..fastrand::usize(2..=members.len())],
        }
    }
}

/// The Raft leader is the first in two of three cases, because its faults are the hardest.
async fn members_in_random_order(group: &Group) -> Vec<Host> {
    let mut hosts = group.member_hosts();
    let leader = group.find_in_members("a running member leads", |members| {
        let leader = members.iter().find(|member| member.is_leader)?;
        hosts.iter().position(|host| host.address() == leader.address)
    });
    let leader = leader.await;
    hosts.swap(0, leader);
    let stays_first = fastrand::bool();
    fastrand::shuffle(&mut hosts[usize::from(stays_first)..]);
    hosts
}

/// An election begins after one second. So most faults outlast it, and some end just around it.
async fn hold() {
    sleep(Duration::from_millis(fastrand::u64(700..2700))).await;
}

async fn restart(group: &mut Group, victims: &[Host], wipes: bool) {
    group.kill(victims);
    hold().await;
    for &host in victims {
        if wipes {
            group.wipe(host);
        }
        group.start(host);
    }
}

/// The firewall of the first member makes the partition.
fn partition(group: &Group, shape: Shape, members: &[Host]) {
    let mut others: Vec<String> = members[1..].iter().map(|host| host.ip()).collect();
    if shape == Shape::Bridge {
        others.truncate(1);
    }
    for address in [network::CLIENT_HOST.ip(), STORE.to_owned()] {
        if fastrand::bool() {
            others.push(address);
        }
    }
    let (from, to): (&[String], &[String]) = match shape {
        Shape::OneWay if fastrand::bool() => (&others, &[]),
        Shape::OneWay => (&[], &others),
        Shape::Isolated | Shape::Bridge => (&others, &others),
    };
    members[0].block(from, to);
    group.workload.note("partition", &format!("{} from {from:?} and to {to:?}", members[0]));
}

fn heal(group: &Group, host: Host) {
    group.note("heal", host);
    host.heal();
}

async fn cut_power(group: &mut Group, victims: &[Host]) {
    // A machine without power sees no errors of its disk, and closes no connection. So its process
    // stops before the disk does, and is killed only when the power returns.
    for &host in victims {
        group.pause(host);
    }
    for &host in victims {
        group.disk(host).cut_power();
        group.note("cut-power", host);
    }
    hold().await;
    group.kill(victims);
    for &host in victims {
        group.disk(host).restore_power();
        group.start(host);
    }
}

async fn id_of(group: &Group, host: Host) -> u64 {
    let id = group.find_in_members("the host has a member", |members| {
        members.iter().find(|member| member.address == host.address()).map(|member| member.id)
    });
    id.await
}

async fn replace(group: &mut Group, host: Host) {
    let old = id_of(group, host).await;
    let spare = group.start_spare();
    if fastrand::bool() {
        group.kill(&[host]);
    }
    let new = id_of(group, spare).await;
    group.change_members(&Order::Replace { old, new }).await;
    // The old member may believe for a while that it still belongs to the group.
    hold().await;
    group.discard(host);
}

async fn add_and_remove(group: &mut Group, host: Host) {
    let spare = group.start_spare();
    group.change_members(&Order::Promote(id_of(group, spare).await)).await;
    group.settle().await;
    group.change_members(&Order::Remove(id_of(group, host).await)).await;
    hold().await;
    group.discard(host);
}

async fn lose_all_in_outage(group: &mut Group, members: &[Host]) {
    let outage = Outage::begin(group).await;
    // The writes that were in flight are applied but not saved. Meanwhile the callers read on.
    hold().await;
    group.kill(members);
    outage.end(group).await;
    for &host in members {
        group.wipe(host);
        group.start(host);
    }
}

/// The way in which the anchor's store is down.
enum Outage {
    /// The server has shut down, so connections are refused.
    Stopped,
    /// These hosts lose all packets to and from the server. A save that was on its way can arrive
    /// after the outage, even if its process has ended.
    Unreachable(Vec<Host>),
}

impl Outage {
    async fn begin(group: &mut Group) -> Self {
        if fastrand::bool() {
            group.workload.note("store", "stops");
            group.store().stop().await;
            return Self::Stopped;
        }
        group.workload.note("store", "becomes unreachable");
        let hosts = group.member_hosts();
        let store = [STORE.to_owned()];
        for host in &hosts {
            host.block(&store, &store);
        }
        Self::Unreachable(hosts)
    }

    async fn end(self, group: &mut Group) {
        group.workload.note("store", "returns");
        match self {
            Self::Stopped => group.store().start().await,
            Self::Unreachable(hosts) => hosts.into_iter().for_each(Host::heal),
        }
    }
}
