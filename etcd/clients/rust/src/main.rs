//! Uses a group through the crate `etcd-client`. The argument is `host:port`.

use etcd_client::*;

#[tokio::main(flavor = "current_thread")]
async fn main() -> Result<(), Error> {
    let mut etcd = Client::connect(std::env::args().skip(1).collect::<Vec<_>>(), None).await?;
    let lease = etcd.lease_grant(600, None).await?.id();
    let put = etcd.put("/rust/a", "1", Some(PutOptions::new().with_lease(lease))).await?;
    let revision = put.header().expect("each answer has one").revision();
    let options = WatchOptions::new().with_prefix().with_start_revision(revision);
    let mut watch = etcd.watch("/rust/", Some(options)).await?;
    assert!(watch.message().await?.is_some_and(|answer| answer.created()));
    assert!(watch.message().await?.is_some_and(|answer| answer.events().len() == 1));

    let txn = Txn::new().when([Compare::value("/rust/a", CompareOp::Equal, "1")]);
    assert!(etcd.txn(txn.and_then([TxnOp::put("/rust/b", "2", None)])).await?.succeeded());
    assert_eq!(etcd.get("/rust/", Some(GetOptions::new().with_prefix())).await?.count(), 2);
    let (mut keeper, mut renewals) = etcd.lease_keep_alive(lease).await?;
    keeper.keep_alive().await?;
    assert!(renewals.message().await?.is_some_and(|answer| answer.ttl() == 600));

    let lock = etcd.lock("rust", Some(LockOptions::new().with_lease(lease))).await?;
    etcd.unlock(lock.key()).await?;
    etcd.campaign("rust", "north", lease).await?;
    assert!(etcd.leader("rust").await?.kv().is_some_and(|kv| kv.value() == b"north"));
    etcd.lease_revoke(lease).await?;
    assert!(etcd.get("/rust/a", None).await?.kvs().is_empty());
    assert_eq!(etcd.member_list().await?.members().len(), 3);
    println!("Rust's etcd-client works");
    Ok(())
}
