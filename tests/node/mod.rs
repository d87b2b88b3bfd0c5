//! One server: what it says to clients of all kinds, and what it keeps on its disk. Each file is a
//! theme: `cargo test --test servers limits::`.

mod alone;
mod backups;
mod book;
mod client;
mod client_libraries;
mod clients;
mod damage;
mod databases;
mod durability;
mod handshakes;
mod limits;
mod line_protocol;
mod messages;
mod operations;
mod page;
mod parsers;
mod promises;
mod redis_suite;
mod scripts;
mod shell;
mod starting;
mod tools;
mod unauthenticated;
mod web;
