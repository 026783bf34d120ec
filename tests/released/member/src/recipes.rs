//! A member that stands in an election, and registers and discovers the instances of a service.
//!
//! ```text
//! recipes SHARED DIR ADDRESS OTHERS…      out: ready, and then one line for each order
//!
//! in: stand NAME PRIORITY, withdraw, eligible BOOL   out: done
//!     register NAME, leave, serving BOOL                  done
//!     leader                                              NAME TOKEN, or none
//!     candidates                                          their number
//!     instances, instances-or-all                         their names
//! ```
//!
//! Each leader creates the file `SHARED/leading` while it works, and appends its name and token to `SHARED/leaders`.

use crate::{orders, say};
use quorate::recipes::{Election, Leadership, Mirror};
use quorate::{KeyRange, Node};
use std::error::Error;
use std::fs::{self, File};
use std::io::Write;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

pub(crate) const TTL: Duration = Duration::from_secs(30);

pub async fn run_member(
    shared: &str,
    dir: &str,
    address: &str,
    members: &[&str],
) -> Result<(), Box<dyn Error>> {
    let node = Node::builder(dir).listen(address).form(members.iter().copied()).await?;
    node.ready().await?;
    let client = node.client();
    let session = client.session(TTL).await?;
    let instances = client.discover::<String>("mail").await?;
    let instances_or_all = client.discover_or_all::<String>("mail").await?;
    let (eligible, serving) = (watch::Sender::new(true), watch::Sender::new(false));
    let (mut candidate, mut registration) = (None, None);
    say("ready");
    let mut orders = orders();
    while let Some(order) = orders.recv().await {
        let mut answer = "done".to_owned();
        match order.split(' ').collect::<Vec<_>>()[..] {
            ["stand", name, priority] => {
                let election = session.election("boss").priority(priority.parse()?);
                let election = election.eligible(eligible.subscribe());
                candidate = Some(tokio::spawn(stand(election, name.to_owned(), shared.into())));
            }
            ["withdraw"] => candidate.take().ok_or("not a candidate")?.abort(),
            ["eligible", is] => drop(eligible.send_replace(is.parse()?)),
            ["register", name] => {
                let new = session.register_with_health("mail", &name, serving.subscribe()).await?;
                registration = Some(new);
            }
            ["leave"] => registration.take().ok_or("not registered")?.leave().await?,
            ["serving", is] => drop(serving.send_replace(is.parse()?)),
            ["leader"] => {
                let leader = session.election("boss").leader().await?;
                answer = leader
                    .map_or("none".to_owned(), |it| format!("{} {}", it.name, it.token.get()));
            }
            ["candidates"] => {
                let queue = client.range(KeyRange::prefix("quorate/election/boss/")).await?;
                answer = queue.entries.len().to_string();
            }
            ["instances"] => answer = names(&instances),
            ["instances-or-all"] => answer = names(&instances_or_all),
            _ => return Err(format!("unknown order: {order}").into()),
        }
        say(&answer);
    }
    Ok(node.shutdown().await?)
}

fn names(instances: &Mirror<String>) -> String {
    let mut names: Vec<_> = instances.snapshot().values().map(ToString::to_string).collect();
    names.sort();
    names.join(" ")
}

pub(crate) async fn stand(election: Election, name: String, shared: PathBuf) {
    let candidate = name.clone();
    let work = async move |leadership: Arc<Leadership>| {
        let _leading = Leading::begin(&shared, &name, &leadership);
        std::future::pending::<quorate::Result<()>>().await
    };
    let ended = election.run_as_leader(candidate, work).await;
    say(&format!("failed {ended:?}"));
}

/// Removes the file `leading` when the work of a leader is dropped.
pub(crate) struct Leading(PathBuf);

impl Leading {
    pub(crate) fn begin(shared: &Path, name: &str, leadership: &Leadership) -> Self {
        let leading = shared.join("leading");
        let line = match File::create_new(&leading) {
            Ok(_) => format!("{name} {}\n", leadership.token().get()),
            Err(error) => format!("{name} works beside another leader: {error}\n"),
        };
        let leaders = File::options().create(true).append(true).open(shared.join("leaders"));
        leaders
            .and_then(|mut it| it.write_all(line.as_bytes()))
            .expect("the directory is writable");
        Self(leading)
    }
}

impl Drop for Leading {
    fn drop(&mut self) {
        let _ = fs::remove_file(&self.0);
    }
}
