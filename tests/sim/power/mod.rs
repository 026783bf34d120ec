//! **If all members lose their power at the same time, at any moment, no acknowledged write is lost and the members
//! agree.**
//!
//! A group of real members, with real threads and sockets, runs for a while, and each change of its disks is recorded
//! with its time. Then, for many moments and for each way in which a disk can lose data, the disks are set to what they
//! would have held, and the members start from them. This part is simulated, where it takes milliseconds.
//!
//! ```text
//! recording ─▶ journal: write, sync, rename …, by member ─┐ up to a moment ─▶ models ─▶ lose ─▶ images ─▶ start ─▶ checks
//!           └▶ book: all replies and events, with times ──┴───────────────── as of that moment ──────────────────▶┘
//! ```
//!
//! Everything that a client had seen by that moment must still hold: writes, reads, watches, and the history of the
//! members. The group must serve again, all members must become equal, and leases without renewals must expire. No
//! member may refuse to start, because losing unsynced data is not a damage.
//!
//! In some tests all members are killed first, start again, and run for a while. Unsynced data of that moment is still
//! there for them, and is lost in a later power loss unless they have synced it.

mod record;

use crate::book::{Book, Pages};
use crate::check::agreement::Truth;
use crate::dice::Dice;
use crate::disk;
use crate::disk::model::{Loss, Lost, Model};
use crate::failpoints::Failpoints;
use crate::group::{Group, History, NEWEST, Setup, dir};
use crate::history::Moment;
use crate::many;
use crate::nemesis::Nemesis;
use crate::net::{Net, Weather};
use crate::run::{self, Run};
use crate::system;
use crate::tuning;
use record::Recording;
use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

pub const MEMBERS: usize = 3;

/// The results of a recording and its power losses.
#[derive(Debug, Default)]
pub struct Report {
    pub violations: Vec<String>,
    /// Statistics, by name.
    pub counts: BTreeMap<&'static str, u64>,
    pub simulated: Duration,
}

pub fn setup(seed: u64) -> Setup {
    let mut dice = Dice::new(seed).fork("power");
    let millis = Duration::from_millis;
    // Each process uses its own addresses, so that several can record at the same time.
    let [.., high, low] = std::process::id().to_be_bytes();
    Setup {
        seed,
        members: MEMBERS,
        heartbeat: millis(50),
        step: millis(2),
        history: History::All,
        is_tight: false,
        is_takeover: false,
        has_users: false,
        has_closures: false,
        has_recipes: false,
        has_deadlines: false,
        begins_at_clock: false,
        is_short: false,
        snapshot_every: *dice.pick(&[2, 5, 20, 100]),
        weather: Weather { latency: (millis(1), millis(2)), loss: 0, twice: 0, again: millis(200) },
        rates: vec![0; MEMBERS + 1],
        sync_takes: vec![Duration::ZERO; MEMBERS],
        workers: 0,
        lasts: millis(dice.within(1500, 4000)),
        levels: vec![NEWEST; MEMBERS],
        oldest: None,
        is_upgraded: false,
        network: [high, low],
    }
}

/// Records one group, and tests `images` power losses of it.
pub fn one(seed: u64, images: u64) -> Report {
    let root = tempfile::Builder::new().prefix("quorate-power").tempdir_in(run::place());
    // Keep the directory, so that the disks can be examined after a failure.
    let root = root.expect("a directory").keep();
    let mut dice = Dice::new(seed).fork("moments");
    let setup = setup(seed);
    let net = Net::new(dice.fork("net"), setup.weather);
    let failpoints =
        Failpoints::new(dice.fork("points"), net.clone(), Book::default(), &root, &setup);
    quorate::sim::install_tuning(tuning::of_seed(seed));
    quorate::sim::install_hook(failpoints.clone());
    let recording = Recording::make(&setup, &root);
    let mut report = Report { violations: recording.violations.clone(), ..Report::default() };
    report.count("recordings", 1);
    report.count("changes of disks", recording.journal.len() as u64);
    report.count("operations", recording.pages.operations.len() as u64);
    report.count("revisions", recording.truth.head());
    report.count("states that were published", recording.published());

    many::use_one_processor();
    quorate::sim::install(net.clone());
    let mut images_left = images;
    let mut moments = Vec::new();
    // Killing the members first is tested as often as each kind of loss.
    for _ in 0..images.div_ceil(LOSSES) {
        let losses = losses(&mut dice).map(End::Loses);
        moments.push((recording.moment(&mut dice), losses.to_vec()));
        moments.push((recording.naming(&mut dice), vec![End::KilledFirst]));
    }
    moments.sort_by_key(|(at, _)| *at);
    let mut disks = Disks::default();
    for (at, ends) in moments {
        disks.go_on(&recording, at);
        for end in ends {
            if images_left == 0 || !report.violations.is_empty() {
                break;
            }
            images_left -= 1;
            let image = Image { recording: &recording, at, end, number: images - images_left };
            let (net, failpoints) = (net.clone(), failpoints.clone());
            image.try_on(&disks, &setup, &root, (net, failpoints), &mut report);
        }
    }
    if report.violations.is_empty() || std::env::var_os("MUTANTS").is_some() {
        let _ = std::fs::remove_dir_all(&root);
    } else {
        // The disks as they were before the members started from them.
        report.violations.push(format!("the disks are in {}", root.display()));
    }
    report
}

/// The number of tests at each moment.
const LOSSES: u64 = 4;

/// The number of steps within which members that were just started lose their power.
const STEPS: u64 = 300;

/// How the recorded members end.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Loses(Loss),
    /// They are killed, start again, and lose their power after that.
    KilledFirst,
}

fn losses(dice: &mut Dice) -> [Loss; LOSSES as usize - 1] {
    [Loss::All, Loss::Nothing, Loss::Some(*dice.pick(&[10, 50, 90]))]
}

/// The disks of a recording up to some moment.
#[derive(Default)]
struct Disks {
    models: [Model; MEMBERS],
    carried_out: usize,
}

impl Disks {
    fn go_on(&mut self, recording: &Recording, to: Moment) {
        while let Some(entry) = recording.journal.get(self.carried_out)
            && entry.at <= to
        {
            let member = recording.dirs.iter().position(|dir| *dir == entry.member);
            self.models[member.expect("a member's disk")].carry_out(&entry.change);
            self.carried_out += 1;
        }
    }
}

/// One test of a power loss.
struct Image<'a> {
    recording: &'a Recording,
    at: Moment,
    end: End,
    number: u64,
}

impl Image<'_> {
    /// Starts a group from what the disks have kept.
    fn try_on(
        &self,
        disks: &Disks,
        setup: &Setup,
        root: &Path,
        (net, failpoints): (Net, Failpoints),
        report: &mut Report,
    ) {
        let mut dice = Dice::new(setup.seed).fork(&format!("image {}", self.number));
        system::take_over_randomness(dice.fork("system"));
        system::set_clock(Duration::ZERO);
        disk::take_over(root, dice.fork("disk"));
        net.reset(dice.fork("net"), setup.weather);
        let mut lost = Lost::default();
        let images = disks.models.each_ref().map(|it| match self.end {
            End::Loses(loss) => it.image(loss, &mut dice, &mut lost),
            End::KilledFirst => it.now().clone(),
        });
        for (index, model) in disks.models.iter().enumerate() {
            match self.end {
                End::Loses(_) => disk::replace(&dir(root, index), images[index].clone()),
                End::KilledFirst => disk::replace_killed(&dir(root, index), model.clone()),
            }
        }
        let pages = self.recording.pages.as_of(self.at);
        let truth = self.recording.truth.as_of(&pages);
        let acknowledged = pages.operations.iter().filter(|it| it.end().is_some()).count();
        report.count("images", 1);
        report.count("images of members killed first", u64::from(self.end == End::KilledFirst));
        report.count("writes lost", lost.writes);
        report.count("writes torn", lost.torn);
        report.count("names lost", lost.names);
        report.count("answers that had to hold", acknowledged as u64);
        let found = self.start(setup, root, (net, failpoints), pages, truth, &mut dice);
        report.simulated += found.1;
        if !found.0.is_empty() {
            for (index, image) in images.into_iter().enumerate() {
                disk::replace(&dir(root, index), image);
            }
            let (Self { at, end, number, .. }, seed) = (self, setup.seed);
            report.violations.push(format!(
                "recording {seed}, image {number}, after {} changes, at {at:?}, {end:?}:",
                disks.carried_out
            ));
            report.violations.extend(found.0);
        }
    }

    fn start(
        &self,
        setup: &Setup,
        root: &Path,
        (net, failpoints): (Net, Failpoints),
        pages: Pages,
        truth: Truth,
        dice: &mut Dice,
    ) -> (Vec<String>, Duration) {
        let head = truth.head();
        let group = Group::new(setup.clone(), root, Book::of(pages), net, failpoints);
        let nemesis = Nemesis::none(&group);
        let mut run = Run::new(group, nemesis, truth);
        (0..MEMBERS).for_each(|index| run.group.start(index));
        if self.end == End::KilledFirst {
            // Some of them lose their power before they have finished starting.
            match dice.percent(50) {
                true => run.recover(0),
                false => (0..dice.roll(STEPS)).for_each(|_| run.step()),
            }
            run.group.book.pages().probed = 0;
            (0..MEMBERS).for_each(|index| run.group.lose_power(index));
            (0..MEMBERS).for_each(|index| run.group.restart(index));
        }
        run.recover(0);
        let revisions = run.group.members.iter().filter_map(|it| it.peek()).map(|it| it.revision);
        let behind: Vec<u64> = revisions.filter(|revision| *revision < head).collect();
        let report = run.report();
        let mut violations = report.violations;
        if !behind.is_empty() {
            violations
                .push(format!("lost: revision {head} was seen, but members are at {behind:?}"));
        }
        (violations, report.simulated)
    }
}

impl Report {
    fn count(&mut self, what: &'static str, more: u64) {
        *self.counts.entry(what).or_default() += more;
    }
}
