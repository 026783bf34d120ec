//! Tests of shared configuration.

use crate::client::fake::Fake;
use crate::error::{ErrorKind, Reason};
use crate::types::Revision;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tokio::time::timeout;

#[derive(Debug, PartialEq, Serialize, Deserialize)]
struct Limits {
    rate: u32,
    #[serde(default)]
    burst: u32,
}

const DEFAULT: Limits = Limits { rate: 100, burst: 20 };

#[tokio::test(start_paused = true)]
async fn each_process_has_its_own_default_and_every_process_sees_changes() {
    let fake = Fake::new();
    let one = fake.client().config("limits", DEFAULT).await.unwrap();
    assert_eq!(*one.get(), DEFAULT);
    let other = Limits { rate: 1, burst: 1 };
    let mut other = fake.client().config("limits", other).await.unwrap();
    assert_eq!(
        (&*other.get(), other.revision()),
        (&Limits { rate: 1, burst: 1 }, Revision::from(0))
    );
    let written = one.set(&Limits { rate: 5, burst: 0 }).await.unwrap();
    assert_eq!(other.changed().await.unwrap().rate, 5);
    assert_eq!(other.revision(), written);
    // The value lacks the field `burst`, as if an operator or an older release had written it.
    fake.put("limits", r#"{ "rate": 7 }"#);
    assert_eq!(*other.changed().await.unwrap(), Limits { rate: 7, burst: 0 });
}

#[tokio::test(start_paused = true)]
async fn an_invalid_value_is_reported_and_the_last_valid_one_stays() {
    let fake = Fake::new();
    let mut config = fake.client().config("limits", DEFAULT).await.unwrap();
    let good = config.revision();
    fake.put("limits", r#"{ "rate": "fast" }"#);
    assert!(timeout(Duration::from_secs(60), config.changed()).await.is_err());
    assert_eq!((&*config.get(), config.revision()), (&DEFAULT, good));
    let error = config.last_error().unwrap();
    assert_eq!(error.kind(), ErrorKind::Codec);
    assert!(error.to_string().contains("limits"), "{error}");
    fake.put("limits", r#"{ "rate": 8 }"#);
    assert_eq!(config.changed().await.unwrap().rate, 8);
    assert!(config.last_error().is_none());
}

#[tokio::test(start_paused = true)]
async fn an_invalid_value_that_is_already_stored_is_not_overwritten() {
    let fake = Fake::new();
    fake.put("limits", "nonsense");
    let config = fake.client().config_with("limits", DEFAULT).allow_fallback().await.unwrap();
    assert_eq!((&*config.get(), config.revision().get()), (&DEFAULT, 0));
    assert!(config.last_error().is_some());
    // `config.revision()` is 0 and not the revision of the invalid stored value, so this `set_if` can never succeed. It
    // must return an error: with `false`, an application that retries until it succeeds would loop forever.
    let error = config.set_if(&DEFAULT, config.revision()).await.unwrap_err();
    assert_eq!(error.kind(), ErrorKind::Codec);
    assert_eq!(fake.world().revision, 2, "nothing was written");
    config.set(&DEFAULT).await.unwrap();
}

#[tokio::test(start_paused = true)]
async fn the_default_applies_while_the_key_does_not_exist() {
    let fake = Fake::new();
    let mut config = fake.client().config("limits", DEFAULT).await.unwrap();
    fake.put("limits", r#"{ "rate": 8 }"#);
    assert_eq!(config.changed().await.unwrap().rate, 8);
    fake.delete("limits");
    assert_eq!(*config.changed().await.unwrap(), DEFAULT);
    assert!(config.set_if(&Limits { rate: 9, burst: 0 }, config.revision()).await.unwrap());
    assert_eq!(config.changed().await.unwrap().rate, 9);
}

#[tokio::test(start_paused = true)]
async fn set_if_does_not_overwrite_a_newer_value() {
    let fake = Fake::new();
    let config = fake.client().config("limits", DEFAULT).await.unwrap();
    let seen = config.revision();
    fake.put("limits", r#"{ "rate": 8 }"#);
    assert!(!config.set_if(&DEFAULT, seen).await.unwrap());
}

/// Another client may write between a read and `set_if`, or between `get` and `revision`. `current` returns a value and
/// a revision that belong together, so `set_if` detects that write.
#[tokio::test(start_paused = true)]
async fn set_if_detects_a_write_made_after_current_returned_the_revision() {
    let fake = Fake::new();
    let mut config = fake.client().config("limits", DEFAULT).await.unwrap();
    let (seen, revision) = config.current();
    fake.put("limits", r#"{ "rate": 8 }"#);
    config.changed().await.unwrap();
    let twice = |limits: &Limits| Limits { rate: limits.rate * 2, burst: 0 };
    assert!(!config.set_if(&twice(&seen), revision).await.unwrap());
    let (seen, revision) = config.current();
    assert!(config.set_if(&twice(&seen), revision).await.unwrap());
    assert_eq!(config.changed().await.unwrap().rate, 16);
}

/// A clone reports only changes after it was made, and each of them once.
#[tokio::test(start_paused = true)]
async fn a_new_clone_does_not_report_old_changes() {
    let fake = Fake::new();
    let shared = fake.client().config("limits", DEFAULT).await.unwrap();
    let mut first = shared.clone();
    fake.put("limits", r#"{ "rate": 8 }"#);
    first.changed().await.unwrap();
    let mut clone = shared.clone();
    assert!(timeout(Duration::from_secs(60), clone.changed()).await.is_err());
    fake.put("limits", r#"{ "rate": 9 }"#);
    assert_eq!(clone.changed().await.unwrap().rate, 9);
}

#[tokio::test(start_paused = true)]
async fn the_last_value_stays_readable_during_an_outage_and_after_a_shutdown() {
    let fake = Fake::new();
    let mut config = fake.client().config("limits", DEFAULT).await.unwrap();
    fake.down();
    assert!(timeout(Duration::from_secs(600), config.changed()).await.is_err());
    fake.outage(Some(Reason::Closed));
    assert_eq!(config.changed().await.unwrap_err().kind(), ErrorKind::Closed);
    assert_eq!(*config.get(), DEFAULT);
}

#[tokio::test(start_paused = true)]
async fn a_float_is_read_back_without_loss() {
    let fake = Fake::new();
    let mut config = fake.client().config("threshold", 985.6906946328695).await.unwrap();
    assert_eq!(*config.get(), 985.6906946328695);
    config.set(&0.9073038322028689).await.unwrap();
    assert_eq!(*config.changed().await.unwrap(), 0.9073038322028689);
    let mut values = fake.client().mirror::<f64>("threshold").await.unwrap();
    assert_eq!(values.get("").unwrap().as_deref(), Some(&0.9073038322028689));
    fake.put("threshold", "985.6906946328695");
    values.changed().await.unwrap();
    assert_eq!(values.get("").unwrap().as_deref(), Some(&985.6906946328695));
}

#[tokio::test(start_paused = true)]
async fn set_refuses_a_value_that_would_not_decode_again() {
    let fake = Fake::new();
    let config = fake.client().config("limit", 100.0).await.unwrap();
    let (_, revision) = config.current();
    for float in [f64::INFINITY, f64::NAN] {
        let error = config.set(&float).await.unwrap_err();
        assert_eq!(error.kind(), ErrorKind::Codec);
        assert!(error.to_string().contains("JSON has no number"), "{error}");
        assert_eq!(config.set_if(&float, revision).await.unwrap_err().kind(), ErrorKind::Codec);
    }
    assert_eq!(fake.keys().len(), 0, "nothing was written");
}

#[tokio::test(start_paused = true)]
async fn a_default_that_would_not_decode_again_is_used_but_not_stored() {
    let fake = Fake::new();
    let mut config = fake.client().config("limit", f64::INFINITY).await.unwrap();
    assert_eq!((*config.get(), config.revision().get()), (f64::INFINITY, 0));
    assert!(fake.client().get("limit").await.unwrap().is_none());
    assert!(config.set_if(&5.0, config.revision()).await.unwrap());
    assert_eq!(*config.changed().await.unwrap(), 5.0);
    assert!(config.last_error().is_none());
}

/// JSON that an operator has written may begin with a byte order mark (from PowerShell or a Windows editor), or with a
/// comment.
#[tokio::test(start_paused = true)]
async fn stored_json_may_begin_with_a_byte_order_mark_but_not_with_a_comment() {
    let fake = Fake::new();
    fake.put("limits", "\u{feff}{\r\n  \"rate\": 7\r\n}\r\n");
    let config = fake.client().config("limits", DEFAULT).await.unwrap();
    assert_eq!(*config.get(), Limits { rate: 7, burst: 0 });
    assert!(config.last_error().is_none());
    fake.put("limits", "// per second\n{ \"rate\": 8 }");
    while config.last_error().is_none() {
        tokio::time::sleep(Duration::from_millis(1)).await;
    }
    let error = config.last_error().unwrap().to_string();
    assert!(error.contains("it is not JSON: expected value at line 1 column 1"), "{error}");
}

/// A value that panics when it is decoded from a negative number, and when it is dropped while it holds 13.
#[derive(Clone, Debug, serde::Serialize, serde::Deserialize)]
#[serde(from = "i64")]
struct Fragile(i64);

impl From<i64> for Fragile {
    fn from(number: i64) -> Self {
        assert!(number >= 0, "a panic that this test wants");
        Self(number)
    }
}

impl Drop for Fragile {
    fn drop(&mut self) {
        assert_ne!(self.0, 13, "a panic that this test wants");
    }
}

#[tokio::test(start_paused = true)]
async fn configs_and_mirrors_report_a_panic_in_decoding_and_keep_updating() {
    let fake = Fake::new();
    let client = fake.client();
    let mut config = client.config("k", Fragile(1)).await.unwrap();
    let mirror = client.mirror::<Fragile>("k").await.unwrap();
    fake.put("k", "-1");
    fake.settle().await;
    let later = client.config_with("k", Fragile(2)).allow_fallback().await.unwrap();
    let read = client.map::<Fragile>("k").get("").await.err();
    for error in [config.last_error(), mirror.last_error(), later.last_error(), read] {
        assert!(error.unwrap().to_string().ends_with("Fragile has panicked"));
    }
    assert_eq!((config.get().0, later.get().0), (1, 2));
    fake.put("k", "5");
    assert_eq!(config.changed().await.unwrap().0, 5);
    fake.settle().await;
    assert_eq!(mirror.get("").unwrap().unwrap().0, 5);
}

#[tokio::test(start_paused = true)]
async fn a_panic_in_the_destructor_of_a_value_ends_the_config_and_is_reported() {
    let fake = Fake::new();
    let config = fake.client().config("k", Fragile(1)).await.unwrap();
    for value in ["13", "2"] {
        fake.put("k", value);
        fake.settle().await;
    }
    assert!(config.ended().unwrap().to_string().contains("destructor"));
}
