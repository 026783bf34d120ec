//! Fault injection: failpoints, where a test can crash or pause a member, and mutants that a test can switch on.
//!
//! With the feature `sim`, the functions `failpoint` and `mutant` call a *hook*: callbacks that the test has installed
//! (`src/tooling/sim.rs`). Without the feature both functions are empty, and the compiler removes them.
//! The feature alone changes no behaviour, so all tests share one build that has it.
//!
//! - When the code reaches a [`Failpoint`], the hook counts the visit, and can crash or suspend the member there. The
//!   code must work the same with and without its failpoints. At a failpoint the code must hold no lock that another
//!   thread needs.
//! - A [`Mutant`] is a defect that this library or a similar system has had. This is mutation testing: a test switches
//!   the mutant on to prove that the checks of the simulation find it. If they do not, the simulation needs a further
//!   check.

/// Declares an enum whose variants can be listed and looked up by name.
macro_rules! named {
    ($(#[$doc:meta])* $name:ident { $($variant:ident,)* }) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[cfg_attr(not(feature = "sim"), allow(unreachable_pub))]
        #[cfg_attr(feature = "sim", expect(missing_docs, reason = "the names describe the variants"))]
        pub enum $name { $($variant,)* }

        #[cfg(feature = "sim")]
        impl $name {
            /// All variants.
            pub const ALL: &[Self] = &[$(Self::$variant,)*];

            /// Looks up a variant by its name.
            #[must_use]
            pub fn named(name: &str) -> Option<Self> {
                Self::ALL.iter().copied().find(|it| format!("{it:?}") == name)
            }
        }
    };
}

named! {
    /// A place in the code at which a test can crash or suspend a member.
    Failpoint {
        // The log, and its writer thread.
        LogAppend, LogAppended, LogVote, LogVoteSaved, LogTruncate, LogTruncated, LogPurge, LogPurged,
        LogCommitted, LogRead, LogBatch, LogWritesVote, LogWritesEntries, LogWritesTruncation,
        LogWritesPurge, LogWritesCommitted, LogWritesRecord, LogBeforeSync, LogSynced, LogSettled, LogAnswered,
        SegmentDrafted, SegmentRenamed, SegmentRecycled,
        // Applying entries: the state machine, and the apply thread.
        ApplyCalled, ApplyQueued, StateBegins, StateApplied, StateBeforePublish, StatePublished, StateAnswered,
        MvccEntry, MvccMembership, MvccChange, MvccLease, MvccExpire,
        // Flushing applied entries.
        FlushFrozen, FlushBegun, FlushWritten, FlushCommitted, FlushPublished,
        // Snapshots, the repair of a damaged state, and the atomic creation of files.
        SnapshotAsked, SnapshotBuild, SnapshotSynced, SnapshotSend, SnapshotSendsChunk, SnapshotSent,
        SnapshotBegin, SnapshotChunk, SnapshotEnd, SnapshotResumes, SnapshotResumed, SnapshotValid, SnapshotInstall,
        SnapshotLogFlushed, SnapshotPublished, SnapshotSwapped, SnapshotInstalled,
        RepairExportBegins, RepairExportsChunk, RepairLogFits, RepairTrusted, FileDrafted, FileSynced, FileRenamed,
        EnvDrafted, EnvRenamed, DirectorySynced,
        // Defragmentation.
        DefragmentBegins, DefragmentCopies, DefragmentCopied, DefragmentCatchesUp, DefragmentAsks,
        DefragmentSwitches, DefragmentSynced,
        DefragmentAnnounced, DefragmentPublished, DefragmentVisible, DefragmentRemoved,
        // Compaction.
        CompactApplied, CompactStep, CompactStepWritten, CompactStepDone,
        // Leases.
        LeaseDue, LeaseExpired, LeaseRenew, LeaseConfirmed, LeaseRenewed, LeadingBegins, LeadingBegun,
        // Watches.
        WatchWake, WatchWoken, WatchFollow, WatchHistory, WatchAnswer,
        // Reads.
        ReadRound, ReadConfirmed, ReadApplied, ReadAnswer, ViewBegins,
        // The network, and forwarded requests.
        PeerCall, PeerAnswered, PeerAsked, PeerAnswers, ForwardCall, ForwardAnswered, ForwardProposals, Proposed,
        ProposalApplied,
        // The start of a node.
        StartLocked, StartLogOpen, StartStateOpen, StartFounded, StartServes,
        // The group switches to newer log, storage and message formats.
        LevelRaised,
        // A member reacts to the end of another member's process.
        LeaderEnded,
        // Leadership transfer.
        HandOverBegins, HandOverArrives,
        // Replicas found a group, change its members, and found it again.
        FoundingReserved, FoundingChecked, FoundingStored, AutopilotSteps, RefoundingRetired,
        RestoreRenumbered,
        // A group with an anchor renews its permit, saves, and is closed or replaced.
        PermitConfirmed, SavedStateStored, SaveRecorded, ClaimPrepared, ClaimWritten, ClosingStored, ClosingRetired,
        // A tool replaces the data of an anchor.
        RecordBlocked,
    }
}

named! {
    /// A deliberate defect that a test can switch on.
    Mutant {
        // Consensus and durability.
        AcknowledgeBeforeSync, StateAheadOfLog, PurgePastDurableState, VoteNotSynced,
        WipedFounderVotes, TailNotRewritten, FoundNamesNotSynced,
        // Entries that are applied but not flushed.
        MemtableDroppedEarly, ViewAfterTransaction, AnsweredBeforeVisible, CacheReturnsOlderValue,
        // Defragmentation.
        DefragmentLosesFlush, DefragmentNotSynced,
        // Reads.
        ReadWithoutIndex, LeaseReadWithoutConditions,
        // Leases and locks.
        ExpireOutlivesTerm, NewLeaderShortensLeases, LockWithoutRecheck,
        // Keys with a deadline.
        LeadersClockDecides, LoneJumpCounts, ReadsSeeOverdueKeys, WritesSeeOverdueKeys,
        // History and watches.
        WatchSkipsWhenItResumes, LateFollowIsAnswered, CompactionOneTooFar,
        DeferredRowsAreNotRebuilt,
        // Snapshots.
        SnapshotWithOtherMeta,
        // Hash comparison and repair.
        ReportsAnotherHash, UntrustedIsOpened, TrustedTooEarly,
        // Duplicate requests, and unknown outcomes.
        RefusedMayHaveHappened, DuplicateApplied, SeenRevisionNotSent,
        // Members that run different versions of quorate.
        LevelRaisedTooEarly,
        // Users and roles.
        PlainPutUnchecked, CallerLostInBatch, ClientIdWithoutOwner, StalePolicyAfterSnapshot,
        // Sessions after a restart, and after an election.
        StartEndsOtherSessions, EarlierRenewalsIgnored,
        // Members that change their addresses.
        OldAddressIsKept, CopiedDirectoryIsAccepted,
        // Replicas that found a group and replace its members.
        FoundsBesideSilent, FoundsBesideMember, FoundsWithTooFew, FoundsWithoutReservation, FoundsWithoutRecheck,
        FounderWithWritesWithdraws, RevisionsBeginAtOne, LeavesWithoutRemoval, SilentVotersOutnumber,
        SplitBrainIsNotSought, ReadyWithoutVote, InterruptedRefoundingIsEmpty, SurvivorIsForgotten,
        SilenceBeginsAnew, ShutdownGivesUpEarly, SessionsAreNotAwaited, LostGroupIsKept,
        FailedLookupRestartsWait,
        // The rules of an anchor.
        SwapKeepsNonce, RenewsOtherGroup, PermitCountsFromAnswer, LongerPermitIsForgotten,
        ServesWithoutPermit, SessionOutlivesPermit, ClaimsEarly, ClaimsWithOlderData, AnyVoterClaims,
        VoterClaimsOtherGroup, ClosesWithoutSaving, ClaimRepeatsRevisions, ClaimEndsLiveSessions,
        BlankIsClaimedAtOnce, BlankNeedsNoPermit, SavedDoesNotWait, SavedInEarlierGroup,
        JobStartIsNotSaved, WaitsAreAdded, NotesOutliveNonce, ClaimsBesideLeader,
        MovedDataStaysHidden, StaleRecordIsTrusted, WaitOutlivesTimeline,
        ResumesAfterFailover, ClaimsBesideOtherPrimary, OldPrimaryFounds, ResumesWithoutAsking,
        JointStepIsSkipped,
        // The leader's saves, and a command that replaces the data of an anchor.
        SavedStateIsNotChecked, TooLargeIsOk, TakeoverDoesNotWait,
        // Writes that wait for the anchor, and its changes.
        WritesDoNotWait, QuotaIsIgnored, SaveIgnoresRecord, WholeSaveNeedsNoRecord,
        ChangesAreDroppedFirst, SavedStateIsReadFirst, LaggingSaverDropsChanges, AppendFollowsAnySave,
        RewriteForgetsAppends,
        // Readers that wait for the anchor.
        ReadsShowUnsaved, WatchesShowUnsaved,
        // Faults that last.
        LeaderWithoutStoreStays, StalledMemberStays, CrashingVotersStay,
        // The acts of an operator.
        ForeignDataCounts, LaterGroupCounts, RevertedDirectoryCounts, OldNonceAdmits,
        RestoreIgnoresClock, TailKeepsRevisions,
        // A transaction as a closure.
        RangeMissesDeletes,
        // Shards, jobs, queues and semaphores.
        MissedSlotsLeaveNoTrace, StartOutlastsOutage, DropCountsAsDeath,
        ShardFollowsPlanAlone, FreedShardIsNotClaimed, JobOnlyLocks, OnePermitTooMany,
    }
}

/// Tells the running test that the code has reached `failpoint`. The test may crash or suspend the member here.
#[cfg(feature = "sim")]
pub(crate) fn failpoint(failpoint: Failpoint) {
    if let Some(hook) = crate::sim::hook() {
        hook.failpoint(failpoint);
    }
}

/// Does nothing without the feature `sim`.
#[cfg(not(feature = "sim"))]
#[inline(always)]
pub(crate) fn failpoint(_: Failpoint) {}

/// The name that a test has given this process, in place of its host and its id.
#[cfg(feature = "sim")]
pub(crate) fn fixed_process_name() -> Option<&'static str> {
    crate::sim::hook()?.process_name()
}

/// Always `None` without the feature `sim`.
#[cfg(not(feature = "sim"))]
#[inline(always)]
pub(crate) fn fixed_process_name() -> Option<&'static str> {
    None
}

/// Whether a test has switched this mutant on.
#[cfg(feature = "sim")]
pub(crate) fn mutant(mutant: Mutant) -> bool {
    crate::sim::hook().is_some_and(|hook| hook.mutant(mutant))
}

/// Always false without the feature `sim`.
#[cfg(not(feature = "sim"))]
#[inline(always)]
pub(crate) fn mutant(_: Mutant) -> bool {
    false
}
