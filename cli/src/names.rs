//! The names that operators have given to a group and to its members.

use quorate::{Client, NodeId, Status};
use std::collections::BTreeMap;

/// The names of the members that have one.
#[derive(Debug)]
pub(crate) struct Names(BTreeMap<NodeId, String>);

impl Names {
    /// A member knows its own name best. The others remember the name of a member that is down, until they restart.
    pub(crate) fn of<'a>(statuses: impl IntoIterator<Item = &'a Status>) -> Self {
        let mut names = BTreeMap::new();
        for status in statuses {
            for profile in status.profiles.iter().filter(|profile| !profile.name.is_empty()) {
                if profile.id == status.id || !names.contains_key(&profile.id) {
                    names.insert(profile.id, profile.name.clone());
                }
            }
        }
        Self(names)
    }

    pub(crate) fn get(&self, id: NodeId) -> Option<&str> {
        self.0.get(&id).map(String::as_str)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

/// Whether the member knows the request for the name of the group.
pub(crate) fn tells_group_name(status: &Status) -> bool {
    !["0.1.0", "0.1.1"].contains(&status.version.as_str())
}

/// Asks the member that has answered with `status`. `None` if the group has no name, or the member does not tell it.
pub(crate) async fn of_group(client: &Client, status: &Status) -> Option<String> {
    if !tells_group_name(status) {
        return None;
    }
    client.group_name().await.ok().filter(|name| !name.is_empty())
}
