//! Runs openraft's conformance suite on our log and state machine.

use super::Types;
use super::log::LogStore;
use super::state::State;
use super::state::state_machine::StateMachine;
use openraft::StorageError;
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::type_config::TypeConfigExt;
use tempfile::TempDir;

struct Builder;

impl StoreBuilder<Types, LogStore, StateMachine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<Types>> {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let log = LogStore::open(&dir.path().join("raft"), 64 << 20).expect("an empty log");
        let state = State::open(dir.path(), 64 << 20).expect("an empty state");
        // The state machine gets no log (`None`), because the suite applies entries without appending them to the log.
        Ok((dir, log, StateMachine::new(state, None)))
    }
}

#[test]
fn log_and_state_machine_pass_openrafts_conformance_suite() {
    Types::run(async { Suite::test_all(Builder).await }).unwrap();
}
