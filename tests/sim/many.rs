//! Runs many seeds, as many at a time as there are processors. Each seed has a process of its own, because tokio counts
//! its runtimes in a static that its random numbers depend on.

use crate::failpoints;
use crate::power;
use crate::run::{self, Report};
use crate::system;
use crate::tuning;
use quorate::sim::{Failpoint, Mutant, Tuning};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::Duration;

/// The time limit of a run in seconds, after which it counts as hanging.
const LONGEST: u32 = 300;
/// Marks the line with the report in the output of a process.
const MARK: &str = "report: ";
/// The number of power losses that are tested with one recording.
const IMAGES_OF_ONE: u64 = 200;

/// Runs one seed in this process and prints its report.
pub fn one(seed: u64) {
    system::end_after(LONGEST);
    use_one_processor();
    let report = run::run(seed);
    println!("{MARK}{}", encode(&report));
    let tuning = tuning::describe(&tuning::of_seed(seed));
    assert!(report.violations.is_empty(), "seed {seed} with {tuning}: {:#?}", report.violations);
}

/// Tests power losses of one recording in this process and prints the report.
pub fn one_recording(seed: u64, images: u64) {
    system::end_after(LONGEST * 2);
    let report = power::one(seed, images);
    let (counts, simulated) = (&report.counts, report.simulated.as_secs_f64());
    let violations = &report.violations;
    println!(
        "{MARK}{}",
        json!({ "seed": seed, "violations": violations, "simulated": simulated, "counts": counts })
    );
    assert!(violations.is_empty(), "recording {seed}: {violations:#?}");
}

/// Binds this process to one processor, so that only one of its threads runs at a time.
pub fn use_one_processor() {
    if let Some(processor) = std::env::var("PROCESSOR").ok().and_then(|it| it.parse().ok()) {
        system::stay_on(processor);
    }
}

fn encode(report: &Report) -> Value {
    json!({
        "seed": report.seed,
        "violations": report.violations,
        "trace": report.trace,
        "simulated": report.simulated.as_secs_f64(),
        "summary": report.summary,
        "counts": report.counts,
    })
}

/// Runs one seed in a child process. Returns its report, or how the process ended.
pub fn child(seed: u64) -> Value {
    let set = [("SEED", seed.to_string()), (run::DIRECTORY, std::process::id().to_string())];
    start("seeds", seed, 0, set.into_iter())
}

/// The same with mutants enabled, on one of the processors.
fn child_with(seed: u64, mutants: &str, processor: usize) -> Value {
    let mix = Mutant::named(mutants).and_then(mix_for).map(|mix| ("MIX", mix.to_owned()));
    let scenario =
        Mutant::named(mutants).map(|mutant| ("SCENARIO", scenario_for(mutant).to_owned()));
    let set = [("SEED", seed.to_string()), ("MUTANTS", mutants.to_owned())];
    start("seeds", seed, processor, set.into_iter().chain(mix).chain(scenario))
}

/// Tests a recording with mutants enabled.
fn recording_with(seed: u64, mutants: &str, processor: usize) -> Value {
    let images = ("IMAGES", IMAGES_OF_ONE.to_string());
    let set = [("RECORDING", seed.to_string()), images, ("MUTANTS", mutants.to_owned())];
    start("power", seed, processor, set.into_iter())
}

/// Runs one of the tests in a child process. Returns its report, or how the process ended.
fn start(
    test: &str,
    seed: u64,
    processor: usize,
    set: impl Iterator<Item = (&'static str, String)>,
) -> Value {
    let program = std::env::current_exe().expect("the path of this program is unknown");
    let ran = Command::new(program)
        .args(["--exact", test, "--nocapture", "--test-threads=1"])
        .envs(set)
        .env("PROCESSOR", processor.to_string())
        // A larger cache of small allocations saves time.
        .env("GLIBC_TUNABLES", "glibc.malloc.tcache_count=1024")
        .stdin(Stdio::null())
        .output()
        .expect("cannot start a process");
    let text = String::from_utf8_lossy(&ran.stdout);
    // The name of the test may be on the same line.
    let report = text.lines().find_map(|line| line.split_once(MARK)).map(|(_, report)| report);
    report.and_then(|report| serde_json::from_str(report).ok()).unwrap_or_else(|| {
        let said = String::from_utf8_lossy(&ran.stderr);
        let tail: Vec<&str> = said.lines().rev().take(30).collect();
        let tail: Vec<&str> = tail.into_iter().rev().collect();
        json!({ "seed": seed, "violations": [format!("the process ended with {}: {}", ran.status, tail.join("\n"))] })
    })
}

/// Calls `work` with each seed and the number of a processor, on all processors at once, until a call returns true.
fn on_all_processors(from: u64, seeds: u64, work: impl Fn(u64, usize) -> bool + Sync) {
    let (next, is_enough) = (AtomicU64::new(from), AtomicBool::new(false));
    let processors = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for processor in 0..processors {
            let (next, is_enough, work) = (&next, &is_enough, &work);
            scope.spawn(move || {
                while !is_enough.load(Ordering::Relaxed) {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    if seed >= from + seeds {
                        return;
                    }
                    is_enough.fetch_or(work(seed, processor), Ordering::Relaxed);
                }
            });
        }
    });
}

/// The results of many runs.
#[derive(Default)]
struct Sum {
    simulated: f64,
    counts: BTreeMap<String, u64>,
    failed: Vec<Value>,
}

/// Runs seeds, and fails if any of them fails.
pub fn many(from: u64, seeds: u64) {
    let started = std::time::Instant::now();
    let sum = Mutex::new(Sum::default());
    let variable = |name| std::env::var(name).map(|value| format!(" {name}={value}"));
    let variables = ["SCENARIO", "TUNING"].map(|name| variable(name).unwrap_or_default()).concat();
    on_all_processors(from, seeds, |seed, processor| {
        let report = child_with(seed, "", processor);
        sum.lock()
            .unwrap()
            .add(report, &format!("repeat it with: make sim SEED={seed}{variables}"));
        false
    });
    let sum = sum.into_inner().unwrap();
    sum.print(&format!("{seeds} seeds"), started.elapsed());
    sum.print_failpoints();
    assert!(sum.failed.is_empty(), "{} of {seeds} seeds failed", sum.failed.len());
}

/// Tests power losses, with as many recordings as needed, and fails if any of them fails.
pub fn recordings(images: u64) {
    let started = std::time::Instant::now();
    let sum = Mutex::new(Sum::default());
    let recordings = images.div_ceil(IMAGES_OF_ONE);
    on_all_processors(1, recordings, |seed, processor| {
        let images = IMAGES_OF_ONE.min(images - (seed - 1) * IMAGES_OF_ONE);
        let set = [("RECORDING", seed.to_string()), ("IMAGES", images.to_string())];
        let report = start("power", seed, processor, set.into_iter());
        // A recording uses real threads, so its seed does not repeat it.
        sum.lock().unwrap().add(report, "look at the disks");
        false
    });
    let sum = sum.into_inner().unwrap();
    sum.print(&format!("{images} losses of power"), started.elapsed());
    assert!(sum.failed.is_empty(), "{} of {recordings} recordings failed", sum.failed.len());
}

/// The scenario of runs that search for a certain mutant.
fn scenario_for(mutant: Mutant) -> &'static str {
    match mutant {
        Mutant::StartEndsOtherSessions | Mutant::EarlierRenewalsIgnored => "takeover",
        Mutant::LevelRaisedTooEarly => "versions",
        Mutant::LeadersClockDecides
        | Mutant::LoneJumpCounts
        | Mutant::ReadsSeeOverdueKeys
        | Mutant::WritesSeeOverdueKeys => "deadlines",
        Mutant::RangeMissesDeletes => "transact",
        Mutant::ShardFollowsPlanAlone
        | Mutant::FreedShardIsNotClaimed
        | Mutant::JobOnlyLocks
        | Mutant::OnePermitTooMany => "recipes",
        Mutant::PlainPutUnchecked
        | Mutant::CallerLostInBatch
        | Mutant::ClientIdWithoutOwner
        | Mutant::StalePolicyAfterSnapshot => "auth",
        Mutant::DefragmentLosesFlush | Mutant::DefragmentNotSynced => "defragmentation",
        Mutant::OldAddressIsKept
        | Mutant::CopiedDirectoryIsAccepted
        | Mutant::FoundsBesideSilent
        | Mutant::FoundsBesideMember
        | Mutant::FoundsWithTooFew
        | Mutant::FoundsWithoutReservation
        | Mutant::FounderWithWritesWithdraws
        | Mutant::RevisionsBeginAtOne
        | Mutant::LeavesWithoutRemoval
        | Mutant::SilentVotersOutnumber
        | Mutant::FoundsWithoutRecheck
        | Mutant::ReadyWithoutVote
        | Mutant::SurvivorIsForgotten
        | Mutant::SilenceBeginsAnew
        | Mutant::ShutdownGivesUpEarly
        | Mutant::SessionsAreNotAwaited
        | Mutant::LostGroupIsKept
        | Mutant::FailedLookupRestartsWait
        | Mutant::InterruptedRefoundingIsEmpty
        | Mutant::TailKeepsRevisions
        | Mutant::SplitBrainIsNotSought => "replicas",
        Mutant::SwapKeepsNonce
        | Mutant::RenewsOtherGroup
        | Mutant::LongerPermitIsForgotten
        | Mutant::ServesWithoutPermit
        | Mutant::SessionOutlivesPermit
        | Mutant::ClaimsEarly
        | Mutant::ClaimsWithOlderData
        | Mutant::AnyVoterClaims
        | Mutant::VoterClaimsOtherGroup
        | Mutant::ClosesWithoutSaving
        | Mutant::ClaimRepeatsRevisions
        | Mutant::ClaimEndsLiveSessions
        | Mutant::BlankIsClaimedAtOnce
        | Mutant::BlankNeedsNoPermit
        | Mutant::SavedDoesNotWait
        | Mutant::ReadsShowUnsaved
        | Mutant::WatchesShowUnsaved
        | Mutant::SavedInEarlierGroup
        | Mutant::JointStepIsSkipped
        | Mutant::ForeignDataCounts
        | Mutant::LaterGroupCounts
        | Mutant::RevertedDirectoryCounts
        | Mutant::OldNonceAdmits
        | Mutant::RestoreIgnoresClock
        | Mutant::WritesDoNotWait
        | Mutant::SaveIgnoresRecord
        | Mutant::WholeSaveNeedsNoRecord
        | Mutant::ChangesAreDroppedFirst
        | Mutant::SavedStateIsReadFirst
        | Mutant::LaggingSaverDropsChanges
        | Mutant::AppendFollowsAnySave
        | Mutant::RewriteForgetsAppends
        | Mutant::MovedDataStaysHidden
        | Mutant::JobStartIsNotSaved => "anchor",
        Mutant::SavedStateIsNotChecked
        | Mutant::TooLargeIsOk
        | Mutant::QuotaIsIgnored
        | Mutant::TakeoverDoesNotWait => "saves",
        Mutant::PermitCountsFromAnswer
        | Mutant::WaitsAreAdded
        | Mutant::NotesOutliveNonce
        | Mutant::ClaimsBesideLeader
        | Mutant::LeaderWithoutStoreStays
        | Mutant::StalledMemberStays
        | Mutant::CrashingVotersStay => "lasting",
        Mutant::StaleRecordIsTrusted
        | Mutant::WaitOutlivesTimeline
        | Mutant::ResumesAfterFailover
        | Mutant::ClaimsBesideOtherPrimary
        | Mutant::ResumesWithoutAsking
        | Mutant::OldPrimaryFounds => "failover",
        Mutant::MissedSlotsLeaveNoTrace
        | Mutant::StartOutlastsOutage
        | Mutant::DropCountsAsDeath => "rollouts",
        _ => "",
    }
}

/// The only faults in runs that search for a certain mutant, if others would hide it.
fn mix_for(mutant: Mutant) -> Option<&'static str> {
    match mutant {
        // Lease reads rely on clocks that do not stop.
        Mutant::LeaseReadWithoutConditions => Some("Suspend"),
        Mutant::LateFollowIsAnswered => Some("Twice"),
        Mutant::DefragmentNotSynced => Some("PowerLoss,PowerLossOfAll"),
        Mutant::ReportsAnotherHash => Some("Kill"),
        Mutant::UntrustedIsOpened | Mutant::TrustedTooEarly => Some("Distrust,PowerLoss,Failpoint"),
        _ => None,
    }
}

/// Whether a mutant only shows if the power is lost right after a process was killed. Simulated faults rarely hit that
/// moment.
fn needs_recording(mutant: Mutant) -> bool {
    mutant == Mutant::FoundNamesNotSynced
}

/// Runs one seed, of a simulation or a recording, with a mutant. Returns the violations, if there are any.
fn try_mutant(mutant: Mutant, seed: u64, processor: usize) -> Option<String> {
    let mutants = format!("{mutant:?}");
    let report = match needs_recording(mutant) {
        true => recording_with(seed, &mutants, processor),
        false => child_with(seed, &mutants, processor),
    };
    let violations = report["violations"].as_array().into_iter().flatten();
    let texts: Vec<_> = violations.take(2).filter_map(Value::as_str).collect();
    (!texts.is_empty()).then(|| texts.join(" "))
}

/// Runs each mutant with the seed that has found it before. Returns the violations of each.
pub fn find_again(mutants: &[(Mutant, u64)]) -> Vec<Option<String>> {
    let found = Mutex::new(vec![None; mutants.len()]);
    on_all_processors(0, mutants.len() as u64, |index, processor| {
        let (mutant, seed) = mutants[index as usize];
        let violations = try_mutant(mutant, seed, processor);
        found.lock().unwrap()[index as usize] = violations;
        false
    });
    found.into_inner().unwrap()
}

/// Searches for the first seed, of a simulation or a recording, that finds a mutant. Returns the seed and the
/// violation.
pub fn find(mutant: Mutant, seeds: u64) -> Option<(u64, String)> {
    let found = Mutex::new(None::<(u64, String)>);
    on_all_processors(1, seeds, |seed, processor| {
        let Some(text) = try_mutant(mutant, seed, processor) else { return false };
        let mut found = found.lock().unwrap();
        if found.as_ref().is_none_or(|(first, _)| seed < *first) {
            *found = Some((seed, text));
        }
        true
    });
    found.into_inner().unwrap()
}

impl Sum {
    fn add(&mut self, report: Value, again: &str) {
        self.simulated += report["simulated"].as_f64().unwrap_or(0.0);
        for (name, count) in report["counts"].as_object().into_iter().flatten() {
            *self.counts.entry(name.clone()).or_default() += count.as_u64().unwrap_or(0);
        }
        let tuning = tuning::of_seed(report["seed"].as_u64().expect("each report has its seed"));
        *self.counts.entry("seeds with the shipped tuning".to_owned()).or_default() +=
            u64::from(tuning == Tuning::SHIPPED);
        if report["violations"].as_array().is_none_or(|violations| !violations.is_empty()) {
            println!("seed {} failed; {again}", report["seed"]);
            for violation in report["violations"].as_array().into_iter().flatten().take(5) {
                println!("    {}", violation.as_str().unwrap_or_default());
            }
            println!("    with {}", tuning::describe(&tuning));
            self.failed.push(report);
        }
    }

    fn print(&self, what: &str, took: Duration) {
        println!(
            "{what}, {} failed, {:.1} hours simulated in {took:.0?}",
            self.failed.len(),
            self.simulated / 3600.0
        );
        for (name, count) in &self.counts {
            println!("    {count:>10} {name}");
        }
    }

    /// Prints the failpoints at which members were stopped or paused.
    fn print_failpoints(&self) {
        for how in [failpoints::ENDED, failpoints::STALLED] {
            let fired =
                |failpoint: &&Failpoint| self.counts.contains_key(&format!("{how}: {failpoint:?}"));
            let (fired, never): (Vec<&Failpoint>, Vec<&Failpoint>) =
                Failpoint::ALL.iter().partition(fired);
            println!(
                "{} of {} failpoints: {how}; never: {never:?}",
                fired.len(),
                Failpoint::ALL.len()
            );
        }
    }
}
