//! Gives the router's state machine its events and the time, and carries out its actions.

use super::direct_writes::GRACE;
use super::events::{Ask, AskPurpose, CallKind, EndpointLink, Question, Route, RouterAction};
use super::machine::{ASK_TIMEOUT, Routing};
use super::silence::SLOW;
use crate::api::{Call, Query, Request, Response};
use crate::client::sender::TIMEOUT_DEFAULT;
use crate::error::{Reason, Result};
use crate::types::{Consistency, TxnOp};
use crate::util::erased::Tasks;
use crate::util::poison::IgnorePoison;
use crate::wire::ClientLogin;
use crate::wire::{Endpoint, RpcClient, Security};
use futures::future::{BoxFuture, OptionFuture, pending};
use std::sync::{Arc, Mutex, Weak};
use std::time::Duration;
use tokio::runtime::Handle;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

/// Lists addresses at which members may listen now.
pub(crate) type Lookup = Arc<dyn Fn() -> BoxFuture<'static, Vec<String>> + Send + Sync>;

/// What a client needs to reach the members.
pub(crate) struct Connector {
    pub(crate) runtime: Handle,
    pub(crate) group: u128,
    pub(crate) security: (Security, Option<Arc<ClientLogin>>),
    pub(crate) lookup: Option<Lookup>,
}

impl Connector {
    pub(super) fn caller(&self) -> Endpoint {
        Endpoint { group: self.group, ..Endpoint::client() }
    }

    pub(crate) fn stub(&self, address: &str) -> RpcClient {
        let security = self.security.clone();
        let runtime = self.runtime.clone();
        RpcClient::with_login(address.to_owned(), self.caller(), security, runtime)
    }
}

pub(super) struct RouterDriver {
    pub(super) connector: Connector,
    pub(super) is_simulated: bool,
    started: Instant,
    routing: Mutex<Routing>,
    review: Notify,
    new_deadline: Arc<Notify>,
    /// The timer, and the questions in flight. They do not keep the driver alive.
    tasks: Mutex<Tasks>,
}

impl std::fmt::Debug for RouterDriver {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("RouterDriver").finish_non_exhaustive()
    }
}

impl RouterDriver {
    /// `stub` is connected to the current endpoint of `routing`.
    pub(super) fn start(connector: Connector, routing: Routing, stub: RpcClient) -> Arc<Self> {
        let first = routing.current.clone();
        let driver = Arc::new(Self {
            connector,
            is_simulated: crate::util::world::is_simulated(),
            started: Instant::now(),
            routing: Mutex::new(routing),
            review: Notify::new(),
            new_deadline: Arc::default(),
            tasks: Mutex::default(),
        });
        first.stub().get_or_init(|| driver.with_goodbyes(first.address(), stub));
        driver.spawn(run_timer(Arc::downgrade(&driver), Arc::clone(&driver.new_deadline)));
        driver
    }

    /// Gives the state machine an event, and carries out the actions after the lock is released.
    pub(super) fn handle<T>(self: &Arc<Self>, event: impl FnOnce(&mut Routing) -> T) -> T {
        let mut routing = self.routing.lock().ignore_poison();
        let deadline = routing.deadline();
        let (result, actions) = routing.handle(self.started.elapsed(), event);
        if routing.deadline().is_some_and(|new| deadline.is_none_or(|old| new < old)) {
            self.new_deadline.notify_one();
        }
        drop(routing);
        actions.into_iter().for_each(|action| self.perform(action));
        result
    }

    fn perform(self: &Arc<Self>, action: RouterAction) {
        let driver = Arc::downgrade(self);
        match action {
            RouterAction::Ask(ask) => {
                let stub = self.stub(&ask.link).clone();
                self.spawn(run_question(driver, stub, ask));
            }
            RouterAction::LookUp(phase) => {
                let lookup = self.connector.lookup.clone();
                self.spawn(async move {
                    let found = OptionFuture::from(lookup.map(|it| timeout(ASK_TIMEOUT, it())));
                    let found = found.await.and_then(Result::ok).unwrap_or_default();
                    let Some(driver) = driver.upgrade() else { return };
                    driver.handle(|it| it.take_addresses(phase, found));
                });
            }
            RouterAction::ReviewCalls => self.review.notify_waiters(),
            RouterAction::Reconnect(link) => self.stub(&link).close_follows(),
        }
    }

    fn spawn(&self, task: impl Future<Output = ()> + Send + 'static) {
        let mut tasks = self.tasks.lock().ignore_poison();
        while tasks.try_join_next().is_some() {}
        tasks.spawn_on(task, &self.connector.runtime);
    }

    pub(super) fn stub<'a>(self: &Arc<Self>, link: &'a EndpointLink) -> &'a RpcClient {
        let address = link.address();
        link.stub().get_or_init(|| self.with_goodbyes(address, self.connector.stub(address)))
    }

    fn with_goodbyes(self: &Arc<Self>, address: &str, stub: RpcClient) -> RpcClient {
        let driver = Arc::downgrade(self);
        let from = address.to_owned();
        stub.on_goodbye(move |others| {
            let Some(driver) = driver.upgrade() else { return };
            driver.handle(|it| match others {
                Some(others) => it.take_goodbye(&from, &others),
                None => it.take_disconnection(&from),
            });
        });
        stub
    }

    /// Completes when the state machine gives up the call on `route`, with the call's error.
    pub(super) async fn abandoned(self: &Arc<Self>, route: &Route) -> Reason {
        if !matches!(route.kind, CallKind::Movable) {
            return self.reviewed(route).await;
        }
        // Until the call is slow, it stays in any case: a member that shuts down still answers it.
        sleep(SLOW).await;
        loop {
            self.handle(|it| it.take_slow_call(&route.link));
            if let Ok(reason) = Box::pin(timeout(SLOW, self.reviewed(route))).await {
                return reason;
            }
        }
    }

    async fn reviewed(&self, route: &Route) -> Reason {
        let is_direct = matches!(route.kind, CallKind::Direct { .. });
        if !(route.search.is_some() || is_direct || matches!(route.kind, CallKind::Watch)) {
            return pending().await;
        }
        let mut review = self.review.notified();
        while !self.routing.lock().ignore_poison().abandons(route) {
            review.await;
            review = self.review.notified();
        }
        if !is_direct {
            return Reason::ConnectionLost;
        }
        sleep(GRACE).await;
        Reason::LeaderChanged
    }
}

async fn run_timer(driver: Weak<RouterDriver>, new_deadline: Arc<Notify>) {
    while let Some(driver) = driver.upgrade() {
        driver.handle(|_| ());
        let deadline = driver.routing.lock().ignore_poison().deadline();
        let pause = deadline.unwrap_or(Duration::MAX).saturating_sub(driver.started.elapsed());
        drop(driver);
        _ = timeout(pause, new_deadline.notified()).await;
    }
}

/// Asks a question, and passes the answer to the state machine.
///
/// A question usually has a new link, so its timeout would end a slow attempt to connect.
async fn run_question(driver: Weak<RouterDriver>, stub: RpcClient, ask: Ask) {
    let mut result = answer(&stub, &ask).await;
    let mut is_connecting = result.is_err() && stub.is_opening();
    if is_connecting && ask.can_wait() {
        is_connecting = false;
        if stub.open().await.is_ok() {
            result = answer(&stub, &ask).await;
        }
    }
    let link = ask.link.clone();
    let may_end_search = is_connecting && matches!(ask.purpose, AskPurpose::Phase(_));
    if let Some(driver) = driver.upgrade() {
        driver.handle(|routing| {
            routing.take_answer(ask, result, driver.stub(&routing.current).is_quiet());
        });
    }
    if !may_end_search || stub.open().await.is_err() {
        return;
    }
    let late = stub.call(Call { request: Request::Status, timeout: ASK_TIMEOUT }).await;
    if let (Ok(Response::Status(status)), Some(driver)) = (late, driver.upgrade()) {
        driver.handle(|routing| {
            // The client would otherwise give up one slow connection for the next, again and again.
            if !driver.stub(&routing.current).is_open() {
                routing.take_late_status(link, &status);
            }
        });
    }
}

async fn answer(stub: &RpcClient, ask: &Ask) -> Result<Response> {
    let request = match ask.question {
        Question::Status => Request::Status,
        Question::Load => Request::Load,
        Question::Quorum => {
            let consistency = Consistency::Linearizable;
            Request::Query(Query { txn: TxnOp::default(), consistency, revision_min: None })
        }
    };
    if !matches!(ask.purpose, AskPurpose::DirectWrites | AskPurpose::Ping) {
        return stub.call(Call { request, timeout: ask.timeout }).await;
    }
    // A call that times out makes the stub test its connections, and a short pause of the member
    // could then cost the connection of the watches. So drop the call after this short timeout.
    let mut answer = stub.call(Call { request, timeout: TIMEOUT_DEFAULT });
    loop {
        let received = stub.received();
        match timeout(ask.timeout, &mut answer).await {
            Ok(answer) => return answer,
            // The member runs, and the answer to the ping waits behind a large one.
            Err(_) if ask.purpose == AskPurpose::Ping && stub.received() != received => {}
            Err(_) => return Err(Reason::DeadlinePassed { waited: ask.timeout }.into()),
        }
    }
}
