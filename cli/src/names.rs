//! The names that operators have given to a group and to its members.

use quorate::admin::Status;
use quorate::{Client, NodeId, Reason};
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

/// The name in `QUORATE_GROUP_NAME`, unless that is empty.
pub(crate) fn wanted_group() -> Option<String> {
    let name = std::env::var_os("QUORATE_GROUP_NAME")?.to_string_lossy().trim().to_owned();
    (!name.is_empty()).then_some(name)
}

/// Fails if the group of `client` has another name than the wanted one. A group without a name
/// passes, because that is the default of a solo service and of fixed members.
pub(crate) async fn check_group(client: &Client) -> quorate::Result<()> {
    let Some(wanted) = wanted_group() else { return Ok(()) };
    let name = client.admin().group_name().await?;
    if name.is_empty() || name == wanted {
        return Ok(());
    }
    let detail = format!(
        "the endpoints lead to the group {name:?}, and QUORATE_GROUP_NAME is {wanted:?}: correct \
         the endpoints, or that variable"
    );
    Err(Reason::BadOption { detail }.into())
}
