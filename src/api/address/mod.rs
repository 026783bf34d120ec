//! Parses and compares the `host:port` addresses that applications pass. Every unambiguous spelling is accepted.
//!
//! ```text
//! "http://a:7401/, b:7401"   ── parse_list() ──▶ "a:7401", "b:7401"   stored, shown, sent and connected to
//!                                                      │ canonical()
//!                                                      ▼
//!                                                compared and sorted
//! ```
//!
//! Invariants
//! - Parsing removes only white space, a scheme and a final slash, and keeps the spelling of host and port.
//!   Otherwise the result could differ from the address that an existing group has stored. Also, an application that
//!   searches the list of members for its own address would not find it.
//! - Addresses are compared in canonical form (lower-case names, IP addresses in standard notation), never as typed.
//! - No name is resolved here, so an invalid address is refused at once.
//! - An error message quotes the address, but leaves out the user name, password and path of a URL, which may be
//!   secret.

use crate::error::Reason;
use crate::util::erased::sort_by;
use std::borrow::Cow;
use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The URL schemes that may precede `host:port`. The parser ignores them: `https` does not enable encryption.
const SCHEMES: &[&str] = &["http", "https", "tcp", "tls"];
/// The maximum length of a host name, in bytes.
const NAME_BYTES_MAX: usize = 253;
/// The maximum length of a label (a part of a host name between two dots), in bytes.
const LABEL_BYTES_MAX: usize = 63;
/// The maximum number of characters of an address that an error quotes.
const QUOTED_MAX: usize = 100;
/// The advice that an error gives if it cannot suggest a corrected form of the typed address.
const EXAMPLE: &str = "write host:port, like 127.0.0.1:7401";
const V6_EXAMPLE: &str = "write an IPv6 address like [::1]:7401, and others like 127.0.0.1:7401";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Host<'a> {
    Ip(IpAddr),
    /// A link-local address with its network interface.
    Scoped(Ipv6Addr, &'a str),
    Name(&'a str),
}

/// Writes the canonical form.
impl fmt::Display for Host<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Ip(ip) => match ip.to_canonical() {
                IpAddr::V4(ip) => write!(f, "{ip}"),
                IpAddr::V6(ip) => write!(f, "[{ip}]"),
            },
            Self::Scoped(ip, interface) => write!(f, "[{ip}%{interface}]"),
            // A dot at the end marks a fully qualified name, which is the same host.
            Self::Name(name) => f.write_str(&name.trim_suffix('.').to_ascii_lowercase()),
        }
    }
}

/// Returns all addresses in `typed`. Each string may contain several addresses, separated by commas, semicolons or
/// white space. If `typed` is an empty slice, the result is an empty list.
///
/// # Errors
/// If a string contains anything other than addresses, or all strings are empty.
pub(crate) fn parse_list<A: AsRef<str>>(typed: &[A]) -> Result<Vec<String>, Reason> {
    let mut found = Vec::new();
    for typed in typed {
        found.extend(parse_text(typed.as_ref())?);
    }
    match typed.first() {
        Some(typed) if found.is_empty() => {
            Err(bad_address(typed.as_ref(), &format!("has no address: {EXAMPLE}")))
        }
        _ => Ok(found),
    }
}

/// Returns the address in `typed`. Fails unless `typed` contains exactly one address.
pub(crate) fn parse_one(typed: &str) -> Result<String, Reason> {
    let mut found = parse_list(&[typed])?;
    match found.len() {
        1 => Ok(found.remove(0)),
        several => {
            Err(bad_address(typed, &format!("has {several} addresses, and one is needed here")))
        }
    }
}

/// Refuses port 0 and wildcard hosts such as 0.0.0.0. A node can listen on such an address, but other nodes cannot
/// connect to it.
pub(crate) fn check_reachable(address: &str) -> Result<(), Reason> {
    let (host, port) = parse(address).map_err(|why| bad_address(address, &why))?;
    let is_any = match host {
        Host::Ip(ip) => ip.to_canonical().is_unspecified(),
        Host::Scoped(ip, _) => ip.is_unspecified(),
        Host::Name(_) => false,
    };
    let what = match port {
        0 => "any free port",
        _ if is_any => "all addresses of a host",
        _ => return Ok(()),
    };
    Err(bad_address(
        address,
        &format!(
            "stands for {what}, where a node can listen and others cannot connect to it: name one address, this node's own with advertise()"
        ),
    ))
}

/// Returns the canonical form of an address. A string that is not an address is returned unchanged. An example is the
/// empty string, which is the address of a member that listens on no port.
pub(crate) fn canonical(address: &str) -> Cow<'_, str> {
    match parse(address) {
        Ok((host, port)) => Cow::Owned(format!("{host}:{port}")),
        // A stored address may still have a scheme or quotes, because 0.1.0 stored it as it was typed.
        Err(_) => match parse_one(address.trim().trim_matches(['"', '\''])) {
            Ok(clean) if clean != address => Cow::Owned(canonical(&clean).into_owned()),
            _ => Cow::Borrowed(address),
        },
    }
}

/// Returns the canonical form of each address in `list`. Also replaces `localhost:port` by `127.0.0.1:port`, unless the
/// list already contains `127.0.0.1:port`.
pub(crate) fn canonical_list<A: AsRef<str>>(list: &[A]) -> Vec<String> {
    let found: Vec<String> =
        list.iter().map(|address| canonical(address.as_ref()).into_owned()).collect();
    let on_ipv4 = |it: &String| on_loopback(it, "127.0.0.1").filter(|local| !found.contains(local));
    found.iter().map(|it| on_ipv4(it).unwrap_or_else(|| it.clone())).collect()
}

/// Sorts items by the canonical forms of their addresses.
pub(crate) fn sort<T>(items: &mut Vec<T>, address: impl Fn(&T) -> &str) {
    let found = canonical_list(&items.iter().map(address).collect::<Vec<_>>());
    let mut sorted: Vec<(String, T)> = found.into_iter().zip(items.drain(..)).collect();
    sort_by(&mut sorted, |(one, _), (other, _)| one.cmp(other));
    items.extend(sorted.into_iter().map(|(_, item)| item));
}

/// Whether both lists have the same addresses, in any order.
pub(crate) fn is_same_list<A: AsRef<str>, B: AsRef<str>>(one: &[A], other: &[B]) -> bool {
    let (mut one, mut other) = (canonical_list(one), canonical_list(other));
    sort_by(&mut one, Ord::cmp);
    sort_by(&mut other, Ord::cmp);
    one == other
}

/// Whether both addresses lead to the same process. `localhost` counts as 127.0.0.1.
pub(crate) fn is_same(one: &str, other: &str) -> bool {
    canonical_list(&[one]) == canonical_list(&[other])
}

/// Returns the position of `address` in `list`. If no entry has the same canonical form, `localhost` counts as equal to
/// 127.0.0.1 and \[::1\] with the same port. Returns `None` if several entries match in this looser way.
pub(crate) fn position_in<A: AsRef<str>>(list: &[A], address: &str) -> Option<usize> {
    let own = canonical(address);
    let found: Vec<Cow<'_, str>> = list.iter().map(|address| canonical(address.as_ref())).collect();
    found.iter().position(|it| *it == own).or_else(|| {
        let is_local = |local: &str, other: &str| {
            ["127.0.0.1", "[::1]"].iter().any(|ip| on_loopback(local, ip).as_deref() == Some(other))
        };
        let mut local = (0..found.len())
            .filter(|at| is_local(&found[*at], &own) || is_local(&own, &found[*at]));
        local.next().filter(|_| local.next().is_none())
    })
}

/// Replaces `localhost` in an address by `ip`. Returns `None` if the host is not `localhost`.
fn on_loopback(meaning: &str, ip: &str) -> Option<String> {
    Some(format!("{ip}:{}", meaning.strip_prefix("localhost:")?))
}

/// Whether the host is a loopback IP address or `localhost`. Other names count as not loopback, without a lookup.
pub(crate) fn is_loopback(address: &str) -> bool {
    match parse(&canonical(address)) {
        Ok((Host::Ip(ip), _)) => ip.is_loopback(),
        Ok((Host::Name(name), _)) => name == "localhost",
        _ => false,
    }
}

/// Splits an address into host and port.
///
/// # Errors
/// The error message says what is wrong with the address, and what to write instead.
pub(crate) fn parse(address: &str) -> Result<(Host<'_>, u16), String> {
    if address.is_empty() {
        return Err(format!("is empty: {EXAMPLE}"));
    }
    if address.bytes().all(|byte| byte.is_ascii_digit()) {
        return Err(format!("has no host: {EXAMPLE}"));
    }
    let (host, port) = match address.strip_prefix('[') {
        Some(rest) => {
            let (ip, port) =
                rest.split_once(']').ok_or_else(|| format!("has one bracket: {V6_EXAMPLE}"))?;
            let host = ipv6(ip)
                .ok_or_else(|| format!("has no IPv6 address between its brackets: {V6_EXAMPLE}"))?;
            match port.strip_prefix(':') {
                Some(port) => (host, port),
                None if port.is_empty() => (host, ""),
                None => return Err(format!("has no colon behind its brackets: {V6_EXAMPLE}")),
            }
        }
        None => {
            let (host, port) = address.rsplit_once(':').unwrap_or((address, ""));
            // `::1:7401` also parses as an IPv6 address without a port. Treat the last part as the port, as the
            // operating system does.
            match (ipv6(host), ipv6(address)) {
                (Some(host), _) => (host, port),
                (None, Some(host)) => (host, ""),
                (None, None) if host.contains(':') => {
                    return Err(format!("has too many colons: {V6_EXAMPLE}"));
                }
                (None, None) => (name_or_ipv4(host, port)?, port),
            }
        }
    };
    match port.parse() {
        Ok(port) => Ok((host, port)),
        Err(_) if port.is_empty() => Err(format!("has no port: write {host}:7401")),
        Err(_) => Err(format!("has no port from 1 to 65535 at its end: write it like {host}:7401")),
    }
}

fn ipv6(host: &str) -> Option<Host<'_>> {
    match host.split_once('%') {
        Some((ip, interface)) => {
            let is_name = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
            let is_named = !interface.is_empty() && interface.bytes().all(is_name);
            ip.parse().ok().filter(|_| is_named).map(|ip| Host::Scoped(ip, interface))
        }
        None => host.parse().ok().map(|ip: Ipv6Addr| Host::Ip(ip.into())),
    }
}

/// Parses a host that contains no colon.
fn name_or_ipv4<'a>(host: &'a str, port: &str) -> Result<Host<'a>, String> {
    if host.is_empty() || host == "*" {
        return Err(format!(
            "has no host: {EXAMPLE}, or 0.0.0.0:{port} to listen at all addresses"
        ));
    }
    if host.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        return ipv4(host).map(|ip| Host::Ip(ip.into()));
    }
    let is_part = |char: char| char.is_ascii_alphanumeric() || "-_.".contains(char);
    if let Some(char) = host.chars().find(|char| !is_part(*char)) {
        let next = if char.is_alphabetic() {
            "write it as the domain name system does, beginning with xn--".to_owned()
        } else {
            EXAMPLE.to_owned()
        };
        return Err(format!("has {char:?}, which no host name has: {next}"));
    }
    let mut labels = host.trim_suffix('.').split('.');
    if host.len() > NAME_BYTES_MAX + 1
        || labels.any(|label| label.is_empty() || label.len() > LABEL_BYTES_MAX)
    {
        return Err(format!(
            "has no host name, which has 1 to 63 characters between dots: {EXAMPLE}"
        ));
    }
    Ok(Host::Name(host))
}

/// Parses an IPv4 address as the operating system does: if there are fewer than four numbers, the last number stands
/// for all remaining bytes. So `127.1` is 127.0.0.1.
fn ipv4(host: &str) -> Result<Ipv4Addr, String> {
    // `0` is a common short form of 0.0.0.0.
    if host == "0" {
        return Ok(Ipv4Addr::UNSPECIFIED);
    }
    let none = "has no IPv4 address, which is four numbers up to 255: write it like 127.0.0.1:7401";
    let mut numbers = Vec::new();
    for part in host.split('.') {
        let number: u32 = part.parse().map_err(|_| none.to_owned())?;
        // Refuse a number like `010`: some programs read it as octal, others as decimal. Up to 7, both agree.
        if part.len() > 1 && part.starts_with('0') && number > 7 {
            return Err(format!("has a zero in front of a number: write {number} for {part}"));
        }
        numbers.push(number);
    }
    let (last, first) = numbers.split_last().expect("a text has at least one part");
    let bits = 32_usize.saturating_sub(8 * first.len());
    let is_whole = (1..=3).contains(&first.len())
        && first.iter().all(|number| *number < 256)
        && u64::from(*last) >> bits == 0
        // Refuse `10.0.0`: the system reads it as 10.0.0.0, but the user has probably left out the last number.
        && (first.len() == 3 || *last > 0);
    if !is_whole {
        return Err(none.to_owned());
    }
    let first = first.iter().zip([24, 16, 8]).map(|(number, shift)| number << shift);
    Ok(first.fold(*last, |ip, number| ip | number).into())
}

/// Returns the addresses in a string, without their schemes.
fn parse_text(typed: &str) -> Result<Vec<String>, Reason> {
    if let Some((_, rest)) = typed.rsplit_once('@') {
        let next = "has a user name or password, which no member asks for: write host:port only";
        return Err(bad_address(&format!("…@{rest}"), next));
    }
    let items = typed.split(|char: char| char.is_whitespace() || char == ',' || char == ';');
    let items = items.filter(|item| !item.is_empty());
    items.map(|item| without_scheme(item).map(Cow::into_owned)).collect()
}

/// Removes the scheme and the final slash of a URL.
fn without_scheme(typed: &str) -> Result<Cow<'_, str>, Reason> {
    let (scheme, rest) =
        typed.split_once("://").map_or((None, typed), |(it, rest)| (Some(it), rest));
    if let Some(scheme) = scheme
        && !SCHEMES.iter().any(|known| scheme.eq_ignore_ascii_case(known))
    {
        return Err(bad_address(
            typed,
            &format!("begins with {scheme}://, which is not used here: {EXAMPLE}"),
        ));
    }
    let address = rest.trim_end_matches('/');
    if address.contains(['/', '?', '#']) {
        return Err(bad_address(typed, &format!("has a path: {EXAMPLE}")));
    }
    // A URL escapes the `%` between an IPv6 address and its network interface as `%25`.
    let address = match address.split_once("%25") {
        Some((ip, interface)) if scheme.is_some() => Cow::Owned(format!("{ip}%{interface}")),
        _ => Cow::Borrowed(address),
    };
    match parse(&address) {
        Ok(_) => Ok(address),
        Err(why) => Err(bad_address(typed, &why)),
    }
}

/// Builds a `BadAddress` error that quotes `typed`. The quote leaves out the path and query of a URL, because they may
/// contain a secret.
fn bad_address(typed: &str, why: &str) -> Reason {
    let from = typed.find("://").map_or(0, |at| at + 3);
    let until = typed[from..].find(['/', '?', '#']).map_or(typed.len(), |at| from + at + 1);
    let mut quoted: String = typed[..until].chars().take(QUOTED_MAX).collect();
    if quoted.len() < typed.len() {
        quoted.push('…');
    }
    Reason::BadAddress { detail: format!("{quoted:?} {why}") }
}

#[cfg(test)]
mod tests;
