//! Drives a headless Chromium through its DevTools protocol.
//!
//! With `--remote-debugging-pipe`, Chromium reads commands from descriptor 3 and writes answers and events to descriptor
//! 4. Each message is JSON, followed by a zero byte. Chromium ends when the pipe closes, so it does not outlive a test.

use crate::kit::{PATIENCE, wait_for};
use base64::prelude::{BASE64_STANDARD, Engine};
use quorate_test_kit::{ChildProcess, programs};
use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::process::{Command, Stdio};
use std::sync::mpsc::{self, Receiver};
use std::{fs, thread};
use tempfile::TempDir;
use tokio::time::Instant;

const FLAGS: [&str; 9] = [
    "--headless",
    "--remote-debugging-pipe",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-lcd-text",
];

/// A browser with one tab.
pub struct Browser {
    process: ChildProcess,
    messages: Receiver<Value>,
    last_id: u64,
    session: Option<Value>,
    /// The events of the tab so far.
    events: Vec<Value>,
    dir: TempDir,
}

impl Browser {
    pub fn start() -> Self {
        let program = programs::chromium().expect("install Chromium, or set CHROMIUM to its path");
        let dir = tempfile::tempdir().unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", r#"exec "$0" "$@" 3<&0 4>&1 </dev/null >&2"#]).arg(program).args(FLAGS);
        command.arg(format!("--user-data-dir={}", dir.path().join("profile").display()));
        if rustix::process::geteuid().is_root() {
            command.arg("--no-sandbox"); // Chromium refuses to start as root with its sandbox
        }
        let log = fs::File::create(dir.path().join("log")).unwrap();
        let mut process =
            ChildProcess::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(log));
        // The length of the channel is limited by the events of one test.
        let (sender, messages) = mpsc::channel();
        let output = BufReader::new(process.stdout.take().unwrap()).split(0).map_while(Result::ok);
        let mut parsed = output.map_while(|message| serde_json::from_slice(&message).ok());
        thread::spawn(move || parsed.try_for_each(|message| sender.send(message)));

        let mut browser =
            Self { process, messages, last_id: 0, session: None, events: vec![], dir };
        let tab = browser.call("Target.createTarget", json!({ "url": "about:blank" }));
        let attach = json!({ "targetId": tab["targetId"], "flatten": true });
        browser.session = Some(browser.call("Target.attachToTarget", attach)["sessionId"].take());
        for domain in ["Network", "Runtime", "Log"] {
            browser.call(&format!("{domain}.enable"), json!({}));
        }
        browser
    }

    pub fn open(&mut self, url: &str) {
        self.call("Page.navigate", json!({ "url": url }));
        self.wait_for_text("header", "quorate");
    }

    /// Sets the size of the window, and `light` or `dark`.
    pub fn emulate(&mut self, width: u64, height: u64, scheme: &str) {
        let size =
            json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": false });
        self.call("Emulation.setDeviceMetricsOverride", size);
        let features = json!({ "features": [{ "name": "prefers-color-scheme", "value": scheme }] });
        self.call("Emulation.setEmulatedMedia", features);
    }

    /// Evaluates JavaScript in the page.
    #[track_caller]
    pub fn evaluate(&mut self, expression: &str) -> Value {
        let options = json!({ "expression": expression, "returnByValue": true });
        let mut answer = self.call("Runtime.evaluate", options);
        assert!(answer.get("exceptionDetails").is_none(), "{expression}: {answer}");
        answer["result"]["value"].take()
    }

    #[track_caller]
    pub fn click(&mut self, selector: &str) {
        self.evaluate(&format!("document.querySelector({}).click()", json!(selector)));
    }

    /// The text of the first element that matches.
    pub fn text(&mut self, selector: &str) -> String {
        let expression = format!("document.querySelector({})?.innerText", json!(selector));
        self.evaluate(&expression).as_str().unwrap_or_default().to_owned()
    }

    #[track_caller]
    pub fn wait_for_text(&mut self, selector: &str, words: &str) {
        let began = Instant::now();
        wait_for(words, || {
            let is_late = began.elapsed() > PATIENCE * 9 / 10;
            assert!(!is_late, "{words:?} is not in {selector}:\n{}", self.text("body"));
            self.text(selector).contains(words).then_some(())
        });
    }

    /// The parameters of all events of one kind so far.
    pub fn events(&self, method: &str) -> Vec<&Value> {
        let events = self.events.iter().filter(|event| event["method"] == method);
        events.map(|event| &event["params"]).collect()
    }

    /// A PNG of the whole page.
    pub fn screenshot(&mut self, width: u64, scheme: &str) -> Vec<u8> {
        self.emulate(width, 4000, scheme);
        let height = self.evaluate("document.body.offsetHeight").as_u64().unwrap();
        self.emulate(width, height + 1, scheme);
        let picture = self.call("Page.captureScreenshot", json!({}));
        BASE64_STANDARD.decode(picture["data"].as_str().unwrap()).unwrap()
    }

    #[track_caller]
    fn call(&mut self, method: &str, params: Value) -> Value {
        self.last_id += 1;
        let mut command = json!({ "id": self.last_id, "method": method });
        command["params"] = params;
        if let Some(session) = &self.session {
            command["sessionId"] = session.clone();
        }
        // If Chromium has ended, no answer comes, and its log says why.
        let _ = self.process.stdin.as_ref().unwrap().write_all(format!("{command}\0").as_bytes());
        loop {
            let Ok(mut message) = self.messages.recv_timeout(PATIENCE) else {
                let log = fs::read_to_string(self.dir.path().join("log"));
                panic!("Chromium has not answered {method}: {}", log.unwrap_or_default());
            };
            if message["id"] == self.last_id {
                assert!(message.get("error").is_none(), "{method}: {message}");
                return message["result"].take();
            }
            self.events.push(message);
        }
    }
}

impl Drop for Browser {
    fn drop(&mut self) {
        // Chromium ends its helper processes when the pipe closes. They would otherwise write into the directory while
        // it is removed.
        self.process.stdin = None;
        while self.messages.recv_timeout(PATIENCE).is_ok() {}
    }
}
