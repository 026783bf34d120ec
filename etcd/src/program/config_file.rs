//! Reads the YAML file of `--config-file`, and names each setting like the flag that it stands for.

use super::yaml::{self, Content, Node};
use crate::text::normal_name;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;

/// The settings by their names. A value is `None` if it is a map, or has one.
type Values = BTreeMap<String, Option<String>>;

#[derive(Debug)]
pub(crate) struct ConfigFile {
    pub(crate) values: Values,
    /// The same settings, with each number and switch as it is spelled in the file. YAML reads `01` as `1`.
    pub(crate) spelled: Values,
    /// The keys whose values have an anchor. Such a key may exist only so that others can refer to it.
    pub(crate) anchored: BTreeSet<String>,
}

impl ConfigFile {
    pub(crate) fn read(path: &str) -> Result<Self, String> {
        let text = quorate::text::read(path).map_err(|error| format!("cannot read it: {error}"))?;
        Self::parse(&text)
    }

    fn parse(text: &str) -> Result<Self, String> {
        let file = yaml::load(text)?;
        Ok(Self {
            values: settings(&file.documents, as_read)?,
            spelled: settings(&file.documents, str::to_owned)?,
            anchored: file.anchored.iter().map(|key| normal_name(key)).collect(),
        })
    }
}

/// Gives the text of a plain scalar that is not null.
type Spelling = fn(&str) -> String;

/// The text of the number or the switch that YAML reads.
fn as_read(plain: &str) -> String {
    let in_base = |prefix, base| i64::from_str_radix(plain.strip_prefix(prefix)?, base).ok();
    match in_base("0x", 16).or(in_base("0o", 8)).or(in_base("", 10)) {
        Some(number) => number.to_string(),
        None if ["True", "TRUE", "False", "FALSE"].contains(&plain) => plain.to_lowercase(),
        None => plain.to_owned(),
    }
}

fn settings(documents: &[Rc<Node>], spelling: Spelling) -> Result<Values, String> {
    let document = match documents {
        [document] if matches!(document.content, Content::Map(_)) => document,
        _ => {
            return Err("it must be one YAML document with lines such as `name: north`".to_owned());
        }
    };
    let mut values = Values::new();
    add_section(&mut values, "", document, spelling)?;
    Ok(values)
}

/// The entries of a map, with those that `<<` merges into it. The map's own keys win, and then the earlier merged ones.
fn entries(map: &Node) -> Result<Vec<(String, &Node)>, String> {
    let Content::Map(own) = &map.content else {
        return Err("`<<` must refer to a map, as in `<<: *common`".to_owned());
    };
    let own = own.iter().map(|(key, value)| (normal_name(key.scalar().unwrap_or_default()), value));
    let (merges, own): (Vec<_>, Vec<_>) = own.partition(|(key, _)| key == "<<");
    let mut known = BTreeSet::from_iter(own.iter().map(|(key, _)| key.clone()));
    let mut all = Vec::from_iter(own.into_iter().map(|(key, value)| (key, &**value)));
    for (_, merged) in merges {
        let maps = match &merged.content {
            Content::List(maps) => maps.as_slice(),
            _ => std::slice::from_ref(merged),
        };
        for map in maps {
            all.extend(entries(map)?.into_iter().filter(|(key, _)| known.insert(key.clone())));
        }
    }
    Ok(all)
}

/// Adds the keys of a map. The flag for a key in a section has the prefix of that section in front.
fn add_section(
    values: &mut Values,
    prefix: &str,
    section: &Node,
    spelling: Spelling,
) -> Result<(), String> {
    for (key, value) in entries(section)? {
        let inner = match (prefix, &*key) {
            (_, "client-transport-security") => Some(""),
            (_, "peer-transport-security") => Some("peer-"),
            (_, "socket-options") => Some("socket-"),
            (_, "discovery-config") | ("discovery-", "client" | "secure" | "auth") => {
                Some("discovery-")
            }
            _ => None,
        };
        if let Some(inner) = inner.filter(|_| matches!(value.content, Content::Map(_))) {
            add_section(values, inner, value, spelling)?;
            continue;
        }
        let name = match (prefix, &*key) {
            ("", "allowed-cn" | "allowed-hostname") => format!("client-cert-{key}"),
            (_, "allowed-cn" | "allowed-hostname") => format!("{prefix}cert-{key}"),
            ("discovery-", "username") => "discovery-user".to_owned(),
            _ => format!("{prefix}{key}"),
        };
        values.insert(name, yaml_text(value, spelling).map(|text| text.trim().to_owned()));
    }
    Ok(())
}

fn yaml_text(value: &Node, spelling: Spelling) -> Option<String> {
    match &value.content {
        Content::Scalar { text, is_plain: false } => Some(text.clone()),
        Content::Scalar { text, .. } if ["~", "null"].contains(&&**text) => Some(String::new()),
        Content::Scalar { text, .. } => Some(spelling(text)),
        Content::List(items) => {
            let texts = items.iter().map(|item| yaml_text(item, spelling));
            Some(texts.collect::<Option<Vec<_>>>()?.join(","))
        }
        Content::Map(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deep_lists_many_aliases_and_repeated_keys_are_refused() {
        let deep = "- ".repeat(20_000) + "1";
        let mut aliases = "a0: &a0 [x,x,x,x,x,x,x,x,x]\n".to_owned();
        for level in 1..=12 {
            let items = vec![format!("*a{}", level - 1); 9].join(",");
            aliases += &format!("a{level}: &a{level} [{items}]\n");
        }
        for (text, cause) in [
            (&*deep, "nests more than 127"),
            (&aliases, "beyond 1572864 bytes"),
            ("name: a\nname: b", "line 2 repeats the key"),
        ] {
            let error = ConfigFile::parse(text).unwrap_err();
            assert!(error.contains(cause), "{error}");
        }
    }
}
