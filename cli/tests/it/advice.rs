//! Follows the commands that warnings and errors name, after members were lost.

use crate::kit::{Group, Ran};

/// Runs the last command that the standard error names.
#[track_caller]
fn follow(group: &Group, ran: &Ran) -> Ran {
    let command = ran.stderr.rsplit_once("`quorate ").unwrap().1.split('`').next().unwrap();
    group.run(&command.split(' ').collect::<Vec<_>>()).ok()
}

fn voters(group: &Group) -> Vec<u64> {
    let listed = group.run(&["members", "--json"]).ok().json();
    let voters = listed["members"].as_array().unwrap().iter().filter(|it| it["is_voter"] == true);
    voters.map(|it| it["id"].as_u64().unwrap()).collect()
}

#[test]
fn promotion_beside_a_dead_voter_warns_and_names_the_replacement() {
    let mut group = Group::start(3);
    let new = group.join();
    group.kill(2);
    let (lost, new) = (group.members[2].id, group.members[new].id);
    // etcdctl prints the id like this.
    let promoted = group.run(&["promote", &format!("{new:x}")]);
    let promoted = promoted.exits(0, &format!("4 voters, of which member {lost} does not answer"));
    assert_eq!(follow(&group, &promoted).stderr, "");
    let voters = voters(&group);
    assert!(voters.len() == 3 && voters.contains(&new) && !voters.contains(&lost), "{voters:?}");

    let removed = group.run(&["remove", &new.to_string()]);
    removed.exits(0, "warning: the group now has 2 voters and survives no further failure");
}

#[test]
fn replacement_of_a_live_voter_beside_a_dead_one_is_refused() {
    let mut group = Group::start(3);
    let new = group.join();
    group.kill(2);
    let [live, lost, new] = [0, 2, new].map(|at| group.members[at].id);
    let refused = group.run(&["replace", &live.to_string(), "--with", &new.to_string()]);
    let refused = refused.exits(6, &format!("`quorate replace {lost} --with {new}`"));
    assert!(voters(&group).contains(&live));
    follow(&group, &refused);
    let voters = voters(&group);
    assert!(voters.len() == 3 && voters.contains(&live) && voters.contains(&new), "{voters:?}");
}

#[test]
fn refused_removal_of_a_live_voter_names_the_dead_one_and_the_learner_that_answers() {
    let mut group = Group::start(3);
    let (dead_learner, new) = (group.join(), group.join());
    group.kill(dead_learner);
    group.kill(2);
    let [live, lost, dead_learner, new] = [0, 2, dead_learner, new].map(|at| group.members[at].id);
    let refused = group.run(&["remove", &live.to_string()]);
    let refused = refused.exits(6, &format!("`quorate replace {lost} --with {new}`"));
    // Without --with, the learner that is down does not count either.
    assert_eq!(group.run(&["replace", &lost.to_string(), "--json"]).ok().json()["promoted"], new);
    follow(&group, &refused);

    let removal = format!("`quorate remove {dead_learner}`");
    group.run(&["replace", &dead_learner.to_string()]).exits(2, &removal);
    let gave_up = group.run(&["promote", &dead_learner.to_string(), "--wait", "0"]);
    assert!(gave_up.stderr.contains(&removal), "{gave_up:?}");
    assert_eq!(follow(&group, &gave_up).stderr, "");
    assert_eq!(voters(&group).len(), 3);
}
