//! A member of the cluster: its addresses, and the node that has answered there.

/// A node that this node has a link to.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Member {
    /// Where the node can be reached, the preferred address first. Never empty.
    pub addresses: Vec<String>,
    /// The id of the node, which is the only one that is meant; `None`: anyone at the address.
    pub id: Option<u64>,
    /// Whether its data survives a restart. Where no node has answered yet, one may have old data.
    pub is_durable: bool,
    /// The address that a person has typed, now or for an earlier run.
    pub named: Option<String>,
    /// Whether nobody is expected at the address: it stands for a service, only this node itself
    /// has answered there so far, or who was there was forgotten.
    pub is_idle: bool,
    /// Whether another node answers at its address.
    pub is_replaced: bool,
    /// Whether it, or at a service another node, has answered this run of the program.
    pub has_answered: bool,
    /// Its hybrid clock when it was last met by this run.
    pub clock: u64,
    /// Whether it lacked data then: see [`Introduction::seeks_data`].
    ///
    /// [`Introduction::seeks_data`]: super::hello::Introduction::seeks_data
    pub seeks_data: bool,
}

/// What a node with a data directory remembers of its cluster after a restart.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Remembered {
    /// The nodes that may hold data, each with its preferred address only.
    pub members: Vec<Member>,
    /// The banned node ids.
    pub bans: Vec<u64>,
    /// Up to this hybrid time, this node has agreed that tombstones may go: see
    /// [`crate::replication::stability`].
    pub settled: u64,
    /// Whether the node has begun without data, and nobody has given it any yet.
    pub lacks_data: bool,
}

impl Member {
    /// An address that a person has typed.
    pub fn named(address: &str) -> Self {
        let (addresses, named) = (vec![address.into()], Some(address.into()));
        Member { addresses, named, is_durable: true, ..Member::default() }
    }

    /// Whether this is one of its addresses.
    pub fn is_at(&self, address: &str) -> bool {
        self.addresses.iter().any(|known| known == address)
    }

    /// Whether this is an address where no node has answered yet.
    pub fn is_unmet(&self) -> bool {
        self.id.is_none() && !self.is_idle
    }

    /// Adds an address, which is tried after the others.
    pub fn add_address(&mut self, address: &str) {
        if !self.is_at(address) {
            self.addresses.push(address.into());
        }
    }

    /// Makes the address that a person has typed a member of its own, which accepts any node. This
    /// node may have left that address. If it still answers there, the two become one again.
    pub fn part(&mut self, is_idle: bool) -> Option<Member> {
        let typed = self.named.take_if(|typed| *typed != self.addresses[0])?;
        self.addresses.retain(|known| *known != typed);
        Some(Member { is_idle, is_durable: false, ..Member::named(&typed) })
    }

    /// The member as it is stored. `None` while its node id is unknown.
    pub fn stored(&self) -> Option<Member> {
        let Member { id, is_durable, .. } = *self;
        let (addresses, named) = (vec![self.addresses[0].clone()], self.named.clone());
        id.map(|_| Member { addresses, id, is_durable, named, ..Member::default() })
    }
}
