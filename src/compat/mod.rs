//! The names that earlier releases of the library used, so that programs keep compiling.
//!
//! Suppose a program embeds a node and calls `Node::operate`, which is now `Node::execute`. The
//! program still compiles, with a warning that names the replacement. The server does not run this
//! code, so you can skip this folder when reading the source.
//!
//! | file | what it keeps |
//! |---|---|
//! | [`modules`] | old modules, functions and types |
//! | [`methods`] | old methods and variants |
//! | [`flush_all`] | the methods for which the empty key stands for `FLUSHALL` |
//! | [`requests`] | frozen copies of the types that parse and execute requests |
//! | [`traits`] | frozen copies of the traits |
//!
//! How a name is kept depends on its kind:
//!
//! - A function or method forwards to its replacement, and a struct gets a type alias.
//! - An enum is re-exported under its old name, because `use Enum::*` does not work through a type
//!   alias. The compiler does not warn about a deprecated re-export.
//! - A unit variant becomes an associated constant, which also works in patterns.
//! - A tuple variant becomes an associated function, which can build a value but not match one.
//!   Programs match on `Answer` all the time, so it remains an enum of its own, and the old methods
//!   convert to it.
//! - A field cannot have two names. A misnamed public field, such as `ConnectionState::marks`,
//!   stays an ordinary field of its type, and its documentation says what it holds.
//! - A module that was renamed becomes a module here, which re-exports the items that it had.
//! - A type that must grow, but whose variants or fields are all public, leaves a frozen copy here.
//!
//! `.ci/public-paths` checks that no old name is lost. `tests/compatibility/main.rs` calls some of
//! them, and most of the others only forward to their replacements.

#![allow(deprecated, missing_docs)]

mod flush_all;
mod methods;
mod modules;
mod requests;
mod traits;

pub use modules::*;
