//! The names that operators have given to a group and to its members.

use quorate::admin::Status;
use quorate::{Client, NodeId};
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

/// `None` if the group has no name, or the member does not tell it.
pub(crate) async fn of_group(client: &Client) -> Option<String> {
    client.admin().group_name().await.ok().filter(|name| !name.is_empty())
}
