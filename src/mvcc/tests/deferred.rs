//! Overwrites whose rows wait in memory, and compactions that delete the values first.

use super::kit::Lab;
use super::snapshots;
use crate::api::Command;
use crate::api::level::Level;
use crate::mvcc::records::Table;
use crate::types::{Op, TxnOp};

const KEYS: usize = 300;

/// Puts every `step`th key in one revision.
fn overwrite(lab: &mut Lab, step: usize, fill: u8) {
    let keys = (0..KEYS).step_by(step).collect::<Vec<_>>();
    for keys in keys.chunks(100) {
        let then = keys.iter().map(|key| Op::put(format!("{key:03}"), vec![fill; 100])).collect();
        lab.apply(Command::Txn(TxnOp { then, ..TxnOp::default() })).unwrap();
    }
}

fn filled(level: Level) -> Lab {
    let mut lab = Lab::new();
    lab.apply(Command::RaiseLevel { level }).unwrap();
    overwrite(&mut lab, 1, 0);
    lab
}

#[test]
fn deferred_rows_survive_a_restart_and_do_not_show_in_a_snapshot() {
    let mut lab = filled(Level::DEFERRED_WRITES);
    for round in 1..40 {
        overwrite(&mut lab, 20 + usize::from(round), round);
        assert!(lab.store().has_deferred_rows());
        if round % 7 == 0 {
            lab.reopen();
        }
        lab.view().verify().unwrap();
    }
    let deferred = snapshots::stream(lab.view(), 1 << 20);
    while !lab.store().write_deferred().unwrap() {}
    lab.reopen();
    assert!(!lab.store().has_deferred_rows());
    assert_eq!(snapshots::stream(lab.view(), 1 << 20), deferred);
}

#[test]
fn a_sweep_may_be_interrupted_after_each_step() {
    for steps in [1, 2, 4, 8, 12, 20, 30] {
        let mut lab = filled(Level::DEFERRED_WRITES);
        overwrite(&mut lab, 1, 1);
        overwrite(&mut lab, 50, 2);
        let newest = lab.view().revision();
        lab.apply(Command::Compact(newest)).unwrap();
        for _ in 0..steps {
            lab.store().compact_step(30).unwrap();
        }
        lab.reopen();
        lab.view().verify().unwrap();
        while !lab.store().compact_step(30).unwrap() {}
        let view = lab.view();
        view.verify().unwrap();
        let rows = |table| view.reader().tables.count(view.reader().txn, table).unwrap();
        assert_eq!((rows(Table::Values), rows(Table::Events)), (KEYS as u64 + 6, 6));
    }
}

/// 0.2.0 has to be able to open the tables until the level is raised.
#[test]
fn the_level_before_defers_nothing_and_removes_each_value_with_its_change() {
    let mut lab = filled(Level::new(6));
    overwrite(&mut lab, 1, 1);
    assert!(!lab.store().has_deferred_rows());
    let newest = lab.view().revision();
    lab.apply(Command::Compact(newest)).unwrap();
    for step in 1..=16u64 {
        lab.store().compact_step(30).unwrap();
        let view = lab.view();
        let values = view.reader().tables.count(view.reader().txn, Table::Values).unwrap();
        assert_eq!(values, 600 - (step * 30).saturating_sub(300));
    }
}
