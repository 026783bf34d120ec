//! Finds the fields in which two values of a configuration differ.

use serde_json::Value;
use std::collections::BTreeSet;

/// A side is `None` if it lacks the field.
#[derive(Debug, serde::Serialize)]
pub(super) struct FieldChange {
    /// The path with dots. It is empty for the whole value.
    field: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    old: Option<Value>,
    #[serde(skip_serializing_if = "Option::is_none")]
    new: Option<Value>,
}

impl FieldChange {
    pub(super) fn name(&self) -> &str {
        if self.field.is_empty() { "the value" } else { &self.field }
    }

    /// Leaves the values out, which may be secret.
    pub(super) fn summary(&self) -> String {
        let verb = match (&self.old, &self.new) {
            (None, _) => "adds",
            (_, None) => "removes",
            _ => "changes",
        };
        format!("{verb} {}", self.name())
    }

    pub(super) fn with_values(&self) -> String {
        let values = Vec::from_iter(self.old.iter().chain(&self.new).map(Value::to_string));
        format!("{}: {}", self.summary(), values.join(" -> "))
    }
}

/// A list counts as one field.
pub(super) fn between(old: Option<&Value>, new: Option<&Value>) -> Vec<FieldChange> {
    let (Some(Value::Object(old)), Some(Value::Object(new))) = (old, new) else {
        let whole = || FieldChange { field: String::new(), old: old.cloned(), new: new.cloned() };
        return Vec::from_iter((old != new).then(whole));
    };
    let mut changes = Vec::new();
    for name in BTreeSet::from_iter(old.keys().chain(new.keys())) {
        changes.extend(between(old.get(name), new.get(name)).into_iter().map(|inner| {
            let dot = if inner.field.is_empty() { "" } else { "." };
            FieldChange { field: format!("{name}{dot}{}", inner.field), ..inner }
        }));
    }
    changes
}
