//! After any sequence of faults, the router ends at a working member if there is one.

use super::rig::Behaviour::{self, *};
use super::rig::{MS, Rig, SECOND, addresses, put, renewal, watch};
use crate::client::router::events::CallEnd;
use crate::util::backoff::SeededRandom;

const BEHAVIOURS: [Behaviour; 7] = [Works, Refuses, Silent, Hangs, CutOff, DiskFailed, OtherGroup];

/// Makes the calls that the bits of `habits` select. With 0 the client is idle.
fn call(rig: &mut Rig, habits: usize) {
    let calls = [put(10 * SECOND), put(100 * MS), renewal(SECOND), watch()];
    for (_, call) in calls.iter().enumerate().filter(|(bit, _)| habits >> bit & 1 == 1) {
        rig.send(call);
    }
    if habits & 16 != 0 {
        rig.end_call(&calls[0], CallEnd::Dropped);
    }
}

#[test]
fn requests_and_watches_end_at_a_working_member_and_stay_there() {
    let seeds = if std::env::var_os("THOROUGH").is_some() { 20_000 } else { 500 };
    for seed in 0..seeds {
        let mut random = SeededRandom::new(seed);
        let mut below = |limit: usize| random.next() as usize % limit;
        let members = &"abcde"[..1 + below(5)];
        let configured = ["a", "p", "pq", "ap"][below(4)];
        let all = addresses(&format!("{members}{configured}"));
        let mut rig = Rig::new(seed, configured, members);
        let clients = [1, 3000][below(2)];
        rig.connections = members.chars().map(|it| (it, clients)).collect();
        for _ in 0..below(40) {
            let victim = &all[below(all.len())];
            rig.set(victim, BEHAVIOURS[below(7)]);
            if below(8) == 0 {
                rig.handle(|it| it.take_goodbye(victim, &addresses(members)));
            }
            rig.is_busy = below(2) == 0;
            call(&mut rig, below(32) & below(32));
            rig.run(MS * (1 << below(14)));
        }
        rig.set(&all[below(members.len())], Works);
        let habits = below(32) & below(32);
        for second in 0..120 {
            call(&mut rig, habits);
            let transcript = rig.run(SECOND);
            let places = rig.places().map(|it| rig.behaviour(it));
            assert!(second < 90 || places == [Works; 2], "seed {seed}: {places:?}, {transcript:?}");
        }
    }
}
