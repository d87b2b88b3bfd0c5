//! The schedules: functions that drive a cluster through requests and faults, and check it.
//!
//! There are two kinds. [`random`], [`joining`], [`outages`], [`clocks`], [`cluster_ids`] and
//! [`two_clusters`] draw their faults at random, to find bugs that no one has thought of. But a bug
//! that needs five events in an exact order is too rare for that. So [`deletes`], [`first_copy`],
//! [`membership`] and [`readiness`] script known dangers step by step, and leave only details such
//! as the delays of messages to the seed.

pub mod clocks;
pub mod cluster_ids;
pub mod deletes;
pub mod first_copy;
pub mod joining;
pub mod membership;
pub mod outages;
pub mod random;
pub mod readiness;
pub mod two_clusters;

use super::cluster::Cluster;
use super::machine::Storage;
use crate::network::NodeIndex;

// The nodes of a scripted schedule, in the order in which they are added. These are also their
// addresses.
const A: NodeIndex = 0;
const B: NodeIndex = 1;
const C: NodeIndex = 2;
const D: NodeIndex = 3;

/// Which nodes of a cluster have a data directory.
#[derive(Clone, Copy)]
enum StorageMix {
    AllDurable,
    Mixed,
    AllInMemory,
}

impl StorageMix {
    fn draw(cluster: &mut Cluster) -> Self {
        cluster.net.pick(&[StorageMix::AllDurable, StorageMix::Mixed, StorageMix::AllInMemory])
    }

    /// Chooses the storage of one node.
    fn choose(self, cluster: &mut Cluster) -> Storage {
        match self {
            StorageMix::AllDurable => Storage::Durable,
            StorageMix::Mixed => cluster.net.pick(&[Storage::Durable, Storage::InMemory]),
            StorageMix::AllInMemory => Storage::InMemory,
        }
    }
}
