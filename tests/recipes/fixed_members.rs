//! An `App` on fixed members and as a remote client, which both start after their application.

use crate::kit::*;
use quorate::testing::Group;
use quorate::{AppBuilder, Client, Result};
use tokio::time::Instant;

async fn release(name: &'static str, builder: AppBuilder) -> Result<()> {
    let service = async |app: quorate::App| {
        app.client().put(format!("releases/{}", app.address()), name).await?;
        app.spawn_leader("relay", (), |(), lead| async move {
            lead.stop_requested().await;
            Result::<()>::Ok(())
        });
        app.stopping().await;
        Result::<()>::Ok(())
    };
    builder.run(service).await
}

#[tokio::test]
async fn an_election_delays_no_watch_of_the_application() {
    let service = async |_, builder| release("first", builder).await;
    let group = Group::builder(3).fixed_members().start_service(service).await.unwrap();
    let remote = group.add_client_service(service).await.unwrap();
    for process in [0, 1, 2, remote] {
        let look = async |client: Client| {
            let view = client.mirror::<u32>("m/").await?;
            for number in 0..50 {
                client.sleep(MOMENT).await;
                let began = Instant::now();
                view.wait_for(client.map("m/").put("a", &number).await?).await?;
                assert!(began.elapsed() < MOMENT / 3, "process {process}: {:?}", began.elapsed());
                assert!(!view.is_stale(), "process {process}");
            }
            Result::<()>::Ok(())
        };
        group.on(process, look).await.unwrap();
    }
}

#[tokio::test]
async fn fixed_members_keep_their_data_through_a_rolling_update_and_a_stop_of_all() {
    let first = async |_, builder| release("first", builder).await;
    let second = async |_, builder| release("second", builder).await;
    let group = Group::builder(3).fixed_members().start_service(first).await.unwrap();
    let remote = group.add_client_service(first).await.unwrap();
    group.on(remote, async |client| client.put("kept", "").await).await.unwrap();

    assert_eq!(group.rolling_update(second).await.unwrap(), [0, 1, 2]);
    group.upgrade(remote, second).await.unwrap();
    for process in 0..3 {
        group.shutdown(process).await;
    }
    for process in 0..3 {
        group.restart(process).await.unwrap();
    }
    group.run_for(10 * SECOND).await;
    assert_eq!(count(&group, "kept").await, 1);
    let releases =
        group.on(remote, async |client| client.range("releases/".."releases0").await).await;
    assert!(releases.unwrap().entries.iter().map(|entry| &entry.value).eq(["second"; 4]));
}

#[tokio::test]
async fn a_replica_keeps_its_directory_through_an_upgrade_in_place() {
    let service = async |_, builder| release("first", builder).await;
    let group = Group::builder(3).start_service(service).await.unwrap();
    for process in 0..3 {
        group.upgrade(process, async |_, builder| release("second", builder).await).await.unwrap();
    }
    group.run_for(5 * SECOND).await;
    let stored = group.on(0, async |client| client.get("releases/process-2").await).await;
    assert_eq!(stored.unwrap().unwrap().value, "second");
}
