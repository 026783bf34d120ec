//! Reads the YAML file of `--config-file`, and names each setting like the flag that it stands for.

use crate::text::normal_name;
use std::collections::{BTreeMap, BTreeSet};
use yaml_rust2::parser::{MarkedEventReceiver, Parser};
use yaml_rust2::scanner::{Marker, TScalarStyle};
use yaml_rust2::{Event, Yaml, YamlLoader};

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
        let not_yaml = |error| format!("it is not YAML: {error}");
        let values = settings(&YamlLoader::load_from_str(text).map_err(not_yaml)?)?;
        let mut literal = LiteralLoader::default();
        Parser::new_from_str(text).load(&mut literal, true).map_err(not_yaml)?;
        Ok(Self {
            values,
            spelled: settings(literal.loader.documents())?,
            anchored: literal.anchored,
        })
    }
}

/// Loads each scalar but null as a text, and notes the anchors.
#[derive(Default)]
struct LiteralLoader {
    loader: YamlLoader,
    last_scalar: String,
    anchored: BTreeSet<String>,
}

impl MarkedEventReceiver for LiteralLoader {
    fn on_event(&mut self, mut event: Event, mark: Marker) {
        if let Event::Scalar(_, _, 1.., _)
        | Event::MappingStart(1.., _)
        | Event::SequenceStart(1.., _) = event
        {
            self.anchored.insert(normal_name(&self.last_scalar));
        }
        if let Event::Scalar(text, style, ..) = &mut event
            && !Yaml::from_str(text).is_null()
        {
            self.last_scalar.clone_from(text);
            *style = TScalarStyle::DoubleQuoted;
        }
        self.loader.on_event(event, mark);
    }
}

fn settings(documents: &[Yaml]) -> Result<Values, String> {
    let [document @ Yaml::Hash(_)] = documents else {
        return Err("it must be one YAML document with lines such as `name: north`".to_owned());
    };
    let mut values = Values::new();
    add_section(&mut values, "", document)?;
    Ok(values)
}

/// The entries of a map, with those that `<<` merges into it. The map's own keys win, and then the earlier merged ones.
fn entries(map: &Yaml) -> Result<Vec<(String, &Yaml)>, String> {
    let own = map.as_hash().ok_or("`<<` must refer to a map, as in `<<: *common`")?;
    let own =
        own.iter().map(|(key, value)| (normal_name(&yaml_text(key).unwrap_or_default()), value));
    let (merges, mut all): (Vec<_>, Vec<_>) = own.partition(|(key, _)| key == "<<");
    for (_, merged) in merges {
        for map in merged.as_vec().map_or(std::slice::from_ref(merged), Vec::as_slice) {
            let mut further = entries(map)?;
            further.retain(|(key, _)| all.iter().all(|(known, _)| known != key));
            all.extend(further);
        }
    }
    Ok(all)
}

/// Adds the keys of a map. The flag for a key in a section has the prefix of that section in front.
fn add_section(values: &mut Values, prefix: &str, section: &Yaml) -> Result<(), String> {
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
        if let Some(inner) = inner.filter(|_| value.is_hash()) {
            add_section(values, inner, value)?;
            continue;
        }
        let name = match (prefix, &*key) {
            ("", "allowed-cn" | "allowed-hostname") => format!("client-cert-{key}"),
            (_, "allowed-cn" | "allowed-hostname") => format!("{prefix}cert-{key}"),
            ("discovery-", "username") => "discovery-user".to_owned(),
            _ => format!("{prefix}{key}"),
        };
        values.insert(name, yaml_text(value).map(|text| text.trim().to_owned()));
    }
    Ok(())
}

fn yaml_text(value: &Yaml) -> Option<String> {
    match value {
        Yaml::String(text) | Yaml::Real(text) => Some(text.clone()),
        Yaml::Integer(number) => Some(number.to_string()),
        Yaml::Boolean(switch) => Some(switch.to_string()),
        Yaml::Null => Some(String::new()),
        Yaml::Array(items) => {
            Some(items.iter().map(yaml_text).collect::<Option<Vec<_>>>()?.join(","))
        }
        Yaml::Hash(_) | Yaml::Alias(_) | Yaml::BadValue => None,
    }
}
