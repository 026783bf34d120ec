//! A client whose closures move money between accounts, and take and give up seats. [`crate::transact`] has the rules.

use super::Worker;
use crate::transact::{
    ACCOUNTS, ClosureRun, DEPOSIT, Read, SEATS, SEATS_MAX, STAMP, TALLY, number,
};
use quorate::client::Transaction;
use quorate::{Client, Compare, ErrorKind, KeyRange, Result, limits};
use std::sync::Mutex;
use std::time::Duration;
use tokio::time::sleep;

/// What a closure does.
#[derive(Clone, Copy, Debug)]
enum Plan {
    Transfer {
        from: &'static str,
        to: &'static str,
    },
    /// Takes a new seat. It only counts the others.
    Book,
    /// Gives up the seat at this position.
    Leave(usize),
    /// Gives up all seats, and takes one.
    Clear,
    /// Only reads, and checks the rules.
    Audit,
}

impl Worker {
    /// A client that only runs closures. `crowded` percent of them leave no room to compare each key of a range.
    pub fn transacting(self, crowded: Option<u64>) -> Self {
        Self { crowded, ..self }
    }

    /// Returns whether the client has had an answer.
    pub(super) async fn work_with_closures(&mut self, client: &Client) -> bool {
        let from = self.dice.roll(ACCOUNTS.len() as u64) as usize;
        let to = (from + self.dice.within(1, ACCOUNTS.len() as u64 - 1) as usize) % ACCOUNTS.len();
        let plan = match self.dice.roll(100) {
            0..25 => Plan::Transfer { from: ACCOUNTS[from], to: ACCOUNTS[to] },
            25..55 => Plan::Book,
            55..77 => Plan::Leave(self.dice.roll(SEATS_MAX) as usize),
            77..80 => Plan::Clear,
            80..88 => Plan::Audit,
            88..93 => return self.compact(client).await.is_ok(),
            _ => return self.list_versions(client, [ACCOUNTS[from], TALLY][to % 2]).await,
        };
        self.call(client, plan).await
    }

    async fn list_versions(&mut self, client: &Client, key: &'static str) -> bool {
        let limit = self.dice.roll(6) as usize;
        let Ok(got) = client.versions(key).limit(limit as u32).await else { return false };
        if !self.book.has_stopped(self.host) {
            let closures = &mut self.book.pages().closures;
            closures.versions.push((key, limit, got));
            closures.count("lists of versions");
        }
        true
    }

    async fn call(&mut self, client: &Client, plan: Plan) -> bool {
        let is_crowded =
            self.dice.percent(self.crowded.unwrap_or(0)) && !matches!(plan, Plan::Audit);
        let pause = Duration::from_millis(self.dice.roll(30));
        let seat = format!("{SEATS}{}", self.value());
        let (worker, last_run) = (&*self, Mutex::new(None::<usize>));
        let count = |what: &str| worker.book.pages().closures.count(what);
        let work = client.transact(async |tx| {
            if let Some(earlier) = last_run.lock().unwrap().take() {
                worker.book.pages().closures.runs[earlier].is_committed = Some(false);
                count("commits refused, and run again");
            }
            let reads = worker.follow(tx, plan, &seat, pause).await.inspect_err(|error| {
                if error.kind() == ErrorKind::Compacted {
                    count("reads of a compacted revision");
                }
            });
            let Some(reads) = reads? else { return Ok(None) };
            if is_crowded {
                (2..limits::TXN_OPERATIONS_MAX).for_each(|_| tx.require(Compare::absent("t/no")));
            }
            let seats = reads.iter().find_map(|read| match read {
                Read::Seats(seats) => Some(seats.len() as u64),
                Read::SeatCount(count) => Some(*count),
                Read::Key(..) => None,
            });
            let runs = &mut worker.book.pages().closures.runs;
            tx.put(STAMP, runs.len().to_string());
            *last_run.lock().unwrap() = Some(runs.len());
            runs.push(ClosureRun { reads, is_committed: None });
            Ok(Some(match seats {
                None => "commits of transfers",
                Some(2..) if is_crowded => "commits that compare the count of a range",
                Some(_) => "commits that compare each key of a range",
            }))
        });
        let result = work.await;
        if self.book.has_stopped(self.host) {
            return false;
        }
        self.book.say(|| format!("{}: {plan:?}, run {last_run:?}: {result:?}", self.name));
        let (what, is_committed) = match &result {
            Ok(Some(what)) => (*what, Some(true)),
            Ok(None) => ("calls that only read", None),
            Err(error) if error.may_have_applied() => ("calls with an unknown outcome", None),
            Err(error) => {
                if matches!(error.kind(), ErrorKind::InvalidInput | ErrorKind::Conflict) {
                    self.book.violation(format!("closures: {plan:?} has failed: {error}"));
                }
                ("calls that failed", Some(false))
            }
        };
        count(what);
        if let Some(run) = *last_run.lock().unwrap() {
            self.book.pages().closures.runs[run].is_committed = is_committed;
        }
        result.is_ok()
    }

    /// Carries out a plan, with a pause in which other clients can write. Returns the reads if it has written.
    async fn follow(
        &self,
        tx: &mut Transaction,
        plan: Plan,
        seat: &str,
        pause: Duration,
    ) -> Result<Option<Vec<Read>>> {
        let all_seats = KeyRange::prefix(SEATS);
        let read = match plan {
            Plan::Transfer { from, to } => return transfer(tx, from, to, pause).await,
            Plan::Audit => return self.audit(tx, pause).await.map(|()| None),
            Plan::Book => {
                let count = tx.count(all_seats.clone()).await?;
                if count == SEATS_MAX {
                    return Ok(None);
                }
                tx.put(seat, "");
                Read::SeatCount(count)
            }
            Plan::Leave(position) => {
                let seats = tx.range(all_seats.clone()).await?;
                if seats.len() < 2 {
                    return Ok(None);
                }
                tx.delete(&seats[position % seats.len()].key);
                Read::Seats(seats)
            }
            Plan::Clear => {
                let seats = tx.range(all_seats.clone()).await?;
                tx.delete(all_seats.clone());
                tx.put(seat, "");
                Read::Seats(seats)
            }
        };
        sleep(pause).await;
        let tally = tx.count(all_seats).await?;
        tx.put(TALLY, tally.to_string());
        Ok(Some(vec![read]))
    }

    async fn audit(&self, tx: &mut Transaction, pause: Duration) -> Result<()> {
        let (tally, mut total) = (number(tx.get(TALLY).await?.as_ref(), 0), 0);
        for account in ACCOUNTS {
            sleep(pause).await;
            total += number(tx.get(account).await?.as_ref(), DEPOSIT);
        }
        let seats = tx.count(KeyRange::prefix(SEATS)).await?;
        let is_right = total == DEPOSIT * ACCOUNTS.len() as u64 && seats == tally;
        if !is_right && !self.book.has_stopped(self.host) {
            self.book.violation(format!(
                "closures: an audit reads a total of {total}, {seats} seats and a tally of {tally}"
            ));
        }
        Ok(())
    }
}

async fn transfer(
    tx: &mut Transaction,
    from: &'static str,
    to: &'static str,
    pause: Duration,
) -> Result<Option<Vec<Read>>> {
    let source = tx.get(from).await?;
    sleep(pause).await;
    let target = tx.get(to).await?;
    let Some(rest) = number(source.as_ref(), DEPOSIT).checked_sub(1) else { return Ok(None) };
    for (key, balance) in [(from, rest), (to, number(target.as_ref(), DEPOSIT) + 1)] {
        match balance {
            DEPOSIT => tx.delete(key),
            _ => tx.put(key, balance.to_string()),
        }
    }
    Ok(Some(vec![Read::Key(from, source), Read::Key(to, target)]))
}
