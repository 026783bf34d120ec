//! `txn`: one transaction, from flags or from the standard input. Conditions and operations are spelled as for etcdctl.
//!
//! ```text
//! value("a") = "1"      the conditions
//!
//! put a 2               the operations if all conditions hold
//!
//! get a                 the operations otherwise
//! ```

use crate::connection::Connection;
use crate::failure::{Exit, Failure};
use crate::ids::TypedLease;
use crate::keys::entry_json;
use crate::output::{Output, Table, counted};
use crate::{escape, input, typed};
use quorate::{Client, Comparand, Compare, Expiry, KeyRange, Op, OpResult, TxnOutcome, limits};
use serde_json::{Value, json};
use std::io::{self, IsTerminal};
use std::path::Path;

const CONDITION: &str = "a condition is value, mod, create, version or lease, the key in parentheses, =, !=, < or >, \
    and the operand, as in value(\"a\") = \"1\"";
const OPERATION: &str = "an operation is `put KEY VALUE`, `get KEY [--prefix]` or `delete KEY [--prefix]`, \
    with quotes around a word that has spaces. A put takes one of --lease ID, --ttl TIME, \
    --expires-at MOMENT, --keep-ttl and --no-ttl";
const PARTS: &str =
    "one empty line ends the conditions, also if there are none, and one ends the first operations";

#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    /// A condition, such as 'value("a") = "1"' or 'mod("a") < 42'. All have to hold
    #[arg(long = "if", value_name = "CONDITION")]
    when: Vec<String>,
    /// An operation if the conditions hold: 'put KEY VALUE', 'get KEY' or 'delete KEY'. A put
    /// takes the flags for the expiry that `quorate put` has, as in 'put KEY VALUE --ttl 1h'
    #[arg(long, value_name = "OPERATION")]
    then: Vec<String>,
    /// An operation if they do not hold
    #[arg(long = "else", value_name = "OPERATION")]
    otherwise: Vec<String>,
}

/// A condition or an operation.
struct Line {
    /// The flag or the number of the line, for errors.
    place: String,
    text: String,
}

pub(crate) async fn run(args: Args, connection: &Connection, out: Output) -> Result<(), Failure> {
    let flags = [("--if", args.when), ("--then", args.then), ("--else", args.otherwise)];
    let flags: [Vec<_>; 3] = flags.map(|(flag, texts)| {
        texts.into_iter().map(|text| Line { place: format!("{flag} '{text}'"), text }).collect()
    });
    let is_input = flags.iter().all(Vec::is_empty);
    let [when, then, otherwise] = if is_input { read_input(out)? } else { flags };
    let at = |line: &Line, failure: Failure| match failure.context(&line.place) {
        failure if is_input && failure.is(Exit::Usage) => failure.hint(PARTS),
        failure => failure,
    };
    let client = connection.connect().await?;
    let mut txn = client.txn();
    for line in &when {
        txn = txn.when(condition(&line.text, &client).await.map_err(|it| at(line, it))?);
    }
    for line in &then {
        txn = txn.then(operation(&line.text, &client).await.map_err(|it| at(line, it))?);
    }
    for line in &otherwise {
        txn = txn.otherwise(operation(&line.text, &client).await.map_err(|it| at(line, it))?);
    }
    if when.is_empty()
        && let Some(line) = otherwise.first()
    {
        return Err(at(
            line,
            Failure::usage("this would never run, because there is no condition"),
        ));
    }
    let outcome = txn.await?;
    print(&outcome, out)?;
    if outcome.succeeded { Ok(()) } else { Err(Failure::silent(Exit::ConditionFailed as u8)) }
}

fn read_input(out: Output) -> Result<[Vec<Line>; 3], Failure> {
    if io::stdin().is_terminal() {
        out.note(format!("type the transaction, and end it with Ctrl-D; {PARTS}"));
    }
    let text = input::text(Path::new("-"), "transaction", input::JSON_BYTES_MAX)?;
    if text.trim().is_empty() {
        return Err(
            Failure::usage("the standard input is empty").hint("give --if, --then or --else")
        );
    }
    let (mut parts, mut part) = (<[Vec<Line>; 3]>::default(), 0);
    for (number, text) in (1..).zip(text.lines().map(str::trim)) {
        let place = format!("line {number}");
        match parts.get_mut(part) {
            _ if text.is_empty() => part += 1,
            Some(lines) => lines.push(Line { place, text: text.to_owned() }),
            None => {
                return Err(
                    Failure::usage(format!("{place} follows the third empty line")).hint(PARTS)
                );
            }
        }
    }
    Ok(parts)
}

/// Splits off the first word: a JSON string, text in single quotes, or the text up to `is_end`.
fn word(text: &str, is_end: fn(char) -> bool) -> Result<(String, &str), Failure> {
    let text = text.trim_start();
    let found = if text.starts_with('"') {
        let mut strings = serde_json::Deserializer::from_str(text).into_iter::<String>();
        strings.next().and_then(Result::ok).map(|word| (word, &text[strings.byte_offset()..]))
    } else if let Some(quoted) = text.strip_prefix('\'') {
        quoted.split_once('\'').map(|(word, rest)| (word.to_owned(), rest))
    } else {
        let (word, rest) = text.split_at(text.find(is_end).unwrap_or(text.len()));
        Some((word.trim_end().to_owned(), rest))
    };
    found.ok_or_else(|| Failure::usage("a quote is not closed, or an escape is not one of JSON"))
}

/// Refuses an unquoted `--` at the start of a key or a value, because that is a misplaced or unknown flag.
fn refuse_flag(text: &str) -> Result<(), Failure> {
    match text.split_whitespace().next() {
        Some(word) if word.starts_with("--") => Err(Failure::usage(format!(
            "a key or a value is missing before {word}: add it, or use quotes if this is one"
        ))),
        _ => Ok(()),
    }
}

fn words(mut text: &str) -> Result<Vec<String>, Failure> {
    let mut words = Vec::new();
    while !text.trim_start().is_empty() {
        let flags_from = if words.first().is_some_and(|it| it == "put") { 3 } else { 2 };
        if words.len() < flags_from {
            refuse_flag(text)?;
        }
        let (first, rest) = word(text, char::is_whitespace)?;
        if rest.starts_with(|it: char| !it.is_whitespace()) {
            return Err(Failure::usage("a space has to follow a closing quote"));
        }
        words.push(first);
        text = rest;
    }
    Ok(words)
}

async fn condition(text: &str, client: &Client) -> Result<Compare, Failure> {
    let wrong = || Failure::usage(CONDITION);
    let (target, rest) = text.split_once('(').ok_or_else(wrong)?;
    refuse_flag(rest)?;
    let (key, rest) = word(rest, |it| it == ')')?;
    let rest = rest.trim_start().strip_prefix(')').ok_or_else(wrong)?.trim_start();
    let (sign, rest) = rest.split_at(rest.find(|it| !"=!<>".contains(it)).ok_or_else(wrong)?);
    let [operand] = <[String; 1]>::try_from(words(rest)?).map_err(|_| wrong())?;
    let is_bare_number = rest.trim().parse::<f64>().is_ok_and(f64::is_finite);
    let (key, number) = (KeyRange::key(key), || typed::number(&operand).map_err(Failure::usage));
    let compare = match target.trim().to_ascii_lowercase().as_str() {
        "value" | "val" if matches!(sign, "<" | ">") && is_bare_number => {
            return Err(Failure::usage(
                "values are compared as text, in which 100 is below 99: read the number with \
                 `quorate get`, and write with --if-revision. To compare text, put it in quotes",
            ));
        }
        "value" | "val" => relate(Compare::value(key), sign, operand),
        "mod" | "m" => relate(Compare::mod_revision(key), sign, number()?),
        "create" | "c" => relate(Compare::create_revision(key), sign, number()?),
        "version" | "ver" => relate(Compare::version(key), sign, number()?),
        "lease" => relate(Compare::lease(key), sign, lease(&operand, client).await?),
        _ => None,
    };
    compare.ok_or_else(wrong)
}

fn relate<T>(left: Comparand<T>, sign: &str, right: impl Into<T>) -> Option<Compare> {
    match sign {
        "=" | "==" => Some(left.equals(right)),
        "!=" => Some(left.differs(right)),
        "<" => Some(left.below(right)),
        ">" => Some(left.above(right)),
        _ => None,
    }
}

async fn lease(text: &str, client: &Client) -> Result<quorate::LeaseId, Failure> {
    TypedLease::parse(text).map_err(Failure::usage)?.resolve(client).await
}

async fn operation(text: &str, client: &Client) -> Result<Op, Failure> {
    let words = words(text)?;
    let mut words: Vec<_> = words.iter().map(String::as_str).collect();
    if let ["put", key, value, flag] = words[..]
        && let Some((flag, id)) = flag.split_once('=')
    {
        words = vec!["put", key, value, flag, id];
    }
    Ok(match words[..] {
        ["put", key, value, ref flag @ ..] => {
            let put = Op::put(key, value.to_owned());
            match *flag {
                // As in etcd's API, an edit does not make a key permanent.
                [] => put.keep_deadline(),
                ["--lease", id] => put.lease(lease(id, client).await?),
                ["--ttl", time] => put.ttl(typed::time_to_live(time).map_err(Failure::usage)?),
                ["--expires-at", end] => put.expiry(typed::moment(end).map_err(Failure::usage)?),
                ["--keep-ttl" | "--ignore-lease"] => put.expiry(Expiry::Keep),
                ["--no-ttl"] => put,
                _ => return Err(Failure::usage(OPERATION)),
            }
        }
        // A shell variable that is not set makes the prefix empty.
        ["delete" | "del", "", "--prefix"] => {
            return Err(Failure::usage("the prefix is empty: name the keys"));
        }
        ["get", key] => Op::range(KeyRange::key(key)),
        ["get", key, "--prefix"] => Op::range(KeyRange::prefix(key)),
        ["delete" | "del", key] => Op::delete(KeyRange::key(key)),
        ["delete" | "del", key, "--prefix"] => Op::delete(KeyRange::prefix(key)),
        _ => return Err(Failure::usage(OPERATION)),
    })
}

fn print(outcome: &TxnOutcome, out: Output) -> Result<(), Failure> {
    let TxnOutcome { succeeded, revision, results, .. } = outcome;
    if results.iter().any(|it| matches!(it, OpResult::Range(page) if page.more)) {
        let most = limits::PAGE_BYTES_MAX;
        out.note(format!(
            "a get is cut off after {most} bytes: `quorate get` reads a range of any size"
        ));
    }
    if out.is_json() {
        let results: Value = results.iter().map(result_json).collect();
        return out
            .json(&json!({ "succeeded": succeeded, "revision": revision, "results": results }));
    }
    let verdict = if *succeeded { "succeeded" } else { "a condition does not hold" };
    out.line(format!("{verdict} at revision {revision}"))?;
    for result in results {
        match result {
            OpResult::Range(page) => {
                out.line(format!("found {}", counted(page.count, "key")))?;
                let mut table = Table::default();
                for entry in &page.entries {
                    table.row(["", &escape::bytes(&entry.key), &escape::bytes(&entry.value)]);
                }
                table.print(out)?;
            }
            OpResult::Deleted { count, .. } => {
                out.line(format!("deleted {}", counted(*count, "key")))?
            }
            _ => out.line("written")?,
        }
    }
    Ok(())
}

fn result_json(result: &OpResult) -> Value {
    match result {
        OpResult::Range(page) => {
            let entries: Value = page.entries.iter().map(|it| entry_json(it, true)).collect();
            json!({ "type": "get", "count": page.count, "entries": entries })
        }
        OpResult::Deleted { count, .. } => json!({ "type": "delete", "deleted": count }),
        _ => json!({ "type": "put" }),
    }
}
