//! One run of `quorate-histories-process`, and the calls to it.

use quorate_histories_process::{Answer, Order};
use quorate_test_kit::ChildProcess;
use std::collections::HashMap;
use std::io::{BufRead, BufReader, Write};
use std::process::{ChildStdin, ChildStdout, Command, Stdio};
use std::sync::{Arc, Mutex};
use tokio::sync::oneshot;

/// The pipes to a process. It has `None` once the process has ended.
#[derive(Clone)]
pub(crate) struct Connection(Arc<Mutex<Option<Calls>>>);

struct Calls {
    orders: ChildStdin,
    next_number: u64,
    open: HashMap<u64, oneshot::Sender<Answer>>,
}

pub(crate) fn spawn(command: &mut Command) -> (ChildProcess, Connection) {
    let mut child = ChildProcess::spawn(command.stdin(Stdio::piped()).stdout(Stdio::piped()));
    let orders = child.stdin.take().expect("it is piped");
    let answers = child.stdout.take().expect("it is piped");
    let calls = Calls { orders, next_number: 0, open: HashMap::new() };
    let connection = Connection(Arc::new(Mutex::new(Some(calls))));
    let reader = connection.clone();
    std::thread::spawn(move || reader.read_answers(answers));
    (child, connection)
}

impl Connection {
    /// Sends the order before it returns. The future waits for as long as the process lives.
    pub(crate) fn call(&self, order: &Order) -> impl Future<Output = Answer> + use<> {
        let (sender, answer) = oneshot::channel();
        if let Some(calls) = self.0.lock().expect("no holder panics").as_mut() {
            let line = serde_json::to_string(&(calls.next_number, order)).expect("it is JSON");
            calls.open.insert(calls.next_number, sender);
            calls.next_number += 1;
            // Few calls are open at a time, so the pipe never fills, even that of a paused process.
            // The write fails only if the process has ended, which `read_answers` notices.
            _ = calls.orders.write_all((line + "\n").as_bytes());
        }
        async { answer.await.unwrap_or_else(|_| Answer::Unknown("the process ended".to_owned())) }
    }

    pub(crate) fn is_open(&self) -> bool {
        self.0.lock().expect("no holder panics").is_some()
    }

    fn read_answers(&self, answers: ChildStdout) {
        let mut answers = BufReader::new(answers);
        let mut line = String::new();
        // A kill can cut the last line short.
        while answers.read_line(&mut line).is_ok() && line.ends_with('\n') {
            let (number, answer) = serde_json::from_str(&line).expect("the line is an answer");
            let mut calls = self.0.lock().expect("no holder panics");
            let caller = calls.as_mut().and_then(|calls| calls.open.remove(&number));
            _ = caller.expect("each order gets one answer").send(answer);
            line.clear();
        }
        *self.0.lock().expect("no holder panics") = None;
    }
}
