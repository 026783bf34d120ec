//! Finds the fields in which two values of a configuration differ.

use super::document::Document;
use serde::{Serialize, Serializer};
use serde_json::{Value, json};
use std::collections::{BTreeMap, BTreeSet};

/// A float with up to this many digits differs from each other such float.
const FLOAT_DIGITS: usize = f64::DIGITS as usize;

/// A side is JSON, or `None` if it lacks the field.
#[derive(Debug, Serialize)]
pub(super) struct FieldChange {
    /// The path with dots. It is empty for the whole value.
    field: String,
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "as_value")]
    old: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "as_value")]
    new: Option<String>,
    /// Set if the change is the order of an object's fields.
    #[serde(skip_serializing_if = "Option::is_none")]
    order: Option<Reordering>,
}

/// The names of the fields that both sides have.
#[derive(Debug, Serialize)]
struct Reordering {
    old: Vec<String>,
    new: Vec<String>,
}

fn as_value<S: Serializer>(json: &Option<String>, to: S) -> Result<S::Ok, S::Error> {
    json.as_deref().and_then(|json| serde_json::from_str::<Value>(json).ok()).serialize(to)
}

impl FieldChange {
    fn whole(old: Option<&Document>, new: Option<&Document>) -> Self {
        let [old, new] = [old, new].map(|side| side.map(Document::to_string));
        Self { field: String::new(), old, new, order: None }
    }

    /// Leaves the values out, which may be secret.
    pub(super) fn summary(&self) -> String {
        let verb = match (&self.old, &self.new) {
            _ if self.order.is_some() => "reorders",
            (None, _) => "adds",
            (_, None) => "removes",
            _ => "changes",
        };
        format!("{verb} {}", if self.field.is_empty() { "the value" } else { &self.field })
    }

    pub(super) fn with_values(&self) -> String {
        let values = match &self.order {
            Some(Reordering { old, new }) => vec![json!(old).to_string(), json!(new).to_string()],
            None => self.old.iter().chain(&self.new).cloned().collect(),
        };
        format!("{}: {}", self.summary(), values.join(" -> "))
    }
}

/// A list counts as one field.
pub(super) fn between(old: Option<&Document>, new: Option<&Document>) -> Vec<FieldChange> {
    match (old, new) {
        (Some(Document::Object(before)), Some(Document::Object(after))) => {
            let mut changes = in_fields(before, after);
            let order = reordering(before, after);
            if order.is_some() {
                changes.push(FieldChange { order, ..FieldChange::whole(old, new) });
            }
            changes
        }
        (Some(old), Some(new)) if is_same(old, new) => Vec::new(),
        _ => vec![FieldChange::whole(old, new)],
    }
}

type Fields = [(String, Document)];

fn by_name(fields: &Fields) -> BTreeMap<&String, &Document> {
    fields.iter().map(|(name, part)| (name, part)).collect()
}

fn in_fields(old: &Fields, new: &Fields) -> Vec<FieldChange> {
    let [old, new] = [old, new].map(by_name);
    let mut changes = Vec::new();
    for name in BTreeSet::from_iter(old.keys().chain(new.keys())) {
        for inner in between(old.get(name).copied(), new.get(name).copied()) {
            let dot = if inner.field.is_empty() { "" } else { "." };
            changes.push(FieldChange { field: format!("{name}{dot}{}", inner.field), ..inner });
        }
    }
    changes
}

fn reordering(old: &Fields, new: &Fields) -> Option<Reordering> {
    let shared = |side: &Fields, other: &Fields| {
        let other = by_name(other);
        let names = side.iter().map(|(name, _)| name);
        Vec::from_iter(names.filter(|name| other.contains_key(name)).cloned())
    };
    let order = Reordering { old: shared(old, new), new: shared(new, old) };
    (order.old != order.new).then_some(order)
}

fn is_same(old: &Document, new: &Document) -> bool {
    match (old, new) {
        (Document::Scalar(old), Document::Scalar(new)) => {
            old == new || short_float(old).is_some_and(|old| Some(old) == short_float(new))
        }
        (Document::List(old), Document::List(new)) => {
            old.len() == new.len() && old.iter().zip(new).all(|(old, new)| is_same(old, new))
        }
        (Document::Object(old), Document::Object(new)) => {
            old.len() == new.len()
                && old.iter().zip(new).all(|(old, new)| old.0 == new.0 && is_same(&old.1, &new.1))
        }
        _ => false,
    }
}

/// `1e3` and `1000.0` are one number. Longer numbers could be equal only after rounding.
fn short_float(json: &str) -> Option<f64> {
    let digits = json.split(['e', 'E']).next()?.trim_matches(['-', '0', '.']);
    if !json.contains(['.', 'e', 'E']) || digits.len() > FLOAT_DIGITS {
        return None;
    }
    json.parse().ok()
}
