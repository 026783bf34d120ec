//! `status`, the page and `refound` with a group of replicas.

use crate::kit::{Group, wait_for};
use crate::ui::Ui;

fn status_with(group: &Group, words: &str) {
    wait_for(words, || group.run(&["status"]).stdout.contains(words).then_some(()));
}

#[test]
fn refound_is_refused_with_a_majority_and_keeps_the_data_without_one() {
    let mut group = Group::of_replicas(3);
    let ui = Ui::start(&group);
    status_with(&group, "autopilot: zone z2: member");
    ui.state_with("the zones", |state| state["autopilot"].to_string().contains("zone z2"));
    let before = group.run(&["status", "--json"]).ok().json();
    assert_eq!(before["autopilot"]["voters_wanted"], 3);
    group.run(&["put", "kept", "yes"]).ok();
    group.run(&["get", "kept", "--endpoints", &group.members[0].address]).ok();
    group.run(&["refound"]).exits(6, "leads it");

    group.kill(1);
    group.kill(2);
    status_with(&group, "`quorate refound`");
    ui.state_with("the advice", |state| crate::ui::says(state, "`quorate refound`"));
    group.run(&["health"]).exits(4, "run `quorate refound`");
    let new = group.run(&["refound", "--json"]).exits(0, "writes can be missing").json();
    assert!(new["old_group"] == before["group"] && new["group"] != before["group"], "{new}");
    assert!(group.run(&["get", "kept"]).ok().stdout.contains("yes"));
    group.run(&["events", "--json"]).ok().json();
    ui.state_with("the new group", |state| state["group"] == new["group"]);
}
