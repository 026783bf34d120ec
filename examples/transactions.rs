//! Concurrent transfers between accounts, which neither lose nor create money.
//!
//! `cargo run --example transactions` starts a group with one member in a temporary directory, and eight tellers that
//! move random amounts, one of them over TCP. It ends after 200 transfers each.
//!
//! What it shows: a transfer happens completely or not at all, even if others change the same accounts. A report that
//! is read meanwhile always has the same total.

#![allow(clippy::print_stdout)] // an example prints what it does

use futures::future::try_join_all;
use quorate::{Client, Compare, KeyRange, Map, Node, Op, Result};

const ACCOUNTS: u64 = 5;
const DEPOSIT: u64 = 1000;
const TRANSFERS: u64 = 200;

#[tokio::main]
async fn main() -> Result<()> {
    let dir = tempfile::tempdir().expect("a temporary directory can be made");
    let node = Node::builder(dir.path()).listen("127.0.0.1:0").solo().await?;
    open_accounts(&node.client()).await?;

    let address = node.local_address().expect("it listens").to_string();
    let remote = Client::connect([address]).await?;
    let clients = (0..8).map(|n| if n == 0 { remote.clone() } else { node.client() });
    let tellers = clients.enumerate().map(|(seed, client)| work(client, seed as u64 + 1));
    let (covered, ()) =
        futures::future::try_join(try_join_all(tellers), audit(&node.client())).await?;

    println!("{} of {} transfers were covered", covered.iter().sum::<u64>(), 8 * TRANSFERS);
    assert_eq!(total(&node.client()).await?, ACCOUNTS * DEPOSIT);
    node.shutdown().await
}

/// Creates all accounts in one transaction, which does nothing if an account exists already.
async fn open_accounts(client: &Client) -> Result<()> {
    let mut opening = client.txn().when(Compare::absent(KeyRange::prefix("account/")));
    for account in 0..ACCOUNTS {
        opening = opening.then(Op::put(key(account), DEPOSIT.to_string()));
    }
    assert!(opening.await?.succeeded);
    let again = client.txn().when(Compare::absent(key(0))).then(Op::put(key(0), "1000000"));
    assert!(!again.await?.succeeded, "an account cannot be opened twice");
    Ok(())
}

/// Makes the transfers of one teller. Returns how many of them the account has covered.
async fn work(client: Client, seed: u64) -> Result<u64> {
    let mut dice = seed;
    let mut roll = |sides: u64| {
        dice = dice.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
        (dice >> 33) % sides
    };
    let mut covered = 0;
    for _ in 0..TRANSFERS {
        let (from, amount) = (roll(ACCOUNTS), roll(100));
        let to = (from + 1 + roll(ACCOUNTS - 1)) % ACCOUNTS;
        covered += u64::from(transfer(&client, &from.to_string(), &to.to_string(), amount).await?);
    }
    Ok(covered)
}

/// Moves `amount` if the account has that much. If another teller changes one of the two balances first, the client runs
/// the closure again.
async fn transfer(client: &Client, from: &str, to: &str, amount: u64) -> Result<bool> {
    let accounts = accounts(client);
    let transfer = client.transact(async |tx| {
        let source = accounts.get_in(tx, from).await?.ok_or("no such account")?;
        let target = accounts.get_in(tx, to).await?.ok_or("no such account")?;
        let Some(rest) = source.checked_sub(amount) else { return Ok(false) };
        accounts.put_in(tx, from, &rest)?;
        accounts.put_in(tx, to, &(target + amount))?;
        Ok(true)
    });
    transfer.await
}

/// Adds up all accounts repeatedly while the tellers work.
async fn audit(client: &Client) -> Result<()> {
    for _ in 0..50 {
        assert_eq!(total(client).await?, ACCOUNTS * DEPOSIT);
        tokio::task::yield_now().await;
    }
    println!("fifty reports in between had the right total");
    Ok(())
}

async fn total(client: &Client) -> Result<u64> {
    Ok(accounts(client).entries().await?.iter().map(|(_, balance)| balance).sum())
}

fn accounts(client: &Client) -> Map<u64> {
    client.map("account/")
}

fn key(account: u64) -> String {
    format!("account/{account}")
}
