//! The server's protocols and limits, how it starts and stops, and what its replies guarantee.

mod authentication;
mod blocked_output;
mod connection_state;
mod connections;
mod help;
mod joined_by_script;
mod latency;
mod limits;
mod line_protocol;
mod local_cluster;
mod messages;
mod parsers;
mod reply_guarantees;
mod signals;
mod starting;
mod stopping;
mod unauthenticated;
