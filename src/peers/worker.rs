//! The thread of a peer: drives a [`Dialer`] with a socket.

use std::io::{self, ErrorKind};
use std::sync::Arc;
use std::time::Duration;

use log::trace;

use super::conversation::{Conversation, Step};
use super::dialer::Dialer;
use super::requests::PeerRequest;
use super::wire::Wire;
use crate::config::Configuration;
use crate::locks::spawn;

/// How often the thread of an idle connection checks whether the peer has closed it.
const LOOK_INTERVAL: Duration = Duration::from_millis(250);

/// Starts the thread `link-N`. `now_ms` is a monotonic clock.
pub fn start<C: Conversation + Send + 'static>(
    dialer: Dialer<C>,
    configuration: &Configuration,
    now_ms: impl Fn() -> u64 + Send + 'static,
) -> io::Result<()> {
    let (name, configuration) = (format!("link-{}", dialer.peer.number), configuration.clone());
    spawn(&name, move || run(dialer, &configuration, now_ms))
}

fn run<C: Conversation>(
    mut dialer: Dialer<C>,
    configuration: &Configuration,
    now_ms: impl Fn() -> u64,
) {
    let (peer, mut wire) = (Arc::clone(&dialer.peer), None::<Wire>);
    loop {
        let step = dialer.next(now_ms());
        if !dialer.is_connected() {
            wire = None;
        }
        match (step, &mut wire) {
            (Step::End, _) => return,
            (Step::Connect(address), _) => {
                // Its end also takes the socket from the peer, which gets the new one next.
                wire = None;
                match Wire::open(&address, &peer, configuration) {
                    Ok(open) => wire = Some(open),
                    Err(error) => dialer.broken(now_ms(), error),
                }
            }
            (Step::Send(requests), Some(open)) => match open.exchange(&requests) {
                Ok(replies) => {
                    if let [PeerRequest::Merge(records)] = requests.as_slice() {
                        let (to, len) = (peer.address(), records.len());
                        trace!("{to} acknowledged {len} bytes of records");
                    }
                    dialer.take(now_ms(), &requests, replies);
                }
                Err(error) => dialer.broken(now_ms(), error),
            },
            (Step::Wait { until_ms }, open) => {
                let left = Duration::from_millis(until_ms.saturating_sub(now_ms()));
                let left = if open.is_some() { left.min(LOOK_INTERVAL) } else { left };
                let may_sleep = open.is_none() || dialer.conversation.may_sleep();
                if may_sleep && peer.waker.woken.recv_timeout(left).is_ok() {
                    dialer.woken(now_ms());
                }
                // Before anything is sent, this finds out whether the peer has hung up. After a
                // failed send, the outcome of a request would be unknown.
                if dialer.is_connected() && open.as_ref().is_some_and(Wire::has_ended) {
                    let error = io::Error::new(ErrorKind::ConnectionReset, "the peer hung up");
                    dialer.broken(now_ms(), error.into());
                }
            }
            (Step::Send(_), None) => {
                dialer.broken(now_ms(), io::Error::from(ErrorKind::NotConnected).into());
            }
        }
    }
}
