//! Tests of `lock` and `elect`.

use crate::kit::{Group, Running, copy_environment, run, run_with_input, wait_for};
use rustix::process::{Pid, Signal, kill_process, kill_process_group};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;

/// Starts a daemon in a session of its own, prints the ids of the keeper, of itself and of the daemon, and waits.
const WITH_DAEMON: &str = r#"daemon=$(setsid sleep 300 >/dev/null & echo $!); echo "pids $PPID $$ $daemon"; exec sleep 300"#;

fn lock(group: &Group, flags: &[&str], script: &str) -> Command {
    let mut command =
        group.command(&[&["lock", "job"], flags, &["--", "sh", "-c", script]].concat());
    command.process_group(0);
    command
}

/// A holder that runs [`WITH_DAEMON`].
struct Holder {
    front: Running,
    keeper: Pid,
    descendants: [i32; 2],
}

impl Holder {
    fn start(group: &Group, flags: &[&str]) -> Self {
        let front = Running::start(&mut lock(group, flags, WITH_DAEMON));
        let line = front.stdout_line("pids");
        let pids: Vec<i32> = line.split(' ').skip(1).map(|it| it.parse().unwrap()).collect();
        Self { front, keeper: Pid::from_raw(pids[0]).unwrap(), descendants: [pids[1], pids[2]] }
    }

    /// A contender that waits, and whose command fails if a process of this holder is still there.
    fn successor(&self, group: &Group, flags: &[&str]) -> Running {
        let [child, daemon] = self.descendants;
        let script = format!("test ! -e /proc/{child} && test ! -e /proc/{daemon}");
        let successor = Running::start(&mut lock(group, flags, &script));
        successor.stderr_line("is held: waiting");
        successor
    }
}

fn are_gone(pids: [i32; 2]) -> bool {
    pids.iter().all(|pid| !Path::new(&format!("/proc/{pid}")).exists())
}

#[test]
fn command_gets_a_token_and_its_streams_and_exit_code_are_passed_on() {
    let group = Group::start(1);
    let token = || {
        let ran = run(&mut lock(&group, &["--wait", "0"], "echo $QUORATE_FENCING_TOKEN; exit 42"));
        ran.exits(42, "").stdout.trim().parse::<u64>().unwrap()
    };
    assert!(token() < token());
    assert_eq!(run_with_input(&mut lock(&group, &[], "cat"), b"input").ok().stdout, "input");
    run(&mut lock(&group, &[], "kill -KILL $$")).exits(137, "");
    group.run(&["lock", "job", "--", &group.path("missing")]).exits(127, "cannot run");
    group.run(&["lock", "job", "--", &group.path("")]).exits(126, "cannot run");
    run(&mut lock(&group, &["--ttl", "1ms"], "true")).exits(125, "too short");
    group.run(&["lock", "job"]).exits(2, "COMMAND");

    let quorate = env!("CARGO_BIN_EXE_quorate");
    let nested = format!("'{quorate}' lock inner -- '{quorate}' put mine 1 --lease $QUORATE_LEASE");
    run(&mut lock(&group, &[], &nested)).ok();
    assert_eq!(group.run(&["get", "", "--prefix", "--count"]).ok().stdout, "0\n");
    assert_eq!(group.run(&["leases"]).ok().stdout.lines().count(), 1);
}

#[test]
fn contenders_wait_give_up_or_are_interrupted_while_the_lock_is_held() {
    let group = Group::start(1);
    let holder = Holder::start(&group, &["--ttl", "10m"]);
    run(&mut lock(&group, &["--wait", "0"], "true")).exits(124, "is held");
    run(&mut lock(&group, &["--wait", "300ms"], "true")).exits(124, "");
    let interrupted = holder.successor(&group, &[]);
    interrupted.signal(Signal::TERM);
    interrupted.finish().exits(143, "");

    let successor = holder.successor(&group, &[]);
    holder.front.signal(Signal::TERM);
    holder.front.finish().exits(143, "");
    successor.finish().ok();
}

#[test]
fn signals_reach_the_command_unless_they_are_ignored() {
    let group = Group::start(1);
    let script = "trap 'echo usr1' USR1; trap 'exit 9' TERM; echo up; while :; do sleep 0.1; done";
    let mut nohup = Command::new("nohup");
    let inner = lock(&group, &[], script);
    nohup.arg(inner.get_program()).args(inner.get_args());
    let running = Running::start(copy_environment(&inner, &mut nohup));
    running.stdout_line("up");
    running.signal(Signal::HUP);
    running.signal(Signal::USR1);
    running.stdout_line("usr1");
    running.signal(Signal::TERM);
    running.finish().exits(9, "");
}

#[test]
fn descendants_end_before_the_lock_passes_on_whichever_process_is_killed() {
    let group = Group::start(1);
    let kills: [fn(&Holder); 3] = [
        |holder| holder.front.signal(Signal::KILL),
        |holder| kill_process_group(holder.front.pid(), Signal::KILL).unwrap(),
        |holder| kill_process(holder.keeper, Signal::KILL).unwrap(),
    ];
    for (kill, code) in kills.into_iter().zip([None, None, Some(123)]) {
        let holder = Holder::start(&group, &[]);
        let successor = holder.successor(&group, &[]);
        kill(&holder);
        successor.finish().ok();
        assert_eq!(holder.front.finish().code, code);
    }
}

#[test]
fn lost_session_kills_the_command_and_a_waiting_contender_goes_on() {
    let group = Group::start(1);
    let holder = Holder::start(&group, &["--ttl", "5s"]);
    let successor = holder.successor(&group, &["--ttl", "5s"]);
    wait_for("the queue", || {
        (group.run(&["get", "quorate/lock/", "--prefix", "--count"]).stdout == "2\n").then_some(())
    });
    group.signal(0, Signal::STOP);
    holder.front.finish().exits(123, "the session is lost");
    assert!(are_gone(holder.descendants));
    successor.stderr_line("with a new session");
    group.signal(0, Signal::CONT);
    successor.finish().ok();
}

#[test]
fn revoked_lease_or_deleted_key_kills_the_command_without_waiting_for_a_renewal() {
    let group = Group::start(1);
    for is_revoked in [true, false] {
        let holder = Holder::start(&group, &["--ttl", "1h"]);
        let leases = group.run(&["leases", "--json"]).ok().json();
        match is_revoked {
            true => group.run(&["leases", "revoke", leases["leases"][0]["id"].as_str().unwrap()]),
            false => group.run(&["delete", "quorate/lock/job/", "--prefix"]),
        }
        .ok();
        holder.front.finish().exits(123, "the command was killed");
        assert!(are_gone(holder.descendants));
    }
}

#[test]
fn holder_that_is_forced_out_has_no_process_left_when_the_lock_passes_on() {
    let group = Group::start(1);
    let holder = Holder::start(&group, &["--ttl", "1h"]);
    let key = group.run(&["get", "quorate/lock/", "--prefix", "--keys-only"]).ok().stdout;
    let successor = holder.successor(&group, &[]);
    // A paused keeper cannot stop the command, so the lock must not pass on yet.
    kill_process(holder.keeper, Signal::STOP).unwrap();
    let forcing = Running::start(&mut group.command(&["leases", "force-out", key.trim()]));
    wait_for("the end of the lease", || {
        (group.run(&["put", "a", "1", "--lease", key.trim()]).code == Some(3)).then_some(())
    });
    assert_eq!(forcing.stdout(), "");
    kill_process(holder.keeper, Signal::CONT).unwrap();
    forcing.finish().exits(0, "for up to 1h");
    assert!(are_gone(holder.descendants));
    successor.finish().ok();
    holder.front.finish().exits(123, "the command was killed");
    group.run(&["leases", "force-out", key.trim()]).exits(3, "unknown");
}

#[test]
fn next_candidate_leads_when_the_command_of_the_leader_ends() {
    let group = Group::start(1);
    let elect = |flags: &[&str]| {
        let script = ["--", "sh", "-c", "echo token $QUORATE_FENCING_TOKEN; exec sleep 300"];
        Running::start(&mut group.command(&[&["elect", "boss"], flags, &script].concat()))
    };
    let token = |it: &Running| it.stdout_line("token")[6..].parse::<u64>().unwrap();
    let first = elect(&["--as", "first", "--wait", "0"]);
    let first_token = token(&first);
    elect(&["--wait", "0"]).finish().exits(124, "\"first\" leads");
    let second = elect(&[]);
    second.stderr_line("waiting");
    assert_eq!(second.stdout(), "");
    first.signal(Signal::TERM);
    first.finish().exits(143, "");
    assert!(token(&second) > first_token);
    second.signal(Signal::TERM);
    second.finish().exits(143, "");
}

/// The holder reaches the member only through a proxy, and its successor directly.
#[tokio::test(flavor = "multi_thread")]
async fn holder_that_is_cut_off_has_no_process_left_when_the_lock_passes_on() {
    let group = Group::start(0);
    let mut member = ProxiedMember::start(&group).await;

    let holder = Holder::start(&group, &["--endpoints", &member.proxied]);
    let successor = holder.successor(&group, &["--endpoints", &member.direct]);
    member.forwarding.shutdown().await;
    successor.finish().ok();
    holder.front.finish().exits(123, "the session is lost");
    member.node.shutdown().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn exit_code_of_the_command_does_not_wait_for_a_release_that_hangs() {
    let group = Group::start(0);
    let mut member = ProxiedMember::start(&group).await;

    let flags = ["--endpoints", &member.proxied, "--ttl", "10m", "--timeout", "1m"];
    let script = "trap 'exit 7' USR1; echo started; while :; do sleep 0.1; done";
    let holder = Running::start(&mut lock(&group, &flags, script));
    holder.stdout_line("started");
    member.forwarding.shutdown().await;
    holder.signal(Signal::USR1);
    holder.finish().exits(7, "no answer within 2s");
    member.node.shutdown().await.unwrap();
}

/// A member that advertises a proxy. After `forwarding` has ended, the proxy accepts connections and is silent.
struct ProxiedMember {
    node: quorate::Node,
    direct: String,
    proxied: String,
    forwarding: JoinSet<()>,
    _proxy: Arc<TcpListener>,
}

impl ProxiedMember {
    async fn start(group: &Group) -> Self {
        let direct = group.free_address();
        let node = quorate::Node::builder(group.path("data")).listen(&direct);
        let proxy = Arc::new(TcpListener::bind("127.0.0.1:0").await.unwrap());
        let proxied = proxy.local_addr().unwrap().to_string();
        let node = node.advertise(&proxied).form([&proxied]).await.unwrap();
        node.ready().await.unwrap();
        let mut forwarding = JoinSet::new();
        forwarding.spawn(forward(Arc::clone(&proxy), direct.clone()));
        Self { node, direct, proxied, forwarding, _proxy: proxy }
    }
}

async fn forward(proxy: Arc<TcpListener>, target: String) {
    let mut connections = JoinSet::new();
    loop {
        let (mut client, _) = proxy.accept().await.unwrap();
        let mut member = TcpStream::connect(&target).await.unwrap();
        connections
            .spawn(async move { tokio::io::copy_bidirectional(&mut client, &mut member).await });
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_lock_in_a_namespace_is_that_of_the_application() {
    let group = Group::start(1);
    let client = group.client().await.namespace("shop/");
    let session = client.session(std::time::Duration::from_secs(60)).await.unwrap();
    let _held =
        (session.lock("a").await.unwrap(), session.election("a").campaign("app").await.unwrap());
    for command in ["lock", "elect"] {
        group.run(&[command, "a", "--wait=0", "--namespace=shop/", "--", "true"]).exits(124, "");
        group.run(&[command, "a", "--wait=0", "--", "true"]).ok();
    }
}
