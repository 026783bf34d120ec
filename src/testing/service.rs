//! Runs a service of [`App`] in the processes of a test group, and replaces it by another release.

use super::anchor::MemoryAnchor;
use super::driver::Driver;
use super::group::{Group, GroupBuilder};
use super::process::{ServiceRole, ServiceStarter};
use crate::app::{App, AppBuilder};
use crate::error::Result;
use futures::FutureExt;

impl GroupBuilder {
    /// Gives the replicas of [`start_service`](Self::start_service) an anchor in place of a list.
    pub fn anchor(mut self, anchor: MemoryAnchor) -> Self {
        self.anchor = Some(anchor);
        self
    }

    /// Lets [`start_service`](Self::start_service) run the service on fixed members, as
    /// `QUORATE_FORM` does. They keep their directories, and need no anchor.
    pub fn fixed_members(mut self) -> Self {
        self.role = ServiceRole::FixedMember;
        self
    }

    /// Starts the processes as replicas of a service, and waits until their group works.
    /// `service` gets the index of a process, and a builder in place of [`App::from_env`]. The
    /// default [address](AppBuilder::address) is `process-<index>`. If `service` fails later, the
    /// test fails. [The tutorial](crate::_docs::tutorial) has an example.
    ///
    /// # Errors
    ///
    /// As for [`start`](Self::start), and the error of a service that fails during its start.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future ends the group.
    pub async fn start_service(
        self,
        service: impl AsyncFnOnce(usize, AppBuilder) -> Result<()> + Clone + Send + 'static,
    ) -> Result<Group> {
        self.start_with(Some(starter(service))).await
    }
}

impl Group {
    /// The handle of the service in this process. Use it only inside [`on`](Self::on).
    ///
    /// # Panics
    ///
    /// If the process runs no service.
    pub async fn app(&self, index: usize) -> App {
        let look = move |it: &mut Driver| it.slots.get(index)?.running.as_ref()?.app.get().cloned();
        self.ask(look).await.unwrap_or_else(|| panic!("process {index} runs no service"))
    }

    /// Starts a further replica with an empty directory. Returns its index when it is ready.
    ///
    /// # Errors
    ///
    /// The error of a service that fails before it is ready.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the replica may still start.
    pub async fn add_replica(
        &self,
        service: impl AsyncFnOnce(usize, AppBuilder) -> Result<()> + Clone + Send + 'static,
    ) -> Result<usize> {
        self.add_process(Some((ServiceRole::Replica, starter(service))), false).await
    }

    /// Starts a further replica like [`add_replica`](Self::add_replica), but returns as soon as the
    /// service runs. Use it to test that a release does not become [ready](App::readiness).
    ///
    /// # Errors
    ///
    /// The error of a service that fails at once.
    ///
    /// # Cancel safety
    ///
    /// As for `add_replica`.
    pub async fn open_replica(
        &self,
        service: impl AsyncFnOnce(usize, AppBuilder) -> Result<()> + Clone + Send + 'static,
    ) -> Result<usize> {
        self.add_process(Some((ServiceRole::Replica, starter(service))), true).await
    }

    /// Starts a process that runs `service` as a remote client, as `QUORATE_ENDPOINTS` does.
    /// Returns its index when it is ready.
    ///
    /// # Errors
    ///
    /// The error of a service that fails before it is ready.
    ///
    /// # Cancel safety
    ///
    /// If the future is dropped, the process may still start.
    pub async fn add_client_service(
        &self,
        service: impl AsyncFnOnce(usize, AppBuilder) -> Result<()> + Clone + Send + 'static,
    ) -> Result<usize> {
        self.add_process(Some((ServiceRole::RemoteClient, starter(service))), false).await
    }

    /// Shuts a process down, and starts `service` in its place, with the same index and directory.
    /// Returns when that is ready. Later restarts also run `service`.
    ///
    /// # Errors
    ///
    /// The error of a service that fails before it is ready.
    ///
    /// # Panics
    ///
    /// If the process was not started with a service.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future can leave the process stopped.
    pub async fn upgrade(
        &self,
        index: usize,
        service: impl AsyncFnOnce(usize, AppBuilder) -> Result<()> + Clone + Send + 'static,
    ) -> Result<()> {
        self.shutdown(index).await;
        let next = starter(service);
        let replace = move |driver: &mut Driver| {
            let slot = &mut driver.slots[index];
            slot.skips_wait = false;
            slot.service.as_mut().map(|(_, service)| *service = next).is_some()
        };
        assert!(self.ask(replace).await, "process {index} runs no service");
        self.restart(index).await
    }

    /// Replaces each running replica by one that runs `service`, with a new index and an empty
    /// directory. An old replica is shut down when its successor is ready. Returns the new indexes.
    ///
    /// Fixed members are [upgraded](Self::upgrade) in place instead, one after the other.
    ///
    /// # Errors
    ///
    /// The error of a new replica that fails before it is ready. The update ends there.
    ///
    /// # Cancel safety
    ///
    /// Dropping the future leaves the update half done.
    pub async fn rolling_update(
        &self,
        service: impl AsyncFnOnce(usize, AppBuilder) -> Result<()> + Clone + Send + 'static,
    ) -> Result<Vec<usize>> {
        let mut indexes = self.ask(|driver| driver.running(ServiceRole::FixedMember)).await;
        for index in &indexes {
            self.upgrade(*index, service.clone()).await?;
        }
        for old in self.ask(|driver| driver.running(ServiceRole::Replica)).await {
            indexes.push(self.add_replica(service.clone()).await?);
            self.shutdown(old).await;
        }
        Ok(indexes)
    }
}

fn starter(
    service: impl AsyncFnOnce(usize, AppBuilder) -> Result<()> + Clone + Send + 'static,
) -> ServiceStarter {
    std::sync::Arc::new(std::sync::Mutex::new(move |index, builder| {
        let service = service.clone();
        async move { service(index, builder).await }.boxed_local()
    }))
}
