//! One run, from its seed to its report.
use crate::book::{Book, Pages};
use crate::check;
use crate::check::agreement::Truth;
use crate::check::consensus::Consensus;
use crate::dice::Dice;
use crate::disk;
use crate::failpoints::Failpoints;
use crate::group::{Group, History, Member, OLDEST};
use crate::log_printer::LogPrinter;
use crate::nemesis::Nemesis;
use crate::net::Net;
use crate::scenario::setup;
use crate::system;
use crate::tuning;
use quorate::Peek;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The results of a run.
#[derive(Debug)]
pub struct Report {
    pub seed: u64,
    pub violations: Vec<String>,
    /// A hash of all data that was sent. Two runs are equal if and only if it is.
    pub trace: u64,
    pub simulated: Duration,
    pub summary: String,
    /// Statistics, by name.
    pub counts: BTreeMap<String, u64>,
}

/// The number of heartbeats within which a group must serve again after all faults have ended.
const RECOVERY_BEATS: u32 = 400;
/// How much longer a watch may take whose connection was reset on the member's side only. Its client sends nothing until its
/// wait of about 20 s for events has timed out.
const WATCH_NOTICES: Duration = Duration::from_secs(30);

pub fn run(seed: u64) -> Report {
    system::tune_allocator();
    let root = dir(seed);
    let dice = Dice::new(seed);
    system::take_over_randomness(dice.fork("system"));
    system::set_clock(Duration::ZERO);
    let book = Book::default();
    if std::env::var_os("TRACE").is_some() {
        book.speak();
        let said = tracing::subscriber::set_global_default(LogPrinter(book.clone()));
        said.expect("each seed has a process of its own");
    }
    let tuning = tuning::of_seed(seed);
    book.say(|| tuning::describe(&tuning));
    quorate::sim::install_tuning(tuning);
    if std::env::var("SCENARIO").is_ok_and(|it| it.trim() == "saves") {
        return crate::replicas::anchored::run_saves(seed, root.path(), &book);
    }
    if std::env::var("SCENARIO").is_ok_and(|it| it.trim() == "lasting") {
        return crate::replicas::anchored::run_lasting(seed, root.path(), &book);
    }
    if std::env::var("SCENARIO").is_ok_and(|name| name.trim() == "failover") {
        return crate::replicas::anchored::run_failover(seed, root.path(), &book);
    }
    if std::env::var("SCENARIO").is_ok_and(|name| name.trim() == "rollouts") {
        return crate::replicas::anchored::run_rollouts(seed, root.path(), &book);
    }
    if std::env::var("SCENARIO").is_ok_and(|name| name.trim() == "slow") {
        return crate::replicas::anchored::run_slow(seed, root.path(), &book);
    }
    if std::env::var("SCENARIO")
        .is_ok_and(|name| matches!(name.trim(), "anchor" | "settings" | "deadlines-anchor"))
    {
        let mut report = crate::replicas::anchored::run(seed, root.path(), &book);
        report.counts.extend(book.pages().deadlines.counts.clone());
        return report;
    }
    if std::env::var("SCENARIO").is_ok_and(|it| it.trim() == "replicas") {
        return crate::replicas::run(seed, root.path(), book);
    }
    disk::take_over(root.path(), dice.fork("disk"));
    let setup = setup(seed);
    let net = Net::new(dice.fork("net"), setup.weather);
    let failpoints =
        Failpoints::new(dice.fork("points"), net.clone(), book.clone(), root.path(), &setup);
    quorate::sim::install(net.clone());
    quorate::sim::install_hook(failpoints.clone());
    let group = Group::new(setup, root.path(), book, net, failpoints);
    group.book.say(|| format!("{:?}", group.setup));
    let nemesis = Nemesis::new(&group);
    let truth = Truth::new(group.members.len());
    let mut run = Run::new(group, nemesis, truth);
    run.live();
    run.report()
}

/// Error texts contain paths and are sent to clients, so two runs are only equal if their directories have the same
/// name.
fn dir(seed: u64) -> tempfile::TempDir {
    let mut dir = tempfile::Builder::new();
    match std::env::var(DIRECTORY) {
        Ok(name) => {
            let name = format!("quorate-sim-{name}-{seed}");
            // A killed process may have left the directory.
            let _ = std::fs::remove_dir_all(place().join(&name));
            dir.prefix(&name).rand_bytes(0).tempdir_in(place())
        }
        Err(_) => dir.prefix("quorate-sim").tempdir_in(place()),
    }
    .expect("a directory")
}

/// The environment variable with the name of the directory of a run.
pub const DIRECTORY: &str = "DIRECTORY";

/// A directory in memory, if there is one.
pub fn place() -> PathBuf {
    let memory = Path::new("/dev/shm");
    if memory.is_dir() { memory.to_owned() } else { std::env::temp_dir() }
}

pub struct Run {
    pub group: Group,
    nemesis: Nemesis,
    truth: Truth,
    consensus: Consensus,
}

impl Run {
    pub fn new(group: Group, nemesis: Nemesis, truth: Truth) -> Self {
        Self { group, nemesis, truth, consensus: Consensus::default() }
    }

    fn live(&mut self) {
        (0..self.group.members.len()).for_each(|index| self.group.start(index));
        self.group.start_clients();
        let end = self.group.setup.lasts;
        while self.group.now < end && !self.has_violations() {
            self.nemesis.act(&mut self.group);
            self.step();
        }
        self.group.book.say(|| "everything heals".to_owned());
        self.nemesis.heal(&mut self.group);
        self.recover(if self.group.setup.is_short { 10 } else { 60 });
    }

    fn has_violations(&self) -> bool {
        !self.group.book.pages().violations.is_empty()
    }

    pub fn step(&mut self) {
        self.group.step();
        let mut violations = Vec::new();
        let peeks: Vec<_> = self.group.members.iter().map(|it| (it, it.peek())).collect();
        let peeks: Vec<_> = peeks.into_iter().filter_map(|(it, peek)| Some((it, peek?))).collect();
        self.consensus.observe(&self.group.book, &peeks, &mut violations);
        if self.group.setup.begins_at_clock
            && self.truth.first == 1
            && let Some((_, peek)) = peeks.iter().find(|(_, peek)| peek.revision > 1)
        {
            // The first state is compacted up to its revision, and no client has compacted yet.
            self.truth.first = peek.compacted;
            self.group.book.pages().note_first_revision(peek.compacted);
        }
        self.note_revisions(&peeks);
        self.check_history(&peeks, &mut violations);
        if self.group.setup.has_users {
            let now = self.group.book.stamp();
            let policies = &mut self.group.book.pages().access.policies;
            policies.observe(&self.group, now, &peeks, &mut violations);
        }
        for (member, peek) in &peeks {
            if let Some(oldest) = self.group.setup.oldest
                && peek.level > self.group.members[oldest].level
            {
                let (index, level) = (member.index, peek.level);
                violations.push(format!(
                    "levels: m{index} uses level {level}, which m{oldest} does not support"
                ));
            }
            if member.lost.contains(&peek.node) {
                let index = member.index;
                violations.push(format!(
                    "membership: m{index} lost its disk, and takes part under its old id"
                ));
            }
        }
        if self.group.steps.is_multiple_of(10) {
            self.truth.observe(&self.group, &mut violations);
            self.group.book.pages().observed = self.truth.head();
        }
        violations.into_iter().for_each(|it| self.group.book.violation(it));
    }

    /// Records when revisions are first seen at any member.
    fn note_revisions(&self, peeks: &[(&Member, Peek)]) {
        let highest = peeks.iter().map(|(_, it)| it.revision).max();
        self.group.book.pages().note_seen(highest.unwrap_or(1));
    }

    /// Checks that history is compacted only if a client has asked for it or if it is old enough.
    fn check_history(&self, peeks: &[(&Member, Peek)], violations: &mut Vec<String>) {
        let mut pages = self.group.book.pages();
        for (_, peek) in peeks {
            let begin = peek.compacted;
            if begin == 0 || pages.compactions.iter().any(|asked| *asked >= begin) {
                continue;
            }
            // The clocks of the members differ by less than 5%.
            let since = |time: Duration| self.group.now.saturating_sub(time.mul_f64(0.95));
            let is_old = match self.group.setup.history {
                History::All => false,
                // A group that reaches its quota compacts all history.
                _ if self.group.setup.is_tight => true,
                History::Revisions(count) => begin + count <= pages.newest(),
                History::For(time) => pages.seen_at(begin).is_none_or(|seen| seen <= since(time)),
            };
            if !is_old {
                violations.push(format!("history: compacted too early, up to {begin}: {peek:?}"));
            }
            pages.compactions.push(begin);
        }
    }

    /// Runs until the group serves again, all members are equal, and at least `rest` heartbeats have passed since.
    /// Fails if this takes too long.
    pub fn recover(&mut self, rest: u32) {
        let mut limit = self.group.now + self.group.setup.heartbeat * RECOVERY_BEATS;
        let mut may_extend = self.nemesis.has_reset_clients;
        let (mut is_probing, mut quiet_since) = (false, None);
        while self.group.now < limit && !self.has_violations() {
            self.nemesis.act(&mut self.group);
            self.step();
            is_probing = is_probing || self.group.probe();
            if quiet_since.is_none()
                && self.group.book.pages().probed == self.group.healthy().count()
            {
                self.group.book.close();
                quiet_since = Some(self.group.now);
            }
            let since = quiet_since.map(|since| self.group.now - since);
            if since >= Some(self.group.setup.heartbeat * rest)
                && (self.group.steps.is_multiple_of(50) || self.group.now >= limit)
                && self.is_settled()
            {
                return;
            }
            if self.group.now >= limit
                && std::mem::take(&mut may_extend)
                && !check::watches::behind(&self.group.book.pages(), &self.truth).is_empty()
            {
                limit += WATCH_NOTICES;
            }
        }
        if !self.has_violations() {
            let why = self.why_unwell(quiet_since);
            self.group.book.violation(why);
        }
    }

    fn why_unwell(&self, quiet_since: Option<Duration>) -> String {
        let members = self.group.members.iter();
        let peeks: Vec<_> = members.map(|it| (it.refused(), it.peek())).collect();
        let pages = self.group.book.pages();
        format!(
            "alive: {RECOVERY_BEATS} heartbeats after everything was healed the group is not well: all have written since \
             {quiet_since:?}; {} keys outlive their leases; watches are behind: {:?}; unfinished: {:?}; {peeks:?}",
            check::leases::left(&pages, &self.truth),
            check::watches::behind(&pages, &self.truth),
            self.unfinished(&pages),
        )
    }

    /// Whether all members are equal and everything that was to expire has expired.
    fn is_settled(&self) -> bool {
        let pages = self.group.book.pages();
        // A member that has the old version, or never comes back, keeps the level.
        let holds = |member: &Member| member.level == OLDEST || member.is_wiped;
        self.are_equal()
            && (self.group.members.iter().any(holds) || self.group.has_risen())
            && self.group.healthy().all(|member| !member.is_wiped)
            && check::leases::left(&pages, &self.truth) == 0
            && check::watches::behind(&pages, &self.truth).is_empty()
            && self.unfinished(&pages).is_empty()
    }

    /// The shards and tasks that still wait for a process, or the keys that wait for their expiry.
    fn unfinished(&self, pages: &Pages) -> Vec<String> {
        match self.group.setup.has_recipes {
            _ if self.group.setup.has_deadlines => crate::deadlines::overdue(&self.truth),
            true => pages.recipes.unfinished(self.group.now, &self.truth),
            false => Vec::new(),
        }
    }

    /// Whether there is one leader, and all members have the same state, which was compared with the history. The entry
    /// that was applied last may not be in the tables yet.
    fn are_equal(&self) -> bool {
        let peeks: Vec<_> = self.group.healthy().map(|it| it.peek()).collect();
        let Some(Some(first)) = peeks.first().cloned() else { return false };
        peeks.iter().all(|peek| {
            peek.as_ref().is_some_and(|peek| {
                peek.leader == first.leader
                    && peek.leader.is_some()
                    && peek.applied == first.applied
                    && peek.hash == first.hash
                    && peek.states_differ_at.is_none()
                    && peek.revision <= self.truth.head()
            })
        })
    }

    /// Runs all checks, and ends the group.
    pub fn report(mut self) -> Report {
        let (mut violations, mut of_checks) = (Vec::new(), BTreeMap::new());
        if !self.has_violations() {
            self.truth.observe(&self.group, &mut violations);
            self.truth.check_whole(&mut violations);
            let pages = self.group.book.pages();
            violations.extend(check::all(&pages, &self.truth));
            of_checks = check::permissions::check(&pages, &self.truth, &mut violations);
            of_checks.extend(crate::transact::check(&pages, &self.truth, &mut violations));
            if self.group.setup.has_deadlines {
                crate::deadlines::check(&pages, &self.truth, &mut violations);
            }
            if self.group.setup.has_recipes {
                of_checks.extend(pages.recipes.check(&self.truth, &mut violations));
            }
        }
        self.group.stop();
        let pages = self.group.book.pages();
        violations.splice(0..0, pages.violations.iter().cloned());
        let mut counts = self.counts(&pages);
        counts.extend(of_checks);
        counts.extend(pages.deadlines.counts.clone());
        let summary = format!("{:?}", self.group.setup);
        Report {
            seed: self.group.setup.seed,
            violations,
            trace: self.group.net.trace(),
            simulated: self.group.now,
            summary,
            counts,
        }
    }

    fn counts(&self, pages: &Pages) -> BTreeMap<String, u64> {
        let net = self.group.net.counts();
        let answered = pages.operations.iter().filter(|it| it.end().is_some()).count();
        let counts = [
            ("members", self.group.members.len() as u64),
            ("starts of members", self.group.members.iter().map(|it| u64::from(it.starts)).sum()),
            ("revisions", self.truth.head() - self.truth.first),
            ("operations", pages.operations.len() as u64),
            ("operations answered", answered as u64),
            ("ranges read", pages.reads.len() as u64),
            ("watches", pages.watches.len() as u64),
            (
                "batches delivered to watches",
                pages.watches.iter().map(|it| it.delivered.len() as u64).sum(),
            ),
            ("leases", pages.leases.len() as u64),
            ("writes refused because of the quota", pages.quota_refusals),
            ("changes of the policy", pages.access.policies.last()),
            ("acts of holders", pages.acts.len() as u64),
            ("compactions asked for", pages.compactions.len() as u64),
            ("states found to differ", self.nemesis.found),
            ("older versions refused", self.nemesis.refused),
            ("net: connections", net.connections),
            ("net: chunks sent", net.chunks),
            ("net: chunks lost once", net.lost),
            ("net: chunks held by a cut", net.held),
            ("net: frames sent twice", net.twice),
            ("net: steps of watches sent again late", net.late),
            ("net: connections broken off", net.resets),
            ("disk: writes lost", self.disk(|it| it.lost.writes)),
            ("disk: writes torn", self.disk(|it| it.lost.torn)),
            ("disk: names lost", self.disk(|it| it.lost.names)),
            ("disk: syncs", self.disk(|it| it.syncs)),
        ];
        let counts = counts.into_iter().map(|(name, count)| (name.to_owned(), count));
        let faults = self.nemesis.counts.iter();
        let counts = counts.chain(self.group.failpoints.counts());
        counts.chain(faults.map(|(name, count)| (format!("fault: {name}"), *count))).collect()
    }

    fn disk(&self, which: impl Fn(&disk::Counts) -> u64) -> u64 {
        self.group.members.iter().map(|member| which(&disk::counts(&member.dir))).sum()
    }
}
