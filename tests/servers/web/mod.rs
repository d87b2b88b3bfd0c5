//! The HTTP API, and the web page of a node.
//!
//! - Keys can be written, read, deleted and listed, and an error has a reason: `keys.rs`.
//! - Previews show a node's own records at a small, bounded cost: `previews.rs`.
//! - A write with a query that the server does not understand changes nothing: `queries.rs`.
//! - A conditional write never overwrites an update that its client has not seen:
//!   `conditional_writes.rs`.
//! - A long poll misses no change, and ends when no change can arrive: `long_polls.rs`.
//! - The server never mistakes where a request ends: `framing.rs`.
//! - A client can tell where each response ends, and whether another follows: `responses.rs`.
//! - The options of a request never affect the next one on its connection: `keep_alive.rs`.
//! - Other web sites, and clients without the password, cannot reach the data: `access.rs`.
//! - The probes and the status tell whether a node can serve, and if not, why: `health.rs`.
//! - A node forwards requests to its peers, and cuts and heals its links to them: `peers.rs`.
//! - The page's editor stores exactly what the user meant, under the right key: `page.rs`.
//! - A late response changes only what was chosen at the click: `page_late_responses.rs`.
//! - The editor loses no deleted value, expiry or typed text: `page_safeguards.rs`.
//! - The editor overwrites no value that the user has not seen: `page_other_clients.rs`.
//! - Nor does the page destroy a write on the other side of a cut link: `page_conflicts.rs`.
//! - The page leaves Enter to an input method that composes: `page_input_method.rs`.
//! - The page shows keys, times and suggested commands as they are: `page_display.rs`.
//! - No preview, narrow cell or translator distorts a value: `page_values.rs`.
//! - Only the user changes the node to which the editor sends: `page_node_choice.rs`.
//! - The page's table shows every node's copy of the keys in view: `page_table.rs`.
//! - The table claims no agreement or difference that it cannot know: `page_histories.rs`.
//! - The words around the table claim only what the page has read: `page_claims.rs`.
//! - The page suits every screen and reader, and its buttons stay in place: `page_layout.rs`.
//! - The page shows the state of every node and link: `page_status.rs`.
//! - An alert hides no control, and no error outlasts its cause: `page_alerts.rs`.
//! - Each step of the page's experiments has the effect that it announces: `page_experiments.rs`.
//! - A user who strays from an experiment's steps is told how to go on: `page_detours.rs`.
//! - An open page sends few and small requests, however large the data is: `page_costs.rs`.
//!
//! `requests.rs` has the requests that several of these files send, and `counter.rs` lets two
//! clients compete for one key. The tests of the page need a browser, so they are `#[ignore]`d.
//! `editor_page.rs` lets them hold back a response, and `experiment_panel.rs` works through an
//! experiment. CI runs every browser test in a file whose name starts with `page`.

mod access;
mod conditional_writes;
mod counter;
mod editor_page;
mod experiment_panel;
mod framing;
mod health;
mod keep_alive;
mod keys;
mod long_polls;
mod page;
mod page_alerts;
mod page_claims;
mod page_conflicts;
mod page_costs;
mod page_detours;
mod page_display;
mod page_experiments;
mod page_histories;
mod page_input_method;
mod page_late_responses;
mod page_layout;
mod page_node_choice;
mod page_other_clients;
mod page_safeguards;
mod page_status;
mod page_table;
mod page_values;
mod peers;
mod previews;
mod queries;
mod requests;
mod responses;
