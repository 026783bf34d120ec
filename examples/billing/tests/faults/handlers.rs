//! Requests whose client hangs up, and requests that one process passes on to another.

use super::{Pod, Service, number};
use quorate::Client;
use quorate_test_kit::{Signal, eventually, needs};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const CENTS: &str = "SELECT coalesce(sum(cents), 0)::bigint FROM balances WHERE customer = '18'";

/// Begins a payment of the customer 18, and hangs up. The payment cannot write its result until the
/// returned connection commits, so it is still in flight on a machine of any speed.
async fn abandon_a_payment(service: &Service) -> tokio_postgres::Client {
    let blocker = service.database().await;
    blocker.batch_execute("BEGIN; LOCK TABLE balances IN SHARE MODE").await.unwrap();
    let mut stream = TcpStream::connect(&service.pods[0].http).await.unwrap();
    stream.write_all(b"POST /charge/18?ms=2000 HTTP/1.0\r\n\r\n").await.unwrap();
    let fences = "SELECT count(*) FROM fences WHERE name = 'customer/18'";
    eventually("the payment begins", async || number(&blocker, fences).await == 1).await;

    // The server closes its side when it drops the handler.
    stream.shutdown().await.unwrap();
    assert_eq!(stream.read(&mut [0]).await.unwrap(), 0);
    blocker
}

async fn is_a_write_blocked(db: &tokio_postgres::Client) -> bool {
    let blocked =
        "SELECT count(*) FROM pg_locks WHERE relation = 'balances'::regclass AND NOT granted";
    number(db, blocked).await > 0
}

#[needs(postgres)]
#[tokio::test]
async fn a_payment_keeps_its_lock_and_completes_after_its_client_hangs_up() {
    let mut service = Service::start(1, false).await;
    let client = Client::connect(&service.peers).await.unwrap();
    let session = client.session(Duration::from_secs(60)).await.unwrap();

    let blocker = abandon_a_payment(&service).await;
    eventually("the payment writes its result", async || {
        let has_got_there = is_a_write_blocked(&blocker).await;
        let lock = session.try_lock("customer/18").await.unwrap();
        assert!(lock.is_none(), "the lock is free in the middle of the payment");
        has_got_there
    })
    .await;
    blocker.batch_execute("COMMIT").await.unwrap();

    assert_eq!(service.pods[0].answer("POST /charge/18").await, "2\n");
    service.postgres.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn a_shutdown_waits_for_a_payment_whose_client_has_hung_up() {
    let mut service = Service::start(1, false).await;
    let blocker = abandon_a_payment(&service).await;

    let process = &mut service.pods[0].process;
    process.signal(Signal::TERM);
    eventually("the payment writes its result", async || {
        assert_eq!(process.try_wait().unwrap(), None, "the process has left the payment behind");
        is_a_write_blocked(&blocker).await
    })
    .await;
    blocker.batch_execute("COMMIT").await.unwrap();

    assert!(process.ended().await.success());
    assert_eq!(number(&blocker, CENTS).await, 1);
    service.postgres.stop().await;
}

#[needs(postgres)]
#[tokio::test]
async fn a_process_that_stops_begins_no_further_payment() {
    let mut service = Service::start(1, false).await;
    let client = Client::connect(&service.peers).await.unwrap();
    let blocker = abandon_a_payment(&service).await;

    let stop = async {
        let queue = || client.range(quorate::KeyRange::prefix("quorate/lock/customer"));
        eventually("a request waits for the lock", async || queue().await.unwrap().count == 2)
            .await;
        service.pods[0].process.signal(Signal::TERM);
        service.all_log("stopping").await;
        blocker.batch_execute("COMMIT").await.unwrap();
    };
    let (answer, ()) = tokio::join!(service.pods[0].request("POST /charge/18"), stop);

    let refusal = answer.unwrap_err().to_string();
    assert!(refusal.contains("the process is stopping"), "{refusal}");
    assert!(service.pods[0].process.ended().await.success());
    assert_eq!(number(&blocker, CENTS).await, 1);
    service.postgres.stop().await;
}

/// Posts an item to the cart 5, and returns the whole answer.
async fn post_item(pod: &Pod, content_type: &str) -> String {
    let mut stream = TcpStream::connect(&pod.http).await.unwrap();
    let head = format!("POST /cart/5 HTTP/1.0\r\ncontent-type: {content_type}");
    stream.write_all(format!("{head}\r\ncontent-length: 3\r\n\r\ntea").as_bytes()).await.unwrap();
    let mut answer = String::new();
    stream.read_to_string(&mut answer).await.unwrap();
    answer
}

#[needs(postgres)]
#[tokio::test]
async fn a_forwarded_request_keeps_its_method_body_and_type_and_gets_the_owners_status() {
    let mut service = Service::start(3, false).await;

    // If all processes name the same owner, two of them have forwarded the request.
    eventually("all processes give the owner's answers", async || {
        let mut bodies = Vec::new();
        for pod in &service.pods {
            let added = post_item(pod, "text/plain").await;
            let refused = post_item(pod, "image/png").await;
            let is_right = added.starts_with("HTTP/1.0 200")
                && added.contains("content-type: text/plain")
                && added.ends_with("adds tea to cart 5\n")
                && refused.starts_with("HTTP/1.0 415");
            if !is_right {
                return Err(added + &refused);
            }
            bodies.push(added.split_once("\r\n\r\n").unwrap().1.to_owned());
        }
        bodies.dedup();
        if bodies.len() == 1 { Ok(()) } else { Err(bodies.concat()) }
    })
    .await;
    service.postgres.stop().await;
}
