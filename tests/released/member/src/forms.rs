//! Prints a line for a value of each public type: the type, its bytes in bincode, and its JSON, with tabs between them.
//!
//! Most types have no public constructor, so the values are read from JSON.

use quorate::admin::*;
use quorate::*;
use serde::{Serialize, de::DeserializeOwned};

const KV: &str = r#"{"key":[107],"value":[118,255],"create_revision":2,"mod_revision":300,"version":4,"lease":7}"#;
const TIME: &str = r#"{"secs":29,"nanos":500000000}"#;
const ALARMS: &str = r#"["no_space",{"quota_nearly_used":{"percent":81}},"quotas_differ","disk_nearly_full","slow_disk",
    "states_differ",{"diverged":{"member":2}},{"unreachable":{"member":3}}]"#;
const HEALTH: &str = r#"{"is_alive":true,"is_ready":false,"has_leader":true,"behind":5,"problems":[{"failed":{"cause":"c"}},
    {"blocked":{"lasted":$TIME}},"no_leader",{"disk_stalled":{"lasted":$TIME}},"receiving_snapshot",{"behind":{"entries":6}}]}"#;
const STATUS: &str = r#"{"id":1,"group":340282366920938463463374607431768211455,"leader":2,"term":3,"revision":4,
    "applied_index":5,"state_hash":6,"bytes_in_use":7,"bytes_on_disk":8,"quota":9,"is_short_of_room":true,
    "members":[[1,"a:1"]],"states_differ_at":10,"format_level":2,"version":"0.1.1","role":"follower","voters":[1,2],"quorum":11,
    "last_index":12,"committed_index":13,"compact_revision":14,"requests":15,"alarms":$ALARMS,"health":$HEALTH,
    "profiles":[{"id":1,"name":"n","client_addresses":["b:2"]}]}"#;

fn print<T: Serialize + DeserializeOwned>(name: &str, json: &str) {
    let parts = [
        ("$STATUS", STATUS),
        ("$HEALTH", HEALTH),
        ("$ALARMS", ALARMS),
        ("$TIME", TIME),
        ("$KV", KV),
    ];
    let json = parts.iter().fold(json.to_owned(), |json, (name, part)| json.replace(name, part));
    let value: T = serde_json::from_str(&json).expect(name);
    // This is what `Codec::Bincode` does in each version.
    let bytes = bincode::serde::encode_to_vec(&value, bincode::config::standard()).expect(name);
    let hex: String = bytes.iter().map(|byte| format!("{byte:02x}")).collect();
    println!("{}\t{hex}\t{}", name.replace(' ', ""), serde_json::to_string(&value).expect(name));
}

macro_rules! print_all {
    ($($type:ty = $json:expr;)*) => { $(print::<$type>(stringify!($type), $json);)* };
}

pub(crate) fn print_forms() {
    print_all! {
        (Revision, NodeId, LeaseId, FencingToken) = "[1,2,3,4]";
        Vec<KeyRange> = r#"[{"start":[97],"end":[98]},{"start":[],"end":null}]"#;
        Vec<Consistency> = r#"["Linearizable","Serializable"]"#;
        Vec<SortBy> = r#"["Key","Value","CreateRevision","ModRevision","Version"]"#;
        Changes = r#"{"revision":4,"events":[{"Put":{"kv":$KV,"prev":null}},
            {"Delete":{"key":[107],"revision":5,"prev":$KV}}]}"#;
        TxnOutcome = r#"{"succeeded":true,"revision":5,"results":[{"Put":{"prev":null}},{"Get":$KV},
            {"Deleted":{"count":1,"prev":[$KV]}},{"Range":{"entries":[$KV],"more":true,"count":2,"revision":6}},
            {"Txn":{"succeeded":false,"revision":7,"results":[]}}]}"#;
        LeaseStatus = r#"{"id":7,"ttl":{"secs":30,"nanos":0},"remaining":$TIME,"keys":[[107]]}"#;
        Member = r#"{"id":1,"address":"a:1","is_voter":true,"is_leader":false,"behind":2,"silent_for":$TIME}"#;
        Status = "$STATUS";
        Vec<Status> = "[$STATUS,$STATUS,$STATUS]";
        // In 0.1.0 the zeros after the status are also valid values of the fields that 0.1.1 has added.
        (Status, Vec<u8>, Vec<u8>) = "[$STATUS,[0,0,0,0,0,0,0,0,0,0,0,1,9],[0]]";
        Vec<Role> = r#"["leader","follower","candidate","learner"]"#;
        Vec<SessionOwner> = r#"[{"member":1},"remote_client"]"#;
        Vec<LeaderLoss> = r#"["handed_over","process_ended","silent","no_majority","removed","later_term"]"#;
        RecentEvent = r#"{"number":1,"age":$TIME,"event":{"missed":{"events":2}}}"#;
        Vec<GroupEvent> = r#"[{"leader_found":{"leader":1,"term":2}},{"leader_lost":{"leader":3,"cause":"silent"}},
            {"member_joined":{"member":4,"address":"a:1"}},{"member_promoted":{"member":5}},{"member_removed":{"member":6}},
            {"alarm_raised":{"alarm":"no_space"}},{"alarm_cleared":{"alarm":"slow_disk"}},{"failed":{"cause":"c"}},
            {"missed":{"events":7}}]"#;
        Vec<Alarm> = r#"["two_groups","options_differ","auth_without_tls"]"#;
        Vec<Problem> = r#"[{"majority_lost":{"copies":2}}]"#;
        Vec<GroupEvent> = r#"[{"member_demoted":{"member":1}},
            {"member_moved":{"member":2,"address":"a:1"}},{"decided":{"decision":"d"}},
            {"refounded":{"group":340282366920938463463374607431768211455}}]"#;
        AutopilotStatus = r#"{"voters_wanted":3,"learners_wanted":4,"clients":5,"zones":[[1,"z"]],
            "leaving":[2],"summary":"s"}"#;
        auth::AuthStatus = r#"{"is_enabled":true,"revision":2,"user":"u","is_member":false}"#;
        auth::Policy = r#"{"anonymous_role":"a","token_idle_seconds":301,
            "users":[{"name":"u","roles":["r"],"certificate_names":["c"],
                "subjects":[{"issuer":"i","name":"s"}],"has_password":true}],
            "roles":[{"name":"r","permissions":["monitor"]}],
            "issuers":[{"name":"i","audience":"q","keys":"{}","user_claim":"email"}]}"#;
        Vec<auth::Permission> = r#"["read key a%20%25%FF","write prefix b/","read-write range c e",
            "read from f","read all","lock n","lock n within p/","election n","observe n",
            "register n","discover n","shards n","route n","job n","semaphore n","rw-lock n",
            "barrier n","counter n","ids n","worker-id n","queue n","monitor","operate",
            "backup"]"#;
        Vec<Alarm> = r#"["anchor_fails","not_saved","auth_is_off","loose_identity"]"#;
        Vec<Problem> = r#"["no_permit"]"#;
        Vec<GroupEvent> = r#"[{"writes_lost":{"lost":{"after":1,"before":300}}}]"#;
        Vec<AnchorStatus> = r#"[{"permit":{"secs":30,"nanos":0},"permit_left":$TIME,
                "backup_age":{"secs":2,"nanos":3},"lost":{"after":4,"before":5},"error":"e"},
            {"permit":$TIME,"permit_left":$TIME,"backup_age":null,"lost":null,"error":null}]"#;
        Vec<Alarm> = r#"["anchor_nearly_full","no_copy","replica_lost","stores_differ"]"#;
        Vec<Problem> = r#"["cut_off"]"#;
        anchor::StoreTimeline = r#"{"system":300,"number":2}"#;
    }
}
