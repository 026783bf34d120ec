//! Tests of the keys in the page.

use super::browser::Browser;
use super::{Ui, has, items};
use crate::auth::{ask, ask_as, command, command_as, protect};
use crate::kit::{Group, run_with_input, wait_for};
use quorate_test_kit::needs;
use serde_json::{Value, json};

#[needs(chromium)]
#[test]
fn the_page_lists_keys_in_parts_and_shows_a_value_as_text() {
    let mut browser = Browser::start();
    let group = Group::start(1);
    let many = (0..150).map(|it| json!({ "key": format!("a/{it:03}"), "value": "" }));
    let odd = [
        json!({ "key": "ü &<i>", "value": format!("<img src=x>\n{}", "v".repeat(70_000)) }),
        json!({ "key_base64": "/w==", "value_base64": "/gA=" }),
    ];
    let lines: String = many.chain(odd).map(|it| format!("{it}\n")).collect();
    run_with_input(&mut command(&group, "import"), lines.as_bytes()).ok();
    let ui = Ui::start(&group);
    browser.open(&ui.url());
    browser.wait_for_text("#verdict", "healthy");
    browser.click("#browse summary");
    browser.wait_for_text("#keys tbody tr:last-child", "a/099");
    browser.click("#next");
    browser.wait_for_text("#keys tbody tr", "a/100");
    browser.click("#keys tr:last-child button");
    browser.wait_for_text("#value", r"\xfe\x00");
    browser.click("#previous");
    browser.wait_for_text("#keys tbody tr", "a/000");

    browser.evaluate("document.getElementById('prefix').value = 'ü &'");
    browser.click("#browse form button");
    browser.wait_for_text("#keys tbody tr", "ü &<i>");
    browser.click("#keys button");
    browser.wait_for_text("#value", "<img src=x>\nvvv");
    browser.wait_for_text("#value", "first 64 KiB");
    browser.emulate(360, 800, "dark");
    assert_eq!(browser.evaluate("document.documentElement.scrollWidth <= 360"), true);
    assert_eq!(browser.events("Runtime.exceptionThrown"), [] as [&Value; 0]);
}

#[needs(chromium)]
#[test]
fn an_open_value_is_current_as_stored_and_on_the_screen_and_paging_keeps_the_focus() {
    let mut browser = Browser::start();
    let group = Group::start(1);
    let keys = ["a ", "a  b"]
        .map(str::to_owned)
        .into_iter()
        .chain((0..220).map(|at| format!("b/{at:03}")));
    let lines = keys.map(|key| format!("{}\n", json!({ "key": key, "value": r"dir\data" })));
    run_with_input(&mut command(&group, "import"), String::from_iter(lines).as_bytes()).ok();
    let ui = Ui::start(&group);
    browser.open(&ui.url());
    browser.emulate(360, 640, "light");
    browser.wait_for_text("#verdict", "healthy");
    browser.click("#browse summary");
    browser.wait_for_text("#keys tbody tr:nth-child(2)", "a␣␣b");
    browser.click("#keys button");
    browser.wait_for_text("#value pre", r"dir\data");
    browser.wait_for_text("#value strong", "a␣");
    let is_shown = "document.querySelector('#value pre').getBoundingClientRect().top < innerHeight";
    wait_for("the value on the screen", || browser.evaluate(is_shown) == true);
    group.run(&["put", "a ", "changed"]).ok();
    browser.wait_for_text("#value pre", "changed");

    browser.evaluate("document.getElementById('next').focus()");
    for (first, focused) in [("b/098", "next"), ("b/198", "previous")] {
        browser.evaluate("document.activeElement.click()");
        browser.wait_for_text("#keys tbody tr", first);
        assert_eq!(browser.evaluate("document.activeElement.id"), focused);
    }
}

#[test]
fn keys_need_the_secret_and_stay_within_the_rights_of_the_user() {
    let group = Group::start_with(1, true, |_| {});
    for key in ["a/1", "a/2", "b", "c"] {
        ask(&group, &format!("put {key} text")).ok();
    }
    let with_certificate = Ui::start(&group);
    for path in ["/keys.json", "/wrong/keys.json?key=b"] {
        assert!(with_certificate.get(path).starts_with("HTTP/1.1 403"));
    }
    protect(&group);
    for permission in ["monitor", "read key c", "read prefix a/", "read key a/1", "write key b"] {
        ask_as(&group, "root", &format!("role grant app {permission}")).ok();
    }
    let ui = Ui::of(&mut command_as(&group, "app", "ui --listen 0"));
    let read = |query: &str| -> Value {
        wait_for("an answer of the member", || {
            let response = ui.get(&format!("/{}keys.json?{query}", ui.prefix));
            serde_json::from_str(response.strip_prefix("HTTP/1.1 200")?.split_once("\r\n\r\n")?.1)
                .ok()
        })
    };
    let all = read("prefix=");
    assert!(items(&all["listed"]).iter().map(|it| &it["key"]).eq(["a/1", "a/2", "c"]), "{all}");
    assert_eq!((&all["is_limited"], &read("key=c")["value"]), (&json!(true), &json!("text")));
    ask_as(&group, "root", "role revoke app read key c").ok();
    for query in ["key=b", "prefix=b", "key=c"] {
        assert!(has(&read(query)["error"], "permission denied"), "{query}");
    }
}
