//! `PEER SURVEY`: asks every node behind a seed address whether it belongs to a Raft cluster.
//!
//! Node A starts without data, and may create a cluster only if none exists. A cannot learn that
//! from its links. A link talks to one node behind a name, ignores the others, and may have news
//! that is seconds old. A *survey* opens a fresh connection to every IP address of every seed, and
//! exchanges one [`SurveyReport`] on each. It adds no member and replaces no link's connection.

use std::io::{self, ErrorKind};
use std::net::SocketAddr;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crate::base::error::{Error, Result};
use crate::base::sockets::{self, resolve};
use crate::base::thread_group::ThreadGroup;
use crate::peers::messages::survey::SurveyReport;
use crate::protocol::peer::client::PeerClient;

/// The size limit for a reply. A roster of `MEMBERS_MAX` founders takes about 2 KiB.
const REPLY_BYTES_MAX: u64 = 64 * 1024;

/// The result of asking one IP address.
#[derive(Clone, Debug)]
pub(crate) struct Answer {
    /// The `--peer` address that resolved to this IP address.
    pub(crate) seed: String,
    /// The report, or the reason why there is none.
    pub(crate) report: Result<SurveyReport, String>,
}

/// Sends one node's report to others, and collects theirs.
pub(crate) struct Survey<'a> {
    pub(crate) own: &'a SurveyReport,
    pub(crate) password: Option<&'a [u8]>,
    /// How long to wait for a connection, and then for each part of the reply.
    pub(crate) timeout: Duration,
    /// Cancelling this group ends the waits for replies.
    pub(crate) threads: &'a ThreadGroup,
}

impl Survey<'_> {
    /// Asks all `seeds`, and returns at least one answer for each. Every seed gets a thread, so
    /// that the timeouts of dead ones do not add up.
    pub(crate) fn ask(&self, seeds: &[&str]) -> Vec<Answer> {
        thread::scope(|scope| {
            let mut workers = Vec::new();
            for &seed in seeds {
                let builder = thread::Builder::new().name("survey".into());
                workers.push((seed, builder.spawn_scoped(scope, move || self.ask_seed(seed))));
            }

            let mut answers = Vec::new();
            for (seed, worker) in workers {
                let reports = match worker.map(|worker| worker.join()) {
                    Ok(Ok(reports)) => reports,
                    Ok(Err(panic)) => std::panic::resume_unwind(panic),
                    Err(error) => vec![Err(format!("cannot start a thread: {error}"))],
                };
                for report in reports {
                    answers.push(Answer { seed: seed.into(), report });
                }
            }
            answers
        })
    }

    /// Asks each IP address of `seed`.
    fn ask_seed(&self, seed: &str) -> Vec<Result<SurveyReport, String>> {
        let addresses = match resolve(seed) {
            Ok(addresses) if !addresses.is_empty() => addresses,
            Ok(_) => return vec![Err("the host name has no IP address".into())],
            Err(error) => return vec![Err(error.to_string())],
        };
        ask_by_family(addresses, |family| self.ask_each(family))
    }

    fn ask_each(&self, addresses: &[SocketAddr]) -> Vec<Result<SurveyReport, String>> {
        let mut reports = Vec::new();
        for address in addresses {
            let report = self.ask_address(address);
            reports.push(report.map_err(|error| match addresses {
                [_] => error.to_string(),
                _ => format!("{address}: {error}"),
            }));
        }
        reports
    }

    fn ask_address(&self, address: &SocketAddr) -> Result<SurveyReport> {
        if self.threads.is_cancelled() {
            return Err(Error::refused("this node is stopping"));
        }

        let stream = Arc::new(sockets::connect(address, self.timeout)?);
        stream.set_read_timeout(Some(self.timeout))?;
        stream.set_write_timeout(Some(self.timeout))?;
        let _interrupt = self.threads.close_on_cancel(&stream);

        let fields = self.own.to_fields();
        let fields: Vec<&[u8]> = fields.iter().map(String::as_bytes).collect();
        let reply = PeerClient::open(&*stream, self.password)
            .and_then(|mut seed| seed.request("SURVEY", &fields, REPLY_BYTES_MAX));

        match reply {
            // This is how Unix reports a timeout, in words that would not help an operator.
            Err(Error::Io(error)) if error.kind() == ErrorKind::WouldBlock => {
                Err(io::Error::from(ErrorKind::TimedOut).into())
            }
            reply => SurveyReport::from_reply(&reply?),
        }
    }
}

/// Calls `ask_each` for the addresses of the first one's family, and if need be for the others.
///
/// A name such as `localhost` has both an IPv4 and an IPv6 address, and a node listens on only one
/// of them. So it is enough that all addresses of one family answer.
fn ask_by_family(
    addresses: Vec<SocketAddr>,
    ask_each: impl Fn(&[SocketAddr]) -> Vec<Result<SurveyReport, String>>,
) -> Vec<Result<SurveyReport, String>> {
    let prefers_ipv4 = addresses[0].is_ipv4();
    let (preferred, others): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(|address| address.is_ipv4() == prefers_ipv4);

    let mut reports = ask_each(&preferred);
    if reports.iter().all(Result::is_ok) || others.is_empty() {
        return reports;
    }

    let other_reports = ask_each(&others);
    if other_reports.iter().all(Result::is_ok) {
        reports.retain(Result::is_ok);
    }
    reports.extend(other_reports);
    reports
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use super::*;
    use crate::peers::identity::Incarnation;
    use crate::peers::messages::survey::Standing;

    const INCARNATION: Incarnation = Incarnation { node_id: 0xC0_FFEE, run_id: 7 };

    fn report(standing: Standing) -> SurveyReport {
        let address = "192.0.2.1:8080".into();
        SurveyReport {
            cluster: "shop".into(),
            incarnation: INCARNATION,
            address,
            standing,
            group: None,
        }
    }

    /// A silent address may be the only one that has the cluster's data.
    #[test]
    fn a_name_counts_as_answered_only_if_a_whole_family_of_its_addresses_answers() {
        const ADDRESSES: [&str; 4] = ["192.0.2.1:1", "[::1]:2", "192.0.2.1:3", "[::1]:4"];

        for count in 1..=ADDRESSES.len() {
            let addresses: Vec<SocketAddr> =
                ADDRESSES[..count].iter().map(|address| address.parse().unwrap()).collect();

            // Each bit stands for the address with that port.
            for silent_ports in 0..1_u32 << count {
                let answers =
                    |address: &SocketAddr| silent_ports & (1 << (address.port() - 1)) == 0;
                let answer_count = Cell::new(0);
                let reports = ask_by_family(addresses.clone(), |family| {
                    let mut reports = Vec::new();
                    for address in family {
                        if answers(address) {
                            answer_count.set(answer_count.get() + 1);
                            reports.push(Ok(report(Standing::Member(7))));
                        } else {
                            reports.push(Err("timed out".into()));
                        }
                    }
                    reports
                });

                let (ipv4, ipv6): (Vec<SocketAddr>, Vec<SocketAddr>) =
                    addresses.iter().partition(|address| address.is_ipv4());
                let has_whole_family =
                    ipv4.iter().all(answers) || (!ipv6.is_empty() && ipv6.iter().all(answers));
                assert_eq!(reports.iter().all(Result::is_ok), has_whole_family, "{reports:?}");
                assert_eq!(reports.iter().flatten().count(), answer_count.get(), "{reports:?}");
            }
        }
    }
}
