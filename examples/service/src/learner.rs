//! Finds the command that makes a learner a voter, for its readiness probe.
//!
//! A learner has to *replace* a voter that is lost. After a *promotion* the lost voter would still count: four voters of
//! which one is lost survive no further loss. Only the leader knows at once which voters answer. The probe must not wait
//! for the leader, so a task asks it in the background.

use quorate::admin::{Member, Status};
use quorate::{App, NodeId};
use std::time::Duration;
use tokio::sync::watch;
use tokio::time::sleep;

/// The advice while it is not known which voters answer.
const UNKNOWN: &str = "it is asking the leader which voters answer";
const ASK_EVERY: Duration = Duration::from_millis(500);

/// Keeps `advice` current while the member is a learner, and otherwise at `None`.
pub async fn advise(app: App, heartbeat: Option<Duration>, advice: watch::Sender<Option<String>>) {
    let silence_max = (heartbeat.unwrap_or_default() * 3).max(Duration::from_secs(1));
    let mut last = None;
    while app.ready().await.is_ok()
        && let Some(Status { id, .. }) = app.status().filter(|it| !it.voters.contains(&it.id))
    {
        let members = app.client().members().await.ok();
        let now = members.and_then(|members| next_step(id, &members, silence_max));
        // To a new leader, a running voter can seem silent. So two answers have to agree.
        let agreed = now.as_deref().filter(|_| now == last).unwrap_or(UNKNOWN);
        advice.send_replace(Some(format!("not ready: member {id} is a learner; {agreed}")));
        last = now;
        sleep(ASK_EVERY).await;
    }
    advice.send_replace(None);
}

/// What the operator should do about the learner `own`. `None` if `members` has no such learner.
fn next_step(own: NodeId, members: &[Member], silence_max: Duration) -> Option<String> {
    let answers = |it: &Member| it.id == own || it.silent_for.is_some_and(|it| it <= silence_max);
    let (voters, mut learners): (Vec<&Member>, Vec<&Member>) =
        members.iter().partition(|it| it.is_voter);
    learners.retain(|it| answers(it));
    let learner = learners.iter().find(|it| it.id == own)?;
    let replace =
        |old: &Member, new: &Member| format!("`quorate replace {} --with {}`", old.id, new.id);

    // A voter at the address of a running learner is certainly lost.
    if let Some(old) = voters.iter().find(|voter| voter.address == learner.address) {
        return Some(format!("make it a voter with {}", replace(old, learner)));
    }
    let successor = |voter: &Member| learners.iter().find(|it| it.address == voter.address);
    let is_free = |learner: &&&Member| voters.iter().all(|it| it.address != learner.address);
    // All learners pair the other silent voters with the other learners in this order, so no voter is named twice.
    let mut free = learners.iter().filter(is_free);
    let silent = voters.iter().filter(|it| !answers(it) || successor(it).is_some());
    let pairs: Vec<(&Member, &Member)> =
        silent.filter_map(|old| Some((*old, *successor(old).or_else(|| free.next())?))).collect();

    Some(match pairs.iter().find(|(_, new)| new.id == own).or(pairs.first()) {
        Some((old, new)) => format!(
            "voter {} at {} does not answer: start it again, or if it is lost, {}run {}",
            old.id,
            old.address,
            if new.id == own { "" } else { "first " },
            replace(old, new)
        ),
        None if voters.len().is_multiple_of(2) => {
            format!("make it a voter with `quorate promote {own}`")
        }
        None => format!(
            "all voters answer, and {} survive no more losses than {}: add learners in pairs, and make this one a voter \
             with `quorate promote {own}`",
            voters.len() + 1,
            voters.len()
        ),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// `members` has a word for each member: its id, `@`, its host, and `!` if it is silent. Ids from 1024 are learners.
    fn advice(own: u64, members: &str) -> String {
        let member = |word: &str| {
            let (id, host) = word.trim_end_matches('!').split_once('@').unwrap();
            let id: u64 = id.parse().unwrap();
            // A silent member has either never answered this leader, or long ago.
            let silent_for = match word.ends_with('!') {
                true => (id > 1).then_some(Duration::from_secs(9)),
                false => Some(Duration::ZERO),
            };
            let member = json!({
                "id": id, "address": host, "is_voter": id < 1024, "is_leader": false, "behind": 0, "silent_for": silent_for,
            });
            serde_json::from_value(member).unwrap()
        };
        let members: Vec<Member> = members.split(' ').map(member).collect();
        next_step(own.into(), &members, Duration::from_secs(1)).unwrap()
    }

    #[test]
    fn a_learner_is_promoted_only_if_all_voters_answer() {
        for (own, members, command) in [
            (1024, "1@a 2@b 1024@d", "promote 1024"),
            (1024, "1@a 2@b 3@c 1024@d", "promote 1024"),
            (1030, "1@a 2@b 1024@c! 1030@d", "promote 1030"),
            (1024, "1@a! 2@b 3@c 1024@d", "replace 1 --with 1024"),
            (1024, "1@a 2@b 3@c! 4@d 1024@e", "replace 3 --with 1024"),
            // Voter 3 has answered a moment ago, but is lost, because the learner has its address. It goes first.
            (1024, "1@a! 2@b 3@c 4@d 5@e 1024@c", "replace 3 --with 1024"),
            // An earlier successor is lost too.
            (1030, "1@a! 2@b 3@c 1024@a! 1030@a", "replace 1 --with 1030"),
            (1030, "1@a! 2@b 3@c 1024@a! 1030@d", "replace 1 --with 1030"),
            // Two of five are lost.
            (1024, "1@a! 2@b! 3@c 4@d 5@e 1024@f", "replace 1 --with 1024"),
            (1024, "1@a! 2@b! 3@c 4@d 5@e 1024@f 1030@g", "replace 1 --with 1024"),
            (1030, "1@a! 2@b! 3@c 4@d 5@e 1024@f 1030@g", "replace 2 --with 1030"),
            (1024, "1@a! 2@b! 3@c 4@d 5@e 1024@f 1030@a", "replace 2 --with 1024"),
            // The lost voter has another successor.
            (1024, "1@a! 2@b 3@c 1024@d 1030@a", "replace 1 --with 1030"),
            (1030, "1@a! 2@b 3@c 1024@d 1030@e", "replace 1 --with 1024"),
        ] {
            let advice = advice(own, members);
            assert!(advice.ends_with(&format!("`quorate {command}`")), "{members}: {advice}");
        }
        assert!(advice(1024, "1@a 2@b 3@c 1024@d").contains("4 survive no more losses than 3"));
    }
}
