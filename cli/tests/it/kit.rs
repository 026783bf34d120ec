//! Groups of member processes, and runs of the built command.
//!
//! A member is this test binary, executed again for [`member_process`]. It ends when its standard input closes, so it
//! does not outlive a test that is killed.

use quorate::{Autopilot, Client, Node, Tls};
use quorate_test_kit::ChildProcess;
pub use quorate_test_kit::{PATIENCE, wait_for};
use rustix::process::{Pid, Signal};
use serde_json::{Value, json};
use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};
use tempfile::TempDir;

const MEMBER_VARIABLE: &str = "TEST_MEMBER";

/// Sends one request, and returns the whole response.
pub fn http(address: &str, method_and_path: &str, host: &str) -> String {
    let mut stream = TcpStream::connect(address).unwrap();
    stream.set_read_timeout(Some(PATIENCE)).unwrap();
    let request =
        format!("{method_and_path} HTTP/1.1\r\nHost: {host}\r\nConnection: close\r\n\r\n");
    stream.write_all(request.as_bytes()).unwrap();
    let mut response = String::new();
    stream.read_to_string(&mut response).unwrap();
    response
}

/// A file of the test certificates: `ca.pem`, `client.pem`, `client.key`, `member.pem` or `member.key`.
pub fn tls_file(name: &str) -> String {
    format!("{}/../tests/outside/tls/{name}", env!("CARGO_MANIFEST_DIR"))
}

/// The built command, without any `QUORATE_` variable of the caller's environment.
pub fn quorate(args: &[&str]) -> Command {
    let mut command = Command::new(env!("CARGO_BIN_EXE_quorate"));
    for (name, _) in std::env::vars_os() {
        if name.to_string_lossy().starts_with("QUORATE_") {
            command.env_remove(name);
        }
    }
    command.args(args);
    command
}

/// Gives `outer` the changes that `inner` makes to the environment, for a program that starts the built command.
pub fn copy_environment<'a>(inner: &Command, outer: &'a mut Command) -> &'a mut Command {
    inner.get_envs().fold(outer, |outer, (name, value)| match value {
        Some(value) => outer.env(name, value),
        None => outer.env_remove(name),
    })
}

/// Runs a command to its end, with an empty standard input.
#[track_caller]
pub fn run(command: &mut Command) -> Ran {
    run_with_input(command, b"")
}

#[track_caller]
pub fn run_with_input(command: &mut Command, input: &[u8]) -> Ran {
    let mut running = Running::start(command);
    // The command may end without reading.
    let _ = running.child.stdin.take().unwrap().write_all(input);
    running.finish()
}

/// A command that has ended.
#[derive(Debug)]
pub struct Ran {
    /// `None` if a signal has ended it.
    pub code: Option<i32>,
    pub stdout: String,
    pub stderr: String,
    pub stdout_bytes: Vec<u8>,
}

impl Ran {
    #[track_caller]
    pub fn ok(self) -> Self {
        self.exits(0, "")
    }

    /// Asserts the exit code, and that the standard error contains `words`.
    #[track_caller]
    pub fn exits(self, code: i32, words: &str) -> Self {
        let Self { stdout, stderr, .. } = &self;
        assert_eq!(self.code, Some(code), "\nstdout: {stdout}\nstderr: {stderr}");
        assert!(stderr.contains(words), "{words:?} is not in: {stderr}");
        self
    }

    #[track_caller]
    pub fn json(&self) -> Value {
        serde_json::from_str(&self.stdout)
            .unwrap_or_else(|error| panic!("{error}: {}\n{}", self.stdout, self.stderr))
    }
}

/// A process whose output is collected. Dropping it kills the process.
pub struct Running {
    child: ChildProcess,
    stdout: Collector,
    stderr: Collector,
}

impl Running {
    pub fn start(command: &mut Command) -> Self {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut child = ChildProcess::spawn(command);
        let stdout = Collector::start(child.stdout.take().unwrap());
        let stderr = Collector::start(child.stderr.take().unwrap());
        Self { child, stdout, stderr }
    }

    pub fn stdout(&self) -> String {
        self.stdout.text()
    }

    pub fn stderr(&self) -> String {
        self.stderr.text()
    }

    /// Waits for a whole line of the standard output that contains `words`, and returns it.
    #[track_caller]
    pub fn stdout_line(&self, words: &str) -> String {
        self.line(&self.stdout, words)
    }

    /// Waits for a whole line of the standard error that contains `words`, and returns it.
    #[track_caller]
    pub fn stderr_line(&self, words: &str) -> String {
        self.line(&self.stderr, words)
    }

    #[track_caller]
    fn line(&self, stream: &Collector, words: &str) -> String {
        wait_for(words, || {
            let has_ended = stream.thread.is_finished();
            let text = stream.text();
            let mut lines = text.split_inclusive('\n');
            let line = lines.find(|line| line.contains(words) && line.ends_with('\n'));
            assert!(
                line.is_some() || !has_ended,
                "no {words:?}: {}{}",
                self.stdout(),
                self.stderr()
            );
            line.map(|line| line.trim_end().to_owned())
        })
    }

    pub fn type_in(&mut self, text: &str) {
        self.child.stdin.as_mut().unwrap().write_all(text.as_bytes()).unwrap();
    }

    pub fn pid(&self) -> Pid {
        self.child.pid()
    }

    pub fn signal(&self, signal: Signal) {
        self.child.signal(signal);
    }

    /// Waits until the process has ended, and all processes that share its output have closed that.
    #[track_caller]
    pub fn finish(mut self) -> Ran {
        let status = wait_for("the end of the command", || self.child.try_wait().unwrap());
        let is_closed = || self.stdout.thread.is_finished() && self.stderr.thread.is_finished();
        wait_for("the end of the output", || is_closed().then_some(()));
        let stdout_bytes = self.stdout.bytes.lock().unwrap().clone();
        Ran { code: status.code(), stdout: self.stdout(), stderr: self.stderr(), stdout_bytes }
    }
}

/// Reads a pipe to its end on a thread.
struct Collector {
    bytes: Arc<Mutex<Vec<u8>>>,
    thread: JoinHandle<()>,
}

impl Collector {
    fn start(mut pipe: impl Read + Send + 'static) -> Self {
        let bytes = Arc::new(Mutex::new(Vec::new()));
        let shared = Arc::clone(&bytes);
        let thread = thread::spawn(move || {
            let mut buffer = [0; 8192];
            while let Ok(length @ 1..) = pipe.read(&mut buffer) {
                shared.lock().unwrap().extend_from_slice(&buffer[..length]);
            }
        });
        Self { bytes, thread }
    }

    fn text(&self) -> String {
        String::from_utf8_lossy(&self.bytes.lock().unwrap()).into_owned()
    }
}

pub struct Member {
    pub id: u64,
    pub address: String,
    pub data_dir: PathBuf,
    /// The options of [`member_process`].
    options: Value,
    process: Option<Running>,
}

/// Members are named by their position in `members`. Dropping the group kills them.
pub struct Group {
    pub members: Vec<Member>,
    has_tls: bool,
    dir: TempDir,
}

impl Group {
    /// Forms a group, and waits until all members are ready.
    pub fn start(size: usize) -> Self {
        Self::start_with(size, false, |_| {})
    }

    /// Like `start`. `prepare` gets the data directory of each founder before the founder starts.
    pub fn start_with(size: usize, has_tls: bool, prepare: impl FnMut(&Path)) -> Self {
        Self::form(size, has_tls, "form", prepare)
    }

    /// Like `start`, for a group whose revisions begin at 1, as those of an earlier release can.
    pub fn start_at_revision_1(size: usize) -> Self {
        Self::form(size, false, "form_at_1", |_| {})
    }

    /// `option` tells [`member_process`] how to found the group.
    fn form(size: usize, has_tls: bool, option: &str, mut prepare: impl FnMut(&Path)) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut group = Self { members: Vec::new(), has_tls, dir };
        for _ in 0..size {
            let at = group.add(group.free_address());
            prepare(&group.members[at].data_dir);
        }
        let founders = json!(group.addresses());
        for at in 0..size {
            group.members[at].options[option] = founders.clone();
            group.spawn(at);
        }
        (0..size).for_each(|at| group.wait_until_ready(at));
        group
    }

    /// Starts replicas with a zone each, and waits until all are ready.
    pub fn of_replicas(size: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let mut group = Self { members: Vec::new(), has_tls: false, dir };
        (0..size).for_each(|_| _ = group.add(group.free_address()));
        for at in 0..size {
            group.members[at].options["peers"] = json!(group.addresses().join(","));
            group.members[at].options["zone"] = json!(format!("z{at}"));
            group.spawn(at);
        }
        (0..size).for_each(|at| group.wait_until_ready(at));
        group
    }

    /// A path in the group's temporary directory.
    pub fn path(&self, name: &str) -> String {
        self.dir.path().join(name).to_str().unwrap().to_owned()
    }

    /// An address of this group's own at which nothing listens.
    pub fn free_address(&self) -> String {
        quorate_test_kit::free_address()
    }

    /// The addresses of all members, also of those that are down.
    pub fn addresses(&self) -> Vec<String> {
        self.members.iter().map(|member| member.address.clone()).collect()
    }

    /// Ends a member with SIGKILL.
    pub fn kill(&mut self, at: usize) {
        self.members[at].process = None;
    }

    pub fn signal(&self, at: usize, signal: Signal) {
        self.members[at].process.as_ref().unwrap().signal(signal);
    }

    /// Starts a member again with its directory, and waits until it is ready, which needs a
    /// majority.
    pub fn restart(&mut self, at: usize) {
        self.kill(at);
        self.spawn(at);
        self.wait_until_ready(at);
    }

    /// Starts a founder again with `join` in place of `form`.
    pub fn restart_with_join(&mut self, at: usize) {
        self.members[at].options["form"] = Value::Null;
        self.members[at].options["join"] = json!(self.addresses());
        self.restart(at);
    }

    /// Stops all members, and starts them again with certificates.
    pub fn restart_with_tls(&mut self) {
        let all = 0..self.members.len();
        self.has_tls = true;
        all.clone().for_each(|at| self.kill(at));
        for at in all.clone() {
            self.members[at].options["tls"] = json!(true);
            self.spawn(at);
        }
        all.for_each(|at| self.wait_until_ready(at));
    }

    /// Lets a new learner join at a new address, and returns its position.
    pub fn join(&mut self) -> usize {
        self.join_at(self.free_address())
    }

    pub fn join_at(&mut self, address: String) -> usize {
        let running = self.members.iter().filter(|member| member.process.is_some());
        let seeds: Vec<_> = running.map(|member| member.address.clone()).collect();
        let at = self.add(address);
        self.members[at].options["join"] = json!(seeds);
        self.restart(at);
        at
    }

    /// The built command, with the endpoints and certificates of this group in its environment.
    pub fn command(&self, args: &[&str]) -> Command {
        let mut command = quorate(args);
        command.env("QUORATE_ENDPOINTS", self.addresses().join(","));
        command.env("QUORATE_TIMEOUT", "30s");
        if self.has_tls {
            command.env("QUORATE_CACERT", tls_file("ca.pem"));
            command.env("QUORATE_CERT", tls_file("client.pem"));
            command.env("QUORATE_KEY", tls_file("client.key"));
        }
        command
    }

    #[track_caller]
    pub fn run(&self, args: &[&str]) -> Ran {
        run(&mut self.command(args))
    }

    /// Makes a lease, and returns its id.
    pub fn grant(&self, ttl: &str) -> String {
        self.run(&["leases", "grant", ttl, "--json"]).ok().json()["id"].as_str().unwrap().to_owned()
    }

    /// Writes a key with a lease of its own, which nobody renews.
    pub fn put_leased(&self, key: &str, value: &str, ttl: &str) {
        self.run(&["put", key, value, "--lease", &self.grant(ttl)]).ok();
    }

    /// A client of the library, for what the command cannot do.
    pub async fn client(&self) -> Client {
        let mut builder = Client::builder().endpoints(self.addresses()).timeout(PATIENCE);
        if self.has_tls {
            builder = builder.tls(identity("client"));
        }
        builder.connect().await.unwrap()
    }

    fn add(&mut self, address: String) -> usize {
        let at = self.members.len();
        let data_dir = PathBuf::from(self.path(&format!("member-{at}")));
        let options = json!({ "address": address, "data_dir": data_dir, "tls": self.has_tls });
        self.members.push(Member { id: 0, address, data_dir, options, process: None });
        at
    }

    fn spawn(&mut self, at: usize) {
        let mut command = Command::new(std::env::current_exe().unwrap());
        command.args(["--exact", "kit::member_process", "--ignored", "--nocapture"]);
        command.env(MEMBER_VARIABLE, self.members[at].options.to_string());
        // Some tests stop a member. If a process group with a stopped process becomes orphaned, the kernel ends its processes
        // with SIGHUP. The group of the tests can become orphaned whenever the command of a `lock` ends in it.
        std::os::unix::process::CommandExt::process_group(&mut command, 0);
        self.members[at].process = Some(Running::start(&mut command));
    }

    fn wait_until_ready(&mut self, at: usize) {
        let line = self.members[at].process.as_ref().unwrap().stdout_line("ready as ");
        self.members[at].id = line.rsplit(' ').next().unwrap().parse().unwrap();
    }
}

fn identity(name: &str) -> Tls {
    let file = |ending: &str| tls_file(&format!("{name}.{ending}"));
    Tls::new(tls_file("ca.pem")).identity(file("pem"), file("key"))
}

#[tokio::test]
#[ignore = "not a test: the other tests run it as a member"]
async fn member_process() {
    let Ok(options) = std::env::var(MEMBER_VARIABLE) else { return };
    thread::spawn(|| {
        let _ = std::io::stdin().read(&mut [0]);
        std::process::exit(0);
    });
    let options: Value = serde_json::from_str(&options).unwrap();
    let text = |name: &str| options[name].as_str().unwrap();
    let list = |name: &str| serde_json::from_value::<Vec<String>>(options[name].clone());
    let mut builder = Node::builder(text("data_dir")).listen(text("address"));
    if options["tls"] == true {
        builder = builder.tls(identity("member"));
    }
    if let Some(peers) = options["peers"].as_str() {
        let autopilot = Autopilot::dns(peers, 3).zone(text("zone"));
        let replica = builder.group_name("test").autopilot(autopilot).await.unwrap();
        println!("ready as {}", replica.member_id().map_or(0, |id| id.get()));
        return eprintln!("{}", replica.failed().await);
    }
    let node = match (list("form"), list("form_at_1")) {
        (Ok(founders), _) => builder.form(founders).await.unwrap(),
        (_, Ok(founders)) => builder.revisions_without_clock().form(founders).await.unwrap(),
        _ => builder.join(list("join").unwrap()).await.unwrap(),
    };
    while let Err(error) = node.ready().await {
        assert!(error.is_retryable(), "{error}");
    }
    println!("ready as {}", node.id());
    eprintln!("{}", node.failed().await);
}

/// Reserves the default endpoint for one test at a time, also if several test runs share this
/// machine. Members use TCP, so a UDP port of the same number can serve as the lock.
pub(crate) fn reserve_default_port() -> impl Sized {
    const ADDRESS: &str = "127.0.0.1:7401";
    // The tests of this run wait here, so that their turns do not count against `PATIENCE`.
    static TURN: Mutex<()> = Mutex::new(());
    let turn = TURN.lock().unwrap_or_else(std::sync::PoisonError::into_inner);
    let lock = wait_for("another test run uses the default port", || UdpSocket::bind(ADDRESS).ok());
    if let Err(error) = TcpListener::bind(ADDRESS) {
        panic!("{ADDRESS}: {error}. The test needs this port: end the program that listens there");
    }
    (lock, turn)
}
