//! A service that runs the orders on its standard input, and ends when that closes.
//!
//! Its variables make it a fixed member, a replica with an anchor, or a remote client. It uses only
//! the public API, so it also compiles with the library of a release.

mod lists;

use quorate::{App, Client, Result};
use quorate_histories_process::{Answer, Member, Order};
use tokio::sync::mpsc::{self, Receiver};
use tokio::task::JoinSet;

#[tokio::main(worker_threads = 2)]
async fn main() -> Result<()> {
    tracing_subscriber::fmt().with_writer(std::io::stderr).init();
    App::from_env("histories")?.anchors(quorate_anchors::open).stop_on_signals().run(serve).await
}

async fn serve(app: App) -> Result<()> {
    let mut orders = orders();
    let mut running = JoinSet::new();
    loop {
        tokio::select! {
            order = orders.recv() => {
                let Some((number, order)) = order else { return Ok(()) };
                running.spawn(answer(app.client().clone(), number, order));
            }
            Some(ended) = running.join_next() => ended.expect("no order panics"),
            () = app.stopping() => return Ok(()),
        }
    }
}

fn orders() -> Receiver<(u64, Order)> {
    let (sender, receiver) = mpsc::channel(64);
    std::thread::spawn(move || {
        for line in std::io::stdin().lines().map_while(std::io::Result::ok) {
            let order = serde_json::from_str(&line).expect("the line is an order");
            if sender.blocking_send(order).is_err() {
                return;
            }
        }
    });
    receiver
}

async fn answer(client: Client, number: u64, order: Order) {
    let answer = match obey(&client, order).await {
        Ok(answer) => answer,
        Err(error) if error.may_have_applied() => Answer::Unknown(error.to_string()),
        Err(error) => Answer::Failed(error.to_string()),
    };
    println!("{}", serde_json::to_string(&(number, answer)).expect("an answer is JSON"));
}

async fn obey(client: &Client, order: Order) -> Result<Answer> {
    match order {
        Order::Run(transaction) => return lists::run(client, transaction).await,
        Order::ListMembers => return members(client).await.map(Answer::Members),
        Order::Promote(id) => client.promote_member(id).await?,
        Order::Remove(id) => client.remove_member(id).await?,
        Order::Replace { old, new } => client.replace_member(old).with(new).await?,
    }
    Ok(Answer::MembersChanged)
}

async fn members(client: &Client) -> Result<Vec<Member>> {
    let members = client.members().await?.into_iter().map(|member| Member {
        id: member.id.get(),
        address: member.address,
        is_voter: member.is_voter,
        is_leader: member.is_leader,
    });
    Ok(members.collect())
}
