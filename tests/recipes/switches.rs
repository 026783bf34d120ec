//! A switch that an operator has turned off stays off, through releases, mistakes and outages.

use crate::kit::{SECOND, revision};
use quorate::recipes::{Derived, Schedule};
use quorate::testing::{AnchorFault, Group, MemoryAnchor};
use quorate::{App, AppBuilder, Result};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::hash::{DefaultHasher, Hash, Hasher};
use std::sync::{Arc, Mutex};

trait Settings: Default + Serialize + DeserializeOwned + Send + Sync + 'static {
    /// How many switches are off. The operator turns off one after the other.
    fn off(&self) -> u32;
}

macro_rules! releases {
    ($($name:ident by $off:ident { $($fields:tt)* })*) => {
        $(
            #[derive(Default, Serialize, Deserialize)]
            struct $name { $($fields)* }
            impl Settings for $name {
                fn off(&self) -> u32 { self.$off }
            }
        )*

        #[derive(Clone, Copy, Debug)]
        enum Release { $($name),* }
        const RELEASES: &[Release] = &[$(Release::$name),*];

        impl Release {
            async fn open(self, app: &App, takes_default: bool) -> Result<Derived<u32>> {
                match self { $(Self::$name => open::<$name>(app, takes_default).await),* }
            }

            fn value(self, off: u32) -> Value {
                let (mut value, field) =
                    match self { $(Self::$name => (json!($name::default()), stringify!($off))),* };
                value[field] = off.into();
                value
            }
        }
    };
}

releases! {
    First by off { off: u32, timeout: u32 }
    Added by off { off: u32, timeout: u32, batch: u32 }
    AddedWithDefault by off { off: u32, timeout: u32, #[serde(default)] batch: u32 }
    Removed by off { off: u32 }
    Renamed by disabled { #[serde(alias = "off")] disabled: u32, timeout: u32 }
    Retyped by off { off: u32, timeout: String }
}

async fn open<T: Settings>(app: &App, takes_default: bool) -> Result<Derived<u32>> {
    let builder = app.config("settings", T::default());
    let settings = if takes_default { builder.default_in_outage() } else { builder }.await?;
    settings.map(|it| anyhow::Ok(it.off())).await
}

#[derive(Default)]
struct Observed {
    off: u32,
    takes_default: bool,
    values: BTreeMap<usize, Derived<u32>>,
    /// For each start of work, the process, and whether it had all switches from before its start.
    starts: Vec<(usize, bool)>,
}

type Shared = Arc<Mutex<Observed>>;

async fn serve(release: Release, shared: Shared, index: usize, builder: AppBuilder) -> Result<()> {
    let off_at_start = shared.lock().unwrap().off;
    let takes_default = shared.lock().unwrap().takes_default;
    let main = async |app: App| {
        let off = release.open(&app, takes_default).await?;
        shared.lock().unwrap().values.insert(index, off.clone());
        let shared = Arc::clone(&shared);
        let note = move || shared.lock().unwrap().starts.push((index, *off.get() >= off_at_start));
        app.spawn_leader("relay", note.clone(), |note, lead| async move {
            note();
            lead.stop_requested().await;
            anyhow::Ok(())
        });
        app.spawn_shards("carts", 4, note.clone(), |note, shard| async move {
            note();
            shard.stop_requested().await;
            anyhow::Ok(())
        });
        app.spawn_job("bills", Schedule::every(SECOND * 10)?, note, |note, _| async move {
            note();
            anyhow::Ok(())
        });
        app.stopping().await;
        Result::<()>::Ok(())
    };
    builder.run(main).await
}

struct Shop {
    group: Group,
    anchor: MemoryAnchor,
    shared: Shared,
    last_index: usize,
}

impl Shop {
    async fn start(release: Release) -> Self {
        let (anchor, shared) = (MemoryAnchor::default(), Shared::default());
        let own = Arc::clone(&shared);
        let service = async move |index, builder| serve(release, own, index, builder).await;
        let group = Group::builder(1).anchor(anchor.clone()).start_service(service).await.unwrap();
        Self { group, anchor, shared, last_index: 0 }
    }

    /// Starts a replica, and returns whether it is ready within this many seconds.
    async fn add(&mut self, release: Release, seconds: u32) -> bool {
        let shared = Arc::clone(&self.shared);
        let service = async move |index, builder| serve(release, shared, index, builder).await;
        self.last_index = self.group.open_replica(service).await.unwrap();
        for _ in 0..seconds * 10 {
            self.group.run_for(SECOND / 10).await;
            if self.probe(self.last_index).await == "ready" {
                return true;
            }
        }
        false
    }

    async fn store(&self, at: usize, value: Value) {
        let put =
            async |it: quorate::Client| it.saving(it.put("settings", value.to_string())).await;
        self.group.on(at, put).await.unwrap();
    }

    async fn turn_off(&self, at: usize, form: Release) {
        let off = self.shared.lock().unwrap().off + 1;
        self.store(at, form.value(off)).await;
        self.shared.lock().unwrap().off = off;
    }

    async fn probe(&self, at: usize) -> String {
        let app = self.group.app(at).await;
        let answer = self.group.on(at, async |_| app.readiness()).await;
        answer.map_or_else(|it| it.to_string(), |()| "ready".to_owned())
    }

    fn has_worked(&self, at: usize) -> bool {
        let observed = self.shared.lock().unwrap();
        assert!(observed.starts.iter().all(|it| it.1), "{:?}", observed.starts);
        observed.starts.iter().any(|it| it.0 == at)
    }
}

#[tokio::test]
async fn a_release_with_only_its_default_is_not_ready_until_a_value_fits() {
    let mut shop = Shop::start(Release::First).await;
    shop.turn_off(0, Release::First).await;
    assert!(!shop.add(Release::Retyped, 20).await && !shop.has_worked(1));
    let text = shop.probe(1).await;
    assert!(text.contains("`timeout`") && text.contains("quorate config set settings"), "{text}");
    let uses = shop.group.on(0, async |it| it.admin().config_uses("settings").await).await.unwrap();
    assert!(uses[0].refused.is_none() && uses[1].is_blocked && uses[1].revision.get() == 0);
    assert_eq!(uses[1].refused.as_ref().unwrap().revision, uses[0].revision);

    shop.turn_off(0, Release::Retyped).await;
    shop.group.run_until(|| shop.has_worked(1)).await;
    assert_eq!([shop.probe(0).await, shop.probe(1).await], ["ready"; 2]);
}

#[tokio::test]
async fn an_earlier_value_serves_after_a_mistake_but_not_behind_an_accepted_one() {
    let mut shop = Shop::start(Release::First).await;
    shop.turn_off(0, Release::Added).await;
    shop.turn_off(0, Release::First).await;
    assert!(!shop.add(Release::Added, 20).await);
    shop.store(0, json!("a mistake")).await;
    assert!(!shop.add(Release::Added, 20).await);
    assert!(shop.add(Release::First, 20).await);
    shop.group.run_until(|| shop.has_worked(3)).await;
    for at in [1, 2] {
        assert!(shop.probe(at).await.contains("outdated") && !shop.has_worked(at));
    }
}

#[tokio::test]
async fn a_value_that_was_accepted_just_before_a_shutdown_outlasts_a_mistake() {
    let mut shop = Shop::start(Release::First).await;
    shop.turn_off(0, Release::First).await;
    shop.store(0, json!("a mistake")).await;
    shop.group.shutdown(0).await;
    assert!(shop.add(Release::First, 20).await);
    shop.group.run_until(|| shop.has_worked(1)).await;
}

#[tokio::test]
async fn no_work_begins_with_a_value_from_before_one_that_no_process_has_seen() {
    for has_gap in [false, true] {
        let mut shop = Shop::start(Release::First).await;
        shop.turn_off(0, Release::First).await;
        shop.group.run_for(SECOND).await;
        shop.group.shutdown(0).await;
        // A process without the service writes, as an operator does while all processes are down.
        let tool = shop.group.add_replica(crate::anchor::serve).await.unwrap();
        if has_gap {
            shop.turn_off(tool, Release::First).await;
        }
        shop.store(tool, json!("a mistake")).await;
        shop.group.shutdown(tool).await;

        assert_eq!(shop.add(Release::First, 20).await, !has_gap);
        let next = shop.last_index;
        if has_gap {
            assert!(shop.probe(next).await.contains("cannot read all later ones"));
            assert!(!shop.has_worked(next));
            shop.turn_off(next, Release::First).await;
        }
        shop.group.run_until(|| shop.has_worked(next)).await;
    }
}

#[tokio::test]
async fn mistakes_that_a_process_has_refused_are_no_gap() {
    let mut shop = Shop::start(Release::First).await;
    shop.turn_off(0, Release::First).await;
    for mistake in 0..3 {
        shop.store(0, json!(mistake)).await;
    }
    shop.group.run_for(SECOND).await;
    shop.group.shutdown(0).await;
    assert!(shop.add(Release::First, 20).await);
    shop.group.run_until(|| shop.has_worked(1)).await;
}

#[tokio::test]
async fn a_mistake_does_not_hide_a_good_value_that_arrives_with_it() {
    let group = crate::kit::with_clients(1).await;
    let limit = group.on(1, async |client| client.config("limit", 1).await).await.unwrap();
    group.isolate(1).await;
    for value in ["2", "two"] {
        group.on(0, async |client| client.put("limit", value).await).await.unwrap();
    }
    group.heal().await;
    group.run_until(|| limit.last_error().is_some()).await;
    assert_eq!(*limit.get(), 2);
}

#[tokio::test]
async fn without_a_group_the_backup_gives_the_last_known_good_value() {
    let mut shop = Shop::start(Release::First).await;
    let large = json!({ "off": 1, "timeout": 0, "note": "x".repeat(50_000) });
    for (at, value) in [large, json!("a mistake")].into_iter().enumerate() {
        shop.store(at, value).await;
        shop.group.run_for(SECOND * 10).await;
        shop.group.kill(at).await;
        shop.add(Release::First, 5).await;
        let off = shop.shared.lock().unwrap().values[&(at + 1)].clone();
        assert!(*off.get() == 1 && off.is_stale() && !shop.has_worked(at + 1));
        shop.group.run_until(|| shop.has_worked(at + 1) && !off.is_stale()).await;
    }
}

#[tokio::test]
async fn reports_follow_the_session_and_a_refusal_is_reported_until_it_ends() {
    let group = crate::anchor::start(1, &MemoryAnchor::default()).await.unwrap();
    let app = group.app(0).await;
    let reports = async || {
        group.run_for(SECOND * 10).await;
        group.on(0, async |it| it.admin().config_uses("on").await).await.unwrap().len()
    };
    let open = group.on(0, async |client| {
        client.put("on", "off").await?;
        let on = app.config("on", true).allow_fallback().await?;
        assert!(*on.get() && app.readiness().is_ok());
        app.config("on", true).await.map(drop)
    });
    open.await.unwrap_err();
    assert_eq!(reports().await, 1);
    let before = revision(&group).await;
    assert!(reports().await == 1 && revision(&group).await == before);
    group.lose_sessions(0).await;
    assert_eq!(reports().await, 1);
    group.on(0, async |_| app.readiness()).await.unwrap();
    group.on(0, async |it| it.put("on", "false").await).await.unwrap();
    assert_eq!(reports().await, 0);
    group.on(0, async |_| app.readiness()).await.unwrap();
}

#[tokio::test]
async fn work_that_opens_a_refused_configuration_does_not_get_the_default() {
    let group = crate::anchor::start(1, &MemoryAnchor::default()).await.unwrap();
    let app = group.app(0).await;
    let seen = Arc::new(Mutex::new(Vec::new()));
    let start = group.on(0, async |client| {
        client.put("on", "off").await.unwrap();
        app.spawn_leader("relay", (app.clone(), Arc::clone(&seen)), async |(app, seen), _| {
            let on = app.config("on", true).await?;
            seen.lock().unwrap().push(*on.get());
            std::future::pending::<Result<()>>().await
        });
    });
    start.await;
    group.run_for(SECOND * 5).await;
    group.on(0, async |it| it.put("on", "false").await).await.unwrap();
    group.run_for(SECOND * 5).await;
    assert_eq!(*seen.lock().unwrap(), [false]);
}

#[tokio::test]
async fn a_derived_value_goes_back_only_if_the_running_release_does() {
    let group = crate::anchor::start(3, &MemoryAnchor::default()).await.unwrap();
    let put = async |value| group.on(0, async |it| it.put("limit", value).await).await.unwrap();
    let open = async |at, limit_max: u32| {
        let app = group.app(at).await;
        let build = move |it: &u32| if *it <= limit_max { Ok(*it) } else { Err("too high") };
        let opened = group.on(at, async |_| app.config("limit", 1).await.unwrap().map(build).await);
        opened.await
    };
    let running = open(0, 100).await.unwrap();
    put("50").await;
    group.run_until(|| *running.get() == 50).await;
    put("500").await;
    assert_eq!(*open(1, 100).await.unwrap().get(), 50);
    assert!(open(2, 10).await.unwrap_err().to_string().contains("outdated"));
}

/// Returns how many rollouts have ended, and how many have halted.
async fn roll_releases(seed: u64) -> [u32; 2] {
    let mut hasher = DefaultHasher::new();
    let mut below = |count: usize| {
        seed.hash(&mut hasher);
        hasher.finish() as usize % count
    };
    let mut release = RELEASES[below(RELEASES.len())];
    let mut shop = Shop::start(release).await;
    let mut running = 0;
    let mut rollouts = [0, 0];
    for _ in 0..8 {
        let next = RELEASES[below(RELEASES.len())];
        let step = below(6);
        println!("seed {seed}: step {step} from {release:?} to {next:?}");
        shop.shared.lock().unwrap().takes_default = below(2) == 0;
        shop.turn_off(running, release).await;
        if below(4) == 0 {
            shop.store(running, json!({ "off": "all" })).await;
        }
        if step < 2 {
            // Until the backup's history has a value, a refusal of it looks like a mistake.
            shop.group.run_for(SECOND * 4).await;
            match below(2) {
                0 => shop.group.kill(running).await,
                _ => shop.group.shutdown(running).await,
            }
            shop.anchor.set_fault((step == 0).then_some(AnchorFault::Away));
            shop.add(next, 6).await;
            shop.anchor.set_fault(None);
            shop.group.run_for(SECOND * 50).await;
            (running, release) = (shop.last_index, next);
        } else if shop.add(next, 15).await {
            shop.group.shutdown(running).await;
            (running, release) = (shop.last_index, next);
            shop.group.run_until(|| shop.has_worked(running)).await;
            rollouts[0] += 1;
        } else {
            assert!(shop.probe(shop.last_index).await.contains("refuses the configuration"));
            assert!(!shop.has_worked(shop.last_index));
            shop.group.shutdown(shop.last_index).await;
            rollouts[1] += 1;
        }
    }
    shop.turn_off(running, release).await;
    shop.group.run_until(|| shop.has_worked(running)).await;
    rollouts
}

#[tokio::test]
async fn no_work_begins_with_a_switch_that_was_off_before_its_process_started() {
    let seeds = if std::env::var_os("THOROUGH").is_some() { 60 } else { 3 };
    let mut counts = Vec::new();
    for seed in 0..seeds {
        counts.push(roll_releases(seed).await);
    }
    assert!(counts.iter().any(|it| it[0] > 0) && counts.iter().any(|it| it[1] > 0), "{counts:?}");
}
