//! Three processes form a group. The leading one is killed, and no acknowledged write is lost.
//!
//! `cargo run --example quickstart` needs no set-up, takes some seconds, and asserts everything that it prints. It
//! leaves no process and no file behind. The members are processes of this same program:
//!
//! ```text
//! main process ──"put greeting hello"──▶ stdin  ┌────────┐   a command and its reply are one line each, and begin with
//!              ◀──────"put 3"─────────── stdout │ node-1 │   the same word; members also report events without a command
//!                                               └────────┘
//!                                     consensus ▲        ▲
//!                                   on loopback ▼        ▼
//!                                          node-2 ◀────▶ node-3
//! ```
//!
//! The first part of this file is the main process. The second part is a member, which uses quorate like your
//! application would. `processes` starts and kills the members, and passes the lines between them and the main process.

#![allow(clippy::print_stdout)] // an example prints what it does

mod processes;

use processes::{Group, Leader, Result, commands, explain, headline, name, report, say, since};
use quorate::recipes::{Config, Election};
use quorate::{Client, Compare, Consistency, KeyRange, Node, NodeId, Op, Reason, Revision};
use std::ops::Range;
use std::path::Path;
use std::time::Duration;
use tokio::task::JoinSet;
use tokio::time::Instant;

/// The time to live of the members' sessions: how long the others wait for a process that is killed or cut off.
const TTL: Duration = Duration::from_secs(1);

fn main() -> Result {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    if let [role, name, dir, own, founders @ ..] = &arguments[..]
        && role == "member"
    {
        return member(name, Path::new(dir), own, founders);
    }
    let began = Instant::now();
    let mut group = three_processes_form_a_group()?;
    a_value_is_written_and_read(&mut group)?;
    let old = one_member_is_elected(&mut group)?;
    the_configuration_changes(&mut group)?;
    let new = the_leader_is_killed(&mut group, &old)?;
    a_late_write_is_refused(&mut group, &old, &new)?;
    let written = a_thousand_writes_are_made(&mut group, &old)?;
    the_killed_member_returns(&mut group, &old, written)?;
    group.shut_down()?;
    println!("\nFinished after {}. No process and no file is left.", since(began));
    Ok(())
}

// ----------------------------------------------------------------------------------------------- the main process

fn three_processes_form_a_group() -> Result<Group> {
    headline("Three processes form a group");
    let began = Instant::now();
    let group = Group::form()?;
    explain(format!("The group works after {}, without a server or any set-up.", since(began)));
    Ok(group)
}

fn a_value_is_written_and_read(group: &mut Group) -> Result {
    headline("A value is written, and read on every member");
    let began = Instant::now();
    group.ask(0, "put greeting hello")?;
    let took = since(began);
    for index in 0..3 {
        assert_eq!(group.ask(index, "get greeting")?, "hello");
    }
    explain(format!("Acknowledged after {took}: the value is now on the disks of a majority."));
    Ok(())
}

fn one_member_is_elected(group: &mut Group) -> Result<Leader> {
    headline("All three campaign, and one wins");
    // The Raft leader campaigns first, and so usually wins. Then one SIGKILL removes both leaders.
    let first = group.raft_leader(0)?;
    for offset in 0..3 {
        group.ask((first + offset) % 3, "campaign")?;
    }
    let leader = group.leader_after(0)?;
    for index in 0..3 {
        assert_eq!(group.ask(index, "leader")?, name(leader.index));
    }
    let [other, _] = leader.others();
    assert_eq!(group.ask(other, &leader.write("in-time"))?, "accepted");
    explain("All members name the same leader.");
    Ok(leader)
}

fn the_configuration_changes(group: &mut Group) -> Result {
    headline("The configuration changes while they run");
    group.ask(2, "set-limit 250")?;
    for index in 0..3 {
        assert_eq!(group.wait_for(Some(index), "limit")?.1, "250");
    }
    explain("The members did not ask for it: each of them watches the value.");
    Ok(())
}

fn the_leader_is_killed(group: &mut Group, old: &Leader) -> Result<Leader> {
    headline("The leading process is killed");
    let led_raft = group.raft_leader(old.index)? == old.index;
    let began = Instant::now();
    group.kill(old.index)?;
    let led = if led_raft { "the election, and Raft as well" } else { "the election" };
    explain(format!("Killed without a warning. {} led {led}.", name(old.index)));
    let new = group.leader_after(old.token)?;
    let took = since(began);
    assert!(new.index != old.index && new.token > old.token);
    explain(format!("The next one leads after {took}: the session of {TTL:?} has expired."));
    Ok(new)
}

fn a_late_write_is_refused(group: &mut Group, old: &Leader, new: &Leader) -> Result {
    headline("A write of the killed process arrives late");
    let [survivor, _] = old.others();
    assert_eq!(group.ask(survivor, &old.write("late"))?, "refused");
    assert_eq!(group.ask(survivor, "get schedule")?, format!("by-{}", name(new.index)));
    Ok(())
}

/// Returns the revision of the last write.
fn a_thousand_writes_are_made(group: &mut Group, old: &Leader) -> Result<u64> {
    headline("A thousand writes, while one of three members is down");
    let began = Instant::now();
    let [one, other] = old.others();
    group.send(one, "fill 0 500")?;
    group.send(other, "fill 500 1000")?;
    let last: u64 = group.wait_for(Some(one), "fill")?.1.parse()?;
    let last = last.max(group.wait_for(Some(other), "fill")?.1.parse()?);
    explain(format!("All of them are acknowledged after {}.", since(began)));
    Ok(last)
}

fn the_killed_member_returns(group: &mut Group, old: &Leader, written: u64) -> Result {
    headline("The killed process is started again");
    let began = Instant::now();
    group.start_again(old.index)?;
    assert_eq!(group.ask(old.index, &format!("count {written}"))?, "1000");
    explain(format!("It has caught up after {}, and no write is missing.", since(began)));
    assert_eq!(group.ask(old.index, &old.write("later"))?, "refused");
    explain(format!(
        "All three members have the same state, with the hash {}.",
        group.common_hash()?
    ));
    Ok(())
}

// ------------------------------------------------------------------------------------------------------ a member

/// A member of the group, with everything that its commands need.
struct Member {
    name: String,
    node: Node,
    client: Client,
    election: Election,
    limit: Config<u32>,
    tasks: JoinSet<()>,
}

#[tokio::main(flavor = "current_thread")]
async fn member(name: &str, dir: &Path, own: &str, founders: &[String]) -> Result {
    let mut commands = commands(dir);
    let node = Node::builder(dir.join(name)).listen(own);
    let node = match node.form(founders).await {
        Err(error) if matches!(error.reason(), Reason::BadAddress { .. }) => {
            report("ready no"); // another process has taken the port meanwhile
            return Ok(());
        }
        node => node?,
    };
    node.ready().await?;
    assert_eq!(node.status().members.len(), 3);
    let client = node.client();
    // The client keeps the session alive. If this process dies, the group soon removes everything that depends on it.
    let session = client.session(TTL).await?;
    let election = session.election("scheduler");
    let limit = client.config("requests-per-second", 100).await?;
    let (name, tasks) = (name.to_owned(), JoinSet::new());
    let mut member = Member { name, node, client, election, limit, tasks };
    member.tasks.spawn(announce(member.limit.clone()));
    say(format!("is process {}, on {own}", std::process::id()));
    report("ready yes");
    while let Some(command) = commands.recv().await.filter(|command| command != "shutdown") {
        let words: Vec<&str> = command.split(' ').collect();
        report(format!("{} {}", words[0], member.execute(&words).await?));
    }
    member.tasks.shutdown().await;
    Ok(member.node.shutdown().await?)
}

impl Member {
    async fn execute(&mut self, command: &[&str]) -> Result<String> {
        Ok(match *command {
            ["put", key, value] => {
                let revision = again(|| self.client.put(key, value.to_owned())).await?;
                say(format!("writes {key} = {value}, as revision {revision}"));
                revision.to_string()
            }
            ["get", key] => {
                let read = self.client.get(key).await?.ok_or("it is not there")?;
                let value = String::from_utf8(read.value.to_vec())?;
                say(format!("reads {key} = {value}"));
                value
            }
            ["campaign"] => {
                let (client, election) = (self.client.clone(), self.election.clone());
                self.tasks.spawn(campaign(client, election, self.name.clone()));
                String::new()
            }
            ["leader"] => self.election.leader().await?.ok_or("there is no leader")?.name,
            // A write of a leader. This process need not be the leader any more.
            ["write", entry, token, value] => {
                let held = Compare::create_revision(entry).equals(token.parse::<u64>()?);
                let write = Op::put("schedule", value.to_owned());
                let txn = || self.client.txn().when(held.clone()).then(write.clone());
                let outcome = again(txn).await?;
                let verdict = if outcome.succeeded { "accepted" } else { "refused" };
                say(format!("passes on a write with token {token}: {verdict}"));
                verdict.to_owned()
            }
            // The key that `held()` compares: the candidate's entry, which was created at revision `token`.
            ["entry", token] => {
                let queue = KeyRange::prefix("quorate/election/scheduler/");
                let queue = self.client.range(queue).await?.entries;
                let entry = queue.iter().find(|kv| kv.create_revision.to_string() == token);
                String::from_utf8(entry.ok_or("the entry does not exist")?.key.to_vec())?
            }
            ["set-limit", limit] => self.limit.set(&limit.parse()?).await?.to_string(),
            ["fill", from, to] => self.fill(from.parse()?..to.parse()?).await?.to_string(),
            ["count", revision] => self.count(revision.parse()?).await?.to_string(),
            ["raft-leader"] => self.node.status().leader.map_or(0, NodeId::get).to_string(),
            ["state"] => {
                self.node.ready().await?;
                let status = self.node.status();
                format!("{} {:032x}", status.applied_index.unwrap_or(0), status.state_hash)
            }
            _ => return Err(format!("{command:?} is not a command").into()),
        })
    }

    /// Makes many writes at once, and returns the newest revision when all are acknowledged.
    async fn fill(&self, numbers: Range<u64>) -> Result<Revision> {
        let mut writes = JoinSet::new();
        for number in numbers.clone() {
            let client = self.client.clone();
            let (key, value) = (format!("ledger/{number:04}"), number.to_string());
            writes.spawn(async move { again(|| client.put(&key, value.clone())).await });
        }
        let mut newest = Revision::from(0);
        while let Some(revision) = writes.join_next().await {
            newest = newest.max(revision??);
        }
        say(format!("made {} writes, up to revision {newest}", numbers.count()));
        Ok(newest)
    }

    /// Reads the ledger as of `revision` or later from this member's own state, without asking other members.
    async fn count(&self, revision: u64) -> Result<usize> {
        let ledger = self.client.range(KeyRange::prefix("ledger/")).min_revision(revision.into());
        let ledger = ledger.consistency(Consistency::Serializable).await?.entries;
        for (number, entry) in ledger.iter().enumerate() {
            assert_eq!(entry.key, format!("ledger/{number:04}"));
            assert_eq!(entry.value, number.to_string());
        }
        say(format!("has {} writes in its own copy", ledger.len()));
        Ok(ledger.len())
    }
}

/// Repeats a request until it is answered. Every request in this example may happen twice.
async fn again<T, R>(request: impl Fn() -> R) -> quorate::Result<T>
where
    R: IntoFuture<Output = quorate::Result<T>>,
{
    loop {
        match request().await {
            Err(error) if error.is_retryable() => say(format!("tries again after: {error}")),
            answer => return answer,
        }
    }
}

/// Campaigns again and again, and writes the schedule each time it leads.
async fn campaign(client: Client, election: Election, name: String) {
    let leading = election.run_as_leader(name.clone(), async move |leadership| {
        say(format!("leads, with fencing token {}", leadership.token()));
        let write = Op::put("schedule", format!("by-{name}"));
        // The group checks at the moment of the write whether this process still leads.
        let txn = || client.txn().when(leadership.held()).then(write.clone());
        let outcome = again(txn).await?;
        if outcome.succeeded {
            say("writes the schedule, which only a leader may do");
            report(format!("leads {}", leadership.token()));
        }
        std::future::pending().await // dropped when the leadership is lost
    });
    let () = leading.await.expect("only a lost session ends the work");
}

async fn announce(mut limit: Config<u32>) {
    while let Ok(limit) = limit.changed().await {
        say(format!("has a new limit: {limit} requests per second"));
        report(format!("limit {limit}"));
    }
}
