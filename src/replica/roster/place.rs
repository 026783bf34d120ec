//! Where a replica runs. Replicas in one zone can fail together, and so can replicas on one host.

use crate::api::locate::ReplicaPresence;
use crate::util::vec_map::VecSet;

/// The names of a replica's zone and host. Replicas without a name count as sharing the empty one.
#[derive(Clone, Debug, Default)]
pub(crate) struct Place([String; 2]);

/// The index of the zone in a [`Place`], and in the arrays that its methods return.
pub(crate) const ZONE: usize = 0;
/// The same for the host. Arrays compare by their first element first, so zones matter more.
pub(crate) const HOST: usize = 1;

impl Place {
    pub(crate) fn of(report: Option<&ReplicaPresence>) -> Self {
        let names = report.map(|it| [it.options.zone.clone(), it.details.host.clone()]);
        Self(names.unwrap_or_default())
    }

    /// The name of the [`ZONE`] or the [`HOST`].
    pub(crate) fn name(&self, scope: usize) -> &str {
        &self.0[scope]
    }

    /// How many of `places` are in this zone, and how many are on this host.
    pub(crate) fn neighbours(&self, places: &[Self]) -> [usize; 2] {
        [ZONE, HOST].map(|scope| places.iter().filter(|it| it.0[scope] == self.0[scope]).count())
    }

    /// How many different zones and hosts `places` have.
    pub(crate) fn distinct(places: &[Self]) -> [usize; 2] {
        [ZONE, HOST].map(|scope| {
            let names: VecSet<&str> = places.iter().map(|it| it.name(scope)).collect();
            names.len()
        })
    }
}
