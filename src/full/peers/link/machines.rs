//! Which of the machines behind a host name have answered a link.
//!
//! Two new nodes start with `--peer db`, a name that lists both of them and the stopped node A,
//! which has all the data. The new nodes find each other, but they must not conclude that the
//! cluster is empty. So the link to a name remembers which of its IP addresses have answered, and
//! an empty node waits for the rest.

use std::collections::BTreeSet;
use std::net::SocketAddr;

/// The IP addresses behind the name that a link dials.
#[derive(Debug, Default)]
pub(in crate::peers) struct Machines {
    /// The addresses that the name had at the last connection. The one that accepted is first.
    listed: Vec<SocketAddr>,
    answered: BTreeSet<SocketAddr>,
}

impl Machines {
    /// Records a connection to the first of `listed`, which are all of one address family.
    pub(in crate::peers) fn record_dial(&mut self, listed: Vec<SocketAddr>) {
        // A link takes turns with both families, so keep the answers of the other one.
        let is_ipv4 = listed.first().is_some_and(SocketAddr::is_ipv4);
        self.answered.retain(|address| address.is_ipv4() != is_ipv4 || listed.contains(address));
        self.listed = listed;
    }

    /// Records that a node of this cluster has answered on the last connection.
    pub(in crate::peers) fn record_answer(&mut self) {
        self.answered.extend(self.listed.first());
    }

    /// Returns whether the name stands for several machines.
    pub(super) fn are_several(&self) -> bool {
        self.listed.len() > 1
    }

    /// Returns the addresses that have never answered, if the name has several.
    pub(super) fn unanswered(&self) -> Vec<SocketAddr> {
        if !self.are_several() {
            return Vec::new();
        }
        let mut unanswered = self.listed.clone();
        unanswered.retain(|address| !self.answered.contains(address));
        unanswered.sort();
        unanswered
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn addresses(texts: &[&str]) -> Vec<SocketAddr> {
        texts.iter().map(|text| text.parse().expect("an address")).collect()
    }

    #[test]
    fn an_address_is_awaited_until_it_answers_or_leaves_the_name() {
        let [a, b, c] = ["192.0.2.1:1", "192.0.2.2:1", "192.0.2.3:1"];
        let mut machines = Machines::default();

        machines.record_dial(addresses(&[b, a, c]));
        machines.record_answer();
        assert_eq!(machines.unanswered(), addresses(&[a, c]));

        // Accepting a connection is no answer, and the other family changes nothing.
        machines.record_dial(addresses(&["[2001:db8::1]:1"]));
        machines.record_dial(addresses(&[c, a, b]));
        assert_eq!(machines.unanswered(), addresses(&[a, c]));

        machines.record_answer();
        machines.record_dial(addresses(&[b, c]));
        assert_eq!(machines.unanswered(), []);
    }
}
