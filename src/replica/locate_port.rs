//! The port and the directory of a replica that is not a member. The port answers only `Locate`.

use crate::api::locate::Located;
use crate::api::{self, Call, Request, Response};
use crate::error::{Error, Reason, Result};
use crate::lmdb::DirectoryLock;
use crate::member::deployment::Deployment;
use crate::node::{NodeOptions, lock_directory};
use crate::replica::roster::Roster;
use crate::wire::{
    self, ConnectionKind, Endpoint, Handler, Hello, LOCATES, PeerKind, Preamble, PreambleStatus,
    Server, Service, Welcome,
};
use bytes::Bytes;
use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use std::sync::Arc;

/// Keeps the port open and the directory locked.
#[derive(Debug)]
pub(super) struct LocatePort {
    server: Server,
    _lock: DirectoryLock,
}

impl LocatePort {
    pub(super) async fn open(options: &NodeOptions, roster: &Arc<Roster>) -> Result<Self> {
        let _lock = lock_directory(options.dir()).await?;
        let listener = wire::bind(options.listen_address(), options.security()).await?;
        let server = wire::serve(listener, Arc::new(LocateHandler(Arc::clone(roster))));
        Ok(Self { server, _lock })
    }

    /// Releases the port and the directory for a member.
    pub(super) async fn close(self) {
        self.server.shutdown(std::time::Duration::ZERO).await;
    }
}

struct LocateHandler(Arc<Roster>);

impl Handler for LocateHandler {
    fn welcome(&self, preamble: &Preamble) -> Welcome {
        let locates =
            preamble.kind == ConnectionKind::Rpc && preamble.caller.features & LOCATES != 0;
        // A client of a replaced group would take `Starting` for a member that returns soon.
        if let Some(group) = self.0.own().group
            && preamble.caller.node == 0
            && preamble.check_group(group.id) == PreambleStatus::WrongGroup
            && !self.0.shares_clients(group.id, preamble.caller.group)
        {
            let callee = Endpoint::new(group.id, 0);
            return Welcome { status: PreambleStatus::WrongGroup, callee };
        }
        let status = if locates { PreambleStatus::Ok } else { PreambleStatus::Starting };
        // With `Starting`, the field for the id carries the incarnation.
        let node = if locates { 0 } else { self.0.own().incarnation };
        Welcome { status, callee: Endpoint::new(0, node) }
    }

    fn service(&self, _: u64, shown: wire::Shown) -> Service {
        let is_member = shown.may_be_member();
        let roster = Arc::clone(&self.0);
        Service::new(tower::service_fn(move |call: Call| {
            ready(answer(&roster, is_member, &call.request))
        }))
    }

    fn hello(&self, _: PeerKind, _: &Hello) -> PreambleStatus {
        PreambleStatus::Starting
    }

    fn peer_call(
        &self,
        _: PeerKind,
        _: u64,
        _: u16,
        _: Bytes,
    ) -> BoxFuture<'static, Result<Bytes>> {
        ready(Err(Reason::Starting.into())).boxed()
    }
}

fn answer(roster: &Roster, is_member: bool, request: &Request) -> Result<Response, Error> {
    let Request::Locate(locate) = request else { return Err(Reason::Starting.into()) };
    if !is_member {
        let detail = "replicas find each other with the certificate of a member".to_owned();
        return Err(Reason::Untrusted { detail }.into());
    }
    api::check(request)?;
    if locate.caller.name == roster.name {
        if let Some(reservation) = locate.reserve {
            roster.reserve(reservation);
        }
        if locate.caller.leads() && locate.caller.anchor().is_none() {
            roster.own().unanchored_caller = Some(locate.caller.address.clone());
        }
        // The caller may have just founded a group with this replica.
        if locate.caller.member.is_some() && roster.own().group.is_none() {
            roster.prompted.notify_one();
        }
    }
    roster.compare_timelines(&locate.caller);
    let callee = roster.presence();
    Ok(Response::Located(Arc::new(Located { callee, ..Located::default() })))
}
