//! The command `copy`: reads all keys and leases of an etcd at one revision, and writes them with its users and roles as a
//! backup of quorate.
//!
//! ```text
//! etcd ── pages of one revision ──▶ a temporary group of one ──▶ backup file ── quorate restore ──▶ the new group
//! ```
//!
//! The way through a backup has two reasons. The new group never serves a part of the keys. And the temporary group can
//! begin at the revision of etcd, so that no client sees revisions go back.

use crate::copy_users::copy_users;
use crate::flags::Kind::{Switch, Text};
use crate::flags::{Flag, Flags};
use crate::process::{Failure, end_signal, print};
use crate::source::{self, Authentication, PATIENCE, ask};
use crate::urls::Url;
use bytes::Bytes;
use futures::{StreamExt, TryStreamExt, stream};
use quorate::admin::Backup;
use quorate::{Client, Node, limits};
use quorate_etcd::client::GrpcClient;
use quorate_etcd::messages::{
    KeyValue, LeaseLeasesRequest, LeaseLeasesResponse, LeaseTimeToLiveRequest,
};
use quorate_etcd::messages::{LeaseTimeToLiveResponse, RangeRequest, RangeResponse};
use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::time::Duration;

pub(crate) const USAGE: &str = "\
Reads all keys, leases, users and roles of an etcd, and writes them to a file from which `quorate restore` prepares a new
group. etcd gives out no passwords, so only the user of --user keeps its password.

Usage: quorate-etcd copy --from URL --to FILE
";

pub(crate) const FLAGS: &[Flag] = &[
    ("from", Text, "a client URL of etcd, such as http://127.0.0.1:2379"),
    ("to", Text, "the backup file. It must not exist"),
    ("cacert", Text, "the authority of etcd's certificate, for https://"),
    ("cert", Text, "the client certificate"),
    ("key", Text, "its private key"),
    (
        "user",
        Text,
        "a user with the role root, if authentication is on and the certificate names no such user",
    ),
    ("password-file", Text, "a file with its password [the variable ETCDCTL_PASSWORD]"),
    (
        "without-auth",
        Switch,
        "copies no users and roles. Authentication is then off in the new group",
    ),
];

const RANGE: &str = "/etcdserverpb.KV/Range";
/// The first page has this many keys. Later ones grow or shrink, so that a page has about `PAGE_BYTES`.
const FIRST_PAGE_KEYS: i64 = 16;
const PAGE_KEYS_MAX: i64 = 8192;
const PAGE_BYTES: usize = 8 << 20;
/// How many writes to the temporary group, or questions about leases, run at the same time.
const AT_ONCE: usize = 256;
/// The shortest time to live that the new group gets for a lease. The temporary group would refuse a shorter one.
const TTL_MIN: Duration = Duration::from_secs(3);

pub(crate) async fn run(flags: &Flags) -> Result<(), Failure> {
    let from = flags.required("from", "copy")?;
    if Path::new(from).exists() {
        return Err(Failure::Usage(format!(
            "--from needs the URL of a running etcd, and {from} is a file or a directory. Make a directory from a snapshot with \
             `etcdutl snapshot restore`, start etcd on the directory, and pass its URL"
        )));
    }
    let url = Url::parse("from", from)?;
    let path = Path::new(flags.required("to", "copy")?);
    if path.exists() {
        return Err(Failure::Usage(format!("{} exists: name a new file", path.display())));
    }
    let unwritable =
        |error: std::io::Error| Failure::Other(format!("cannot write {}: {error}", path.display()));
    let parent = path.parent().filter(|it| !it.as_os_str().is_empty()).unwrap_or(Path::new("."));
    let signal = end_signal()?;
    let (login, is_without_auth) = (source::credentials(flags)?, flags.switch("without-auth")?);
    let mut etcd = source::connect(flags, &url).await?;
    let authentication = source::log_in(&mut etcd, login.as_ref()).await?;
    // Beside the result, because the directory for temporary files may be too small.
    let mut dir = tempfile::Builder::new();
    dir.prefix(".quorate-copy-").permissions(PermissionsExt::from_mode(0o700));
    let dir = dir.tempdir_in(parent).map_err(unwritable)?;
    let file = tempfile::NamedTempFile::new_in(dir.path()).map_err(unwritable)?;
    let builder = Node::builder(dir.path().join("data")).quota(u64::MAX).keep_revisions(1);
    // quorate-etcd reads no clock, so the backup itself has to be above the revisions of etcd.
    let first_page: RangeResponse = ask(&etcd, RANGE, all_keys()).await?;
    let revision = first_page.header.map_or(0, |header| header.revision);
    let node = builder.revisions_from(revision.cast_unsigned()).solo().await?;
    let target = node.client();
    let copied = async {
        let notes = match is_without_auth || authentication == Authentication::Missing {
            true => vec![
                "no users and roles were copied: authentication is off in the new group".to_owned(),
            ],
            false => copy_users(&etcd, &target, authentication, login).await?,
        };
        let Copied { keys, leases } = copy_all(&etcd, &target, first_page, revision).await?;
        let mut writer = tokio::fs::File::from_std(file.reopen().map_err(unwritable)?);
        node.backup(&mut writer).await?;
        writer.sync_all().await.map_err(unwritable)?;
        let info = Backup::inspect(file.path()).await?;
        match (info.keys, info.leases) == (keys, leases) {
            true => Ok((info, notes)),
            false => Err(Failure::Other(
                "a lease has expired during the copy: repeat it on a less busy host".to_owned(),
            )),
        }
    };
    let copied = tokio::select! {
        copied = copied => copied,
        Err(error) = renew_leases(&target) => Err(error),
        () = signal => Err(Failure::Other("interrupted; no file was written".to_owned())),
    };
    node.shutdown().await?;
    let (info, notes) = copied?;
    file.persist_noclobber(path).map_err(|error| unwritable(error.error))?;
    #[cfg(unix)]
    std::fs::File::open(parent).and_then(|parent| parent.sync_all()).map_err(unwritable)?;
    let (keys, leases, path) = (info.keys, info.leases, path.display());
    print(&format!("copied revision {revision} of etcd. Keys: {keys}, leases: {leases}"));
    notes.iter().for_each(|note| print(note));
    print(&format!("on each member of the new group, run: quorate restore {path} DATA_DIR"));
    Ok(())
}

/// What was read from etcd.
struct Copied {
    keys: u64,
    leases: u64,
}

/// The request for the first page.
fn all_keys() -> RangeRequest {
    let all = Bytes::from_static(b"\0");
    RangeRequest { key: all.clone(), range_end: all, limit: FIRST_PAGE_KEYS, ..Default::default() }
}

/// Copies the keys of `revision`, which begin with `page`.
async fn copy_all(
    etcd: &GrpcClient,
    target: &Client,
    mut page: RangeResponse,
    revision: i64,
) -> Result<Copied, Failure> {
    let mut keys = 0;
    let mut request = RangeRequest { revision, ..all_keys() };
    // Read the leases after that revision. A lease that is missing now has ended, and its keys are gone from etcd too.
    let leases = read_leases(etcd).await?;
    let grants = stream::iter(&leases).map(|(id, ttl)| {
        target.lease_grant(*ttl).id(id.cast_unsigned().into()).timeout(PATIENCE).into_future()
    });
    grants.buffer_unordered(AT_ONCE).try_for_each(async |_| Ok(())).await?;
    loop {
        let bytes: usize = page.kvs.iter().map(|kv| kv.key.len() + kv.value.len()).sum();
        let next = page.kvs.last().filter(|_| page.more).map(|last| [&last.key[..], &[0]].concat());
        page.kvs.retain(|kv| kv.lease == 0 || leases.contains_key(&kv.lease));
        keys += page.kvs.len() as u64;
        put_all(target, page.kvs).await?;
        let Some(next) = next else { break };
        let limit = if bytes < PAGE_BYTES { request.limit * 2 } else { request.limit / 2 };
        (request.key, request.limit) = (next.into(), limit.clamp(1, PAGE_KEYS_MAX));
        page = ask(etcd, RANGE, request.clone()).await?;
    }
    Ok(Copied { keys, leases: leases.len() as u64 })
}

/// Renews all leases of `target` until an error occurs. Otherwise short leases would expire during a long copy.
async fn renew_leases(target: &Client) -> Result<!, Failure> {
    loop {
        let leases = stream::iter(target.lease_list().without_keys().timeout(PATIENCE).await?);
        let renewals =
            leases.map(|lease| target.lease_keep_alive(lease.id).timeout(PATIENCE).into_future());
        renewals.buffer_unordered(AT_ONCE).try_for_each(async |_| Ok(())).await?;
        tokio::time::sleep(TTL_MIN / 6).await;
    }
}

/// The time to live of each lease that has not ended, by its id: what etcd has granted, within the limits of quorate.
async fn read_leases(etcd: &GrpcClient) -> Result<BTreeMap<i64, Duration>, Failure> {
    let listed: LeaseLeasesResponse =
        ask(etcd, "/etcdserverpb.Lease/LeaseLeases", LeaseLeasesRequest {}).await?;
    let times = stream::iter(listed.leases).map(|lease| {
        let request = LeaseTimeToLiveRequest { id: lease.id, keys: false };
        ask::<LeaseTimeToLiveResponse>(etcd, "/etcdserverpb.Lease/LeaseTimeToLive", request)
    });
    let times: Vec<_> = times.buffer_unordered(AT_ONCE).try_collect().await?;
    let ttl =
        |seconds: i64| Duration::from_secs(seconds.cast_unsigned()).clamp(TTL_MIN, limits::TTL_MAX);
    Ok(times
        .into_iter()
        .filter(|it| it.granted_ttl > 0)
        .map(|it| (it.id, ttl(it.granted_ttl)))
        .collect())
}

async fn put_all(target: &Client, entries: Vec<KeyValue>) -> Result<(), Failure> {
    let puts = stream::iter(entries).map(async |kv| {
        let put = target.put(&kv.key, kv.value).timeout(PATIENCE);
        let put = if kv.lease == 0 { put } else { put.lease(kv.lease.cast_unsigned().into()) };
        put.await.map(drop).map_err(|error| {
            let key = kv.key.escape_ascii().to_string();
            Failure::Other(format!(
                "cannot copy the key \"{key:.200}\": {error}. No file was written"
            ))
        })
    });
    puts.buffer_unordered(AT_ONCE).try_collect().await
}
