//! What nodes send each other, and how it is encoded. A parser here checks everything that it reads
//! against limits, because a peer may be faulty. [`crate::protocol::peer`] has what comes first:
//! the opening of a connection, and the checksums.
//!
//! | file | messages |
//! |---|---|
//! | [`hello`] | `PEER HELLO`, with which a link identifies its node |
//! | [`requests`] | the requests that follow, and their replies |
//! | [`raft_messages`] | the messages of Raft, which some of those requests carry |
//! | [`survey`] | `PEER SURVEY`, which a Raft node sends to its seeds outside a link |

pub mod hello;
pub mod raft_messages;
pub mod requests;
pub(crate) mod survey;
