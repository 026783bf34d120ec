//! Turns etcd's flags into the options of a node.

use crate::flags::{Flags, number};
use crate::peer_hosts::PeerHosts;
use crate::process::Failure;
use crate::urls::Url;
use quorate::{NodeBuilder, NodeOptions};
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

/// How the node starts.
#[derive(Debug)]
pub(crate) struct NodeSettings {
    pub(crate) builder: NodeBuilder,
    /// The addresses of all members in `--initial-cluster`, for a founder. A node that joins has only those of the others.
    pub(crate) members: Vec<String>,
    pub(crate) joins: bool,
    pub(crate) peer_url: Url,
    /// `None` without TLS among the members.
    pub(crate) peer_hosts: Option<PeerHosts>,
}

/// The one URL of a flag. A member has only one address for its peers.
fn single_url(flags: &Flags, flag: &str) -> Result<Option<Url>, Failure> {
    let mut urls = Url::list(flags, flag)?;
    match urls.len() {
        0 | 1 => Ok(urls.pop()),
        _ => {
            Err(Failure::Usage(format!("--{flag} has several URLs, and a quorate member has one")))
        }
    }
}

fn initial_cluster(flags: &Flags) -> Result<Vec<(&str, Url)>, Failure> {
    let mut members: Vec<(&str, Url)> = Vec::new();
    let items = flags.text("initial-cluster").unwrap_or_default().split([',', '\n']);
    for item in items.map(str::trim).filter(|item| !item.is_empty()) {
        let refuse = |why| Failure::Usage(format!("--initial-cluster has {item:?}: {why}"));
        let (name, url) =
            item.split_once('=').ok_or_else(|| refuse("write name=http://host:port"))?;
        if members.iter().any(|(other, _)| *other == name.trim()) {
            return Err(refuse("the name is there twice, and a quorate member has one URL"));
        }
        members.push((name.trim(), Url::parse("initial-cluster", url.trim())?));
    }
    Ok(members)
}

impl NodeSettings {
    pub(crate) fn new(flags: &Flags, client_urls: &[Url]) -> Result<Self, Failure> {
        let name = flags.text("name").unwrap_or("default");
        let data_dir = flags.text("data-dir").map_or_else(|| format!("{name}.etcd"), str::to_owned);
        if Path::new(&data_dir).join("member/snap").exists() {
            return Err(Failure::Usage(format!(
                "{data_dir} has the data of etcd, which quorate cannot open: move the keys with `quorate-etcd copy`, and \
                 use another --data-dir"
            )));
        }
        // To move the log, an operator renames `raft` to `raft.move`.
        let has_data =
            ["raft", "raft.move"].iter().any(|it| Path::new(&data_dir).join(it).exists());
        check_first_start(flags, has_data)?;
        let cluster = initial_cluster(flags)?;
        let listed = cluster.iter().find(|(other, _)| *other == name).map(|(_, url)| url.clone());
        let joins = flags.parsed("initial-cluster-state", "new or existing", |state| {
            ["new", "existing"].iter().position(|it| it.eq_ignore_ascii_case(state))
        })? == Some(1);
        if !cluster.is_empty() && listed.is_none() && !joins {
            return Err(Failure::Usage(format!(
                "--initial-cluster has no member {name:?}: check --name. To join a running group, add --initial-cluster-state existing"
            )));
        }
        let listen = single_url(flags, "listen-peer-urls")?.unwrap_or_else(|| Url::local(2380));
        let peer_url = single_url(flags, "initial-advertise-peer-urls")?
            .or(listed)
            .unwrap_or_else(|| listen.clone());
        let mut urls: Vec<Url> = cluster.into_iter().map(|(_, url)| url).collect();
        if urls.is_empty() {
            urls.push(peer_url.clone());
        }
        if urls.iter().chain([&peer_url]).any(|url| url.is_tls != listen.is_tls) {
            return Err(Failure::Usage(
                "the peer URLs of all members must be http://, or all https://".to_owned(),
            ));
        }
        let advertised = Url::list(flags, "advertise-client-urls")?;
        let advertised = if advertised.is_empty() { client_urls } else { &advertised };
        let heartbeat =
            flags.parsed("heartbeat-interval", "a number of milliseconds", number)?.unwrap_or(100);
        warn_about_elections(flags, heartbeat);
        let mut builder = named_builder(flags, name, &data_dir, joins.then_some(&urls))?
            .client_addresses(advertised.iter().map(Url::to_string))
            .listen(listen.address())
            .advertise(peer_url.address())
            .heartbeat(Duration::from_millis(heartbeat));
        if let Some(bytes @ 1..) =
            flags.parsed("quota-backend-bytes", "a number of bytes", number)?
        {
            builder = builder.quota(bytes);
        }
        let peer_hosts = listen
            .is_tls
            .then(|| PeerHosts::new(flags, &urls, &peer_url, &data_dir))
            .transpose()?;
        if flags.switch("require-auth")? {
            builder = builder.require_auth();
        }
        if flags.text("strict-identities").is_some() && !flags.switch("strict-identities")? {
            return Err(Failure::Usage(
                "identities are always strict: remove --strict-identities".to_owned(),
            ));
        }
        if let Some(file) = flags.text("peer-secret-file") {
            if listen.is_tls {
                return Err(Failure::Usage(
                    "--peer-secret-file replaces certificates: use http:// peer URLs".to_owned(),
                ));
            }
            let tls = quorate::Tls::secret_file(file);
            builder = builder.tls(if flags.switch("peer-secret-optional")? {
                tls.optional()
            } else {
                tls
            });
        } else if let Some(hosts) = &peer_hosts {
            builder = builder.tls(hosts.tls.clone());
        } else if flags.switch("plaintext")? {
            builder = builder.plaintext();
        } else if listen
            .host_name()
            .parse()
            .is_ok_and(|ip: IpAddr| !ip.to_canonical().is_loopback())
        {
            return Err(Failure::Usage(format!(
                "plain text on {listen} would let every host that reaches it act as a member: use https:// with \
                 --peer-cert-file, or allow it with --plaintext"
            )));
        } else {
            builder = builder.shared_loopback();
        }
        let members: Vec<_> = urls
            .iter()
            .map(Url::address)
            .filter(|it| !joins || *it != peer_url.address())
            .collect();
        if members.is_empty() {
            return Err(Failure::Usage(
                "to join a group, --initial-cluster must name one of its other members".to_owned(),
            ));
        }
        Ok(Self { builder: with_history(flags, builder)?, members, joins, peer_url, peer_hosts })
    }
}

/// A builder with the directories and names. They pass through [`NodeOptions`], which refuses a comment or a variable
/// that was left in one of them. `seeds` are the members of a group that the node joins.
fn named_builder(
    flags: &Flags,
    name: &str,
    data_dir: &str,
    seeds: Option<&Vec<Url>>,
) -> Result<NodeBuilder, Failure> {
    let mut options = NodeOptions::default();
    options.data_dir = Some(data_dir.into());
    options.log_dir = flags.text("wal-dir").map(Into::into);
    options.display_name = Some(name.to_owned());
    // The variables that `etcdctl member add` prints have no token, so a node that joins needs none.
    let default_token = seeds.is_none().then_some("etcd-cluster");
    options.group_name = flags.text("initial-cluster-token").or(default_token).map(Into::into);
    options.join = seeds.into_iter().flatten().map(Url::address).collect();
    options.builder().map_err(|error| {
        let data_flag = if flags.text("data-dir").is_some() {
            "--data-dir"
        } else {
            "the directory for --name"
        };
        let text = error.to_string().replacen("`data_dir`", data_flag, 1);
        let text = text.replacen("`log_dir`", "--wal-dir", 1);
        Failure::Usage(text.replacen("`group_name`", "--initial-cluster-token", 1))
    })
}

/// Fails for a new member whose name or directory YAML changes. A member that has stored its data
/// under the changed name has to open it, so it only logs the error.
fn check_first_start(flags: &Flags, has_data: bool) -> Result<(), Failure> {
    if !flags.refused_if_new.is_empty() && !has_data {
        return Err(Failure::Usage(flags.refused_if_new.join("\n")));
    }
    for refusal in &flags.refused_if_new {
        tracing::error!("{refusal}. This member starts only because it has run before");
    }
    Ok(())
}

/// Says what happens instead of `--election-timeout`. The heartbeat is not derived from that flag, because members with
/// different heartbeats refuse each other, and etcd's operators change the flag on one member at a time.
fn warn_about_elections(flags: &Flags, heartbeat_ms: u64) {
    let actual = heartbeat_ms.saturating_mul(5);
    if let Some(wanted) = flags.text("election-timeout").and_then(number).filter(|it| *it != actual)
    {
        tracing::warn!(
            "--election-timeout={wanted} has no effect: a silent leader is replaced after five heartbeats, which is {actual} ms, \
             and a lease lasts at least {} ms. To change that, stop all members, and start them with --heartbeat-interval={}",
            heartbeat_ms.saturating_mul(15),
            (wanted / 5).clamp(20, 10_000)
        );
    }
}

fn with_history(flags: &Flags, builder: NodeBuilder) -> Result<NodeBuilder, Failure> {
    const RETENTION: &str = "auto-compaction-retention";
    let by_revision = flags.parsed("auto-compaction-mode", "periodic or revision", |mode| {
        ["periodic", "revision"].iter().position(|it| it.eq_ignore_ascii_case(mode))
    })? == Some(1);
    if by_revision {
        return Ok(match flags.parsed(RETENTION, "a number of revisions", number)? {
            Some(revisions @ 1..) => builder.keep_revisions(revisions),
            _ => builder.keep_all_history(),
        });
    }
    let time = flags.parsed(
        RETENTION,
        "a number of hours, a time such as 30m or 30d, or 0 to keep all history",
        |text| match number(text) {
            Some(hours) => hours.checked_mul(3600).map(Duration::from_secs),
            // `M` can mean minutes or months.
            None if text.split(|it: char| !it.is_alphabetic()).any(|unit| unit == "M") => None,
            None => humantime::parse_duration(&text.to_ascii_lowercase()).ok(),
        },
    )?;
    Ok(match time.filter(|time| !time.is_zero()) {
        Some(time) => builder.keep_history(time),
        None => builder.keep_all_history(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use quorate::Node;

    fn settings(arguments: &str) -> Result<NodeSettings, Failure> {
        let arguments: Vec<String> = arguments.split(' ').map(str::to_owned).collect();
        NodeSettings::new(&Flags::of_member(&arguments, std::iter::empty())?, &[Url::local(2379)])
    }

    #[test]
    fn etcds_flags_reach_the_builder() {
        let found = settings(
            "--name=b --wal-dir=log --listen-peer-urls=http://0.0.0.0:1 --plaintext --initial-cluster-token=t \
             --initial-cluster=a=http://a:1,b=http://b:1 --initial-cluster-state=existing --heartbeat-interval=50 \
             --quota-backend-bytes=2000000 --auto-compaction-retention=30MIN",
        )
        .unwrap();
        let expected =
            Node::builder("b.etcd").display_name("b").client_addresses(["http://localhost:2379"]);
        let expected = expected
            .log_dir("log")
            .listen("0.0.0.0:1")
            .advertise("b:1")
            .plaintext()
            .group_name("t");
        let expected = expected.heartbeat(Duration::from_millis(50)).quota(2_000_000);
        assert_eq!(
            format!("{:?}", found.builder),
            format!("{:?}", expected.keep_history(Duration::from_secs(1800)))
        );
        assert_eq!((found.joins, found.members), (true, vec!["a:1".to_owned()]));
    }

    #[test]
    fn plain_text_on_loopback_is_open_to_all_users_as_in_etcd() {
        assert!(format!("{:?}", settings("--name=a").unwrap().builder).contains("SharedLoopback"));
    }

    #[test]
    fn contradicting_flags_are_refused_with_the_next_step() {
        for (arguments, text) in [
            ("--initial-cluster=a=http://a:1", "no member \"default\": check --name"),
            ("--initial-cluster=http://a:1", "write name=http://host:port"),
            ("--initial-cluster=default=https://a:1", "must be http://, or all https://"),
            ("--strict-identities=false", "identities are always strict"),
            ("--listen-peer-urls=https://a:1", "needs --peer-trusted-ca-file"),
            ("--auto-compaction-retention=1M", "30m or 30d"),
            ("--auto-compaction-retention=off", "0 to keep all history"),
            ("--data-dir=$HOME/etcd", "--data-dir is \"$HOME/etcd\", which is ambiguous"),
            ("--data-dir=~/etcd", "write the whole path"),
            ("--data-dir=etcd\t#SSD", "a comment"),
            ("--wal-dir=%LOGS%", "--wal-dir is \"%LOGS%\""),
            ("--name=$(POD_NAME)", "the directory for --name is \"$(POD_NAME).etcd\""),
            ("--initial-cluster-token=${TOKEN}", "--initial-cluster-token is"),
            ("--initial-cluster-state=existing", "one of its other members"),
            (
                "--auto-compaction-mode=revision --auto-compaction-retention=1h",
                "a number of revisions",
            ),
        ] {
            let Err(Failure::Usage(error)) = settings(arguments) else { panic!("{arguments}") };
            assert!(error.contains(text), "{error}");
        }
    }
}
