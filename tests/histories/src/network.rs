//! The hosts of a scenario: a network namespace for each, with a firewall, on one bridge.

use crate::system::run;
use std::fmt;
use std::process::Command;

/// The address of the bridge, at which the hosts reach the anchor's store.
pub(crate) const STORE: &str = "10.77.0.254";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Host(u8);

/// Three of them have a member. The fourth is for the next new member.
pub(crate) const MEMBER_HOSTS: [Host; 4] = [Host(1), Host(2), Host(3), Host(4)];
pub(crate) const CLIENT_HOST: Host = Host(5);

pub(crate) fn hosts() -> impl Iterator<Item = Host> {
    MEMBER_HOSTS.into_iter().chain([CLIENT_HOST])
}

pub(crate) fn create() {
    ip("link add net type bridge");
    ip(&format!("address add {STORE}/24 dev net"));
    ip("link set net up");
    ip("link set lo up");
    for host in hosts() {
        ip(&format!("netns add {host}"));
        ip(&format!("link add {host} type veth peer name eth0 netns {host}"));
        ip(&format!("link set {host} master net up"));
        ip(&format!("-netns {host} address add {}/24 dev eth0", host.ip()));
        ip(&format!("-netns {host} link set eth0 up"));
        ip(&format!("-netns {host} link set lo up"));
    }
}

fn ip(arguments: &str) {
    run(Command::new("ip").args(arguments.split(' ')));
}

impl Host {
    pub(crate) fn ip(self) -> String {
        format!("10.77.0.{}", self.0)
    }

    pub(crate) fn address(self) -> String {
        format!("{}:7401", self.ip())
    }

    /// A command that runs the program in its next argument on this host, under the same process id.
    pub(crate) fn enter(self) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/run/netns/{self}"));
        command
    }

    /// Drops the packets from and to these addresses, until `heal`.
    pub(crate) fn block(self, from: &[String], to: &[String]) {
        let mut rules = "table ip partition {\n".to_owned();
        for (hook, field, addresses) in [("input", "saddr", from), ("output", "daddr", to)] {
            rules += &format!("chain {hook} {{ type filter hook {hook} priority 0;\n");
            for address in addresses {
                rules += &format!("ip {field} {address} drop\n");
            }
            rules += "}\n";
        }
        run(self.enter().arg("nft").arg(rules + "}"));
    }

    pub(crate) fn heal(self) {
        run(self.enter().args(["nft", "delete table ip partition"]));
    }
}

impl fmt::Display for Host {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "host{}", self.0)
    }
}
