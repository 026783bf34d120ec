//! A further process of this program, which answers each line of JSON with one.

use crate::store::Result;
use serde::Serialize;
use serde::de::DeserializeOwned;
use std::path::Path;
use std::process::Stdio;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader, Lines, stdin};
use tokio::process::{self, ChildStdout, Command};

/// Dropping it kills the process.
pub(crate) struct Child {
    process: process::Child,
    answers: Lines<BufReader<ChildStdout>>,
}

impl Child {
    pub(crate) fn spawn(configure: impl FnOnce(&mut Command) -> &mut Command) -> Result<Self> {
        Self::spawn_program(&std::env::current_exe()?, configure)
    }

    /// `program` is a build of this one.
    pub(crate) fn spawn_program(
        program: &Path,
        configure: impl FnOnce(&mut Command) -> &mut Command,
    ) -> Result<Self> {
        let mut command = Command::new(program);
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).kill_on_drop(true);
        let mut process = configure(&mut command).spawn()?;
        let answers = BufReader::new(process.stdout.take().ok_or("it is piped")?).lines();
        Ok(Self { process, answers })
    }

    pub(crate) async fn ask<A: DeserializeOwned>(&mut self, question: impl Serialize) -> Result<A> {
        let line = serde_json::to_string(&question)? + "\n";
        self.process.stdin.as_mut().ok_or("it is piped")?.write_all(line.as_bytes()).await?;
        let answer = self.answers.next_line().await?.ok_or("a child process has ended")?;
        Ok(serde_json::from_str(&answer)?)
    }

    pub(crate) fn pid(&self) -> Result<u32> {
        Ok(self.process.id().ok_or("a child process has ended")?)
    }

    pub(crate) async fn kill(mut self) -> Result {
        Ok(self.process.kill().await?)
    }
}

/// In the child: answers until the parent has ended.
pub(crate) async fn answer_parent<Q: DeserializeOwned, A: Serialize>(
    answer: impl AsyncFn(Q) -> Result<A>,
) -> Result {
    let mut questions = BufReader::new(stdin()).lines();
    while let Some(line) = questions.next_line().await? {
        println!("{}", serde_json::to_string(&answer(serde_json::from_str(&line)?).await?)?);
    }
    Ok(())
}
