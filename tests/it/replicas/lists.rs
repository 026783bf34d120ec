//! Lists of peers that are outdated, partial or unusable.

use super::*;
use std::sync::atomic::{AtomicUsize, Ordering};

fn port(address: &str) -> &str {
    address.rsplit(':').next().unwrap()
}

#[tokio::test]
async fn unlisted_replicas_take_the_data_over_from_the_listed_ones() {
    let service = Service::new(|it| it);
    let old = service.start(3).await;
    old[0].replica.client().put("key/1", "").await.unwrap();
    let places = [(); 3].map(|()| service.place());
    service.list.lock().unwrap().truncate(3);
    let start = |(builder, address, dir): (NodeBuilder, String, _)| {
        let builder = builder.listen(format!("0.0.0.0:{}", port(&address))).plaintext();
        service.run((builder, address, dir))
    };
    let new = join_all(places.map(start)).await;
    try_join_all(old.into_iter().map(|pod| pod.replica.shutdown())).await.unwrap();
    until_three_vote(&new).await;
    assert_eq!(count(&new[0].replica.client()).await, 1);
}

#[tokio::test]
async fn a_list_that_omits_unready_replicas_is_named_as_the_cause() {
    let service = Service::new(|it| it);
    let place = service.place();
    service.list.lock().unwrap().clear();
    until_it_waits_for(&service.open(place).await.replica, "publishNotReadyAddresses").await;
}

#[tokio::test]
async fn a_list_with_only_ipv6_addresses_is_named_as_the_cause() {
    let service = Service::new(|it| it);
    let place = service.place();
    let remedy = format!("listen on [::]:{} (QUORATE_LISTEN)", port(&place.1));
    *service.list.lock().unwrap() = vec![format!("[::1]:{}", port(&place.1))];
    until_it_waits_for(&service.open(place).await.replica, &remedy).await;
}

#[tokio::test]
async fn a_name_server_that_limits_its_answers_is_named_as_the_cause() {
    let service = Service::new(|it| it);
    let [place, ..] = [(); 4].map(|()| service.place());
    let all = service.list.lock().unwrap().clone();
    let lookups = AtomicUsize::new(0);
    let list = move || {
        let mut answer = all.clone();
        answer.remove(lookups.fetch_add(1, Ordering::Relaxed) % all.len());
        std::future::ready(Ok::<_, String>(answer))
    };
    let replica = place.0.open_replica(Autopilot::from_fn(list, 3)).await.unwrap();
    until_it_waits_for(&replica, "4 different addresses, and the latest has 3").await;
}
