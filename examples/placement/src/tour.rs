//! Starts the processes of the example, uses their HTTP API, and checks each answer.

use anyhow::{Result, bail, ensure};
use serde_json::{Value, json};
use std::net::TcpListener;
use std::process::{Child, Command};
use std::time::{Duration, Instant};
use tempfile::TempDir;
use ureq::http::Request;

const TENANTS: usize = 250;
const PATIENCE: Duration = Duration::from_secs(60);

pub(crate) fn run() -> Result<()> {
    let group = Group::new()?;
    let mut members = Vec::new();
    for index in 0..3 {
        members.push(group.member(index, "1")?);
    }
    (0..3).try_for_each(|index| group.until_serving(index))?;
    let worker = group.worker("1")?;

    for number in 0..TENANTS {
        let tenant = json!({ "name": format!("Tenant {number}"), "plan": "Paid" });
        group.send(number % 3, "POST", &format!("/tenants/t{number:03}"), "", &tenant)?.has(204)?;
    }
    let (mut page, mut sizes) = (group.get(0, "/tenants")?.body, Vec::new());
    loop {
        sizes.push(page["entries"].as_array().map_or(0, Vec::len));
        let Some(last) = page["next"].as_str() else { break };
        page = group.get(1, &format!("/tenants?after={last}"))?.body;
    }
    ensure!(sizes == [100, 100, 50]);
    println!("three members have {TENANTS} tenants, in pages of {sizes:?}");

    let placed = || anyhow::Ok(group.get(2, "/workers/w1")?.body.as_array().map_or(0, Vec::len));
    until("the index has all tenants on w1", || Ok(placed()? == TENANTS))?;

    let mut read = group.get(0, "/tenants/t007")?;
    read.body["name"] = "Acme".into();
    group.send(1, "PUT", "/tenants/t007", &read.etag, &read.body)?.has(204)?;
    group.send(2, "PUT", "/tenants/t007", &read.etag, &read.body)?.has(412)?;
    println!("a second write under the ETag {} is refused", read.etag);
    until("the worker has the new name", || Ok(group.saved()?["tenants"]["t007"] == "Acme"))?;

    for id in ["buys", "lapses"] {
        let trial = json!({ "name": id, "plan": "Trial" });
        group.send(0, "POST", &format!("/tenants/{id}"), "", &trial)?.has(204)?;
    }
    group.send(1, "POST", "/tenants/buys/purchase", "", &Value::Null)?.has(204)?;
    until("a placed trial has expired", || Ok(group.get(2, "/tenants/lapses")?.status == 404))?;
    group.get(2, "/tenants/buys")?.has(200)?;

    drop(worker);
    drop(members.remove(0));
    members.push(group.member(0, "2")?);
    group.until_serving(0)?;
    let large = json!({ "name": "Large", "plan": "Enterprise", "worker": "w1", "seats": 500 });
    group.send(0, "POST", "/tenants/large", "", &large)?.has(204)?;
    let mut old = group.get(1, "/tenants/large")?;
    println!("release 2 has written {large}, and release 1 reads {}", old.body);
    old.body["name"] = "Larger".into();
    group.send(1, "PUT", "/tenants/large", &old.etag, &old.body)?.has(204)?;
    let new = group.get(0, "/tenants/large")?.body;
    ensure!(new["name"] == "Larger" && new["plan"] == "Enterprise" && new["seats"] == 500);
    println!("release 1 has changed the name, and release 2 reads {new}");

    for index in 1..3 {
        drop(members.remove(0));
        members.push(group.member(index, "2")?);
        group.until_serving(index)?;
    }
    let _worker = group.worker("2")?;
    until("the worker has caught up", || Ok(group.saved()?["tenants"]["large"] == "Larger"))?;
    let saved = group.saved()?;
    ensure!(saved["fresh_starts"] == 1 && saved["tenants"]["lapses"].is_null());
    println!("all run release 2, and the worker has resumed from its cursor");
    Ok(())
}

/// The addresses and the directory of the processes.
struct Group {
    members: Vec<String>,
    apis: Vec<String>,
    directory: TempDir,
}

/// Dropping it kills the process.
struct Process(Child);

struct Answer {
    status: u16,
    etag: String,
    body: Value,
}

impl Group {
    fn new() -> Result<Self> {
        let (mut listeners, mut members) = (Vec::new(), Vec::new());
        for _ in 0..6 {
            let listener = TcpListener::bind("127.0.0.1:0")?;
            members.push(listener.local_addr()?.to_string());
            // While it listens, the system does not choose its port again.
            listeners.push(listener);
        }
        Ok(Self { apis: members.split_off(3), members, directory: tempfile::tempdir()? })
    }

    fn member(&self, index: usize, release: &str) -> Result<Process> {
        let variables = [
            ("QUORATE_FORM", self.members.join(",")),
            ("QUORATE_LISTEN", self.members[index].clone()),
            ("QUORATE_DATA_DIR", format!("member-{index}")),
            ("API", self.apis[index].clone()),
            ("TRIAL_SECONDS", "5".to_owned()),
        ];
        self.start(["member", release], &variables)
    }

    fn worker(&self, release: &str) -> Result<Process> {
        let variables = [("QUORATE_ENDPOINTS", self.members.join(",")), ("NAME", "w1".to_owned())];
        self.start(["worker", release], &variables)
    }

    fn start(&self, arguments: [&str; 2], variables: &[(&str, String)]) -> Result<Process> {
        let mut command = Command::new(std::env::current_exe()?);
        command.args(arguments).env_clear().envs(variables.iter().cloned());
        Ok(Process(command.current_dir(&self.directory).spawn()?))
    }

    fn until_serving(&self, index: usize) -> Result<()> {
        let serves = || Ok(self.get(index, "/tenants")?.status == 200);
        until(&format!("member {index} serves"), serves)
    }

    fn get(&self, member: usize, path: &str) -> Result<Answer> {
        self.call(Request::get(format!("http://{}{path}", self.apis[member])).body(())?)
    }

    fn send(
        &self,
        member: usize,
        verb: &str,
        path: &str,
        etag: &str,
        body: &Value,
    ) -> Result<Answer> {
        let request =
            Request::builder().method(verb).uri(format!("http://{}{path}", self.apis[member]));
        let request = request.header("content-type", "application/json").header("if-match", etag);
        self.call(request.body(body.to_string())?)
    }

    fn call(&self, request: Request<impl ureq::AsSendBody>) -> Result<Answer> {
        let options = ureq::config::Config::builder().http_status_as_error(false).proxy(None);
        let mut response =
            options.timeout_global(Some(PATIENCE)).build().new_agent().run(request)?;
        let etag = response.headers().get("etag").map_or(Ok(""), |etag| etag.to_str())?.to_owned();
        let text = response.body_mut().read_to_string()?;
        let body = serde_json::from_str(&text).unwrap_or(text.into());
        Ok(Answer { status: response.status().as_u16(), etag, body })
    }

    /// What the worker has in its file.
    fn saved(&self) -> Result<Value> {
        Ok(serde_json::from_slice(&std::fs::read(self.directory.path().join("w1.json"))?)?)
    }
}

impl Answer {
    fn has(&self, status: u16) -> Result<()> {
        ensure!(self.status == status, "expected {status}, and got {}: {}", self.status, self.body);
        Ok(())
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.0.kill());
        drop(self.0.wait());
    }
}

#[expect(clippy::disallowed_methods, reason = "the tour has no runtime, and waits for processes")]
fn until(what: &str, check: impl Fn() -> Result<bool>) -> Result<()> {
    let began = Instant::now();
    loop {
        match check() {
            Ok(true) => break,
            last if began.elapsed() > PATIENCE => {
                bail!("not within {PATIENCE:?}: {what} ({last:?})")
            }
            _ => std::thread::sleep(Duration::from_millis(50)),
        }
    }
    println!("{what}");
    Ok(())
}
