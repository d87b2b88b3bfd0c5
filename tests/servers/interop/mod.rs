//! Programs that were written for Redis work with this server, unmodified.
//!
//! - `redis-cli`, `redis-benchmark` and the `redis` crate work: `redis_tools.rs`.
//! - Client libraries of many languages work, and report failed writes: `client_libraries.rs`.
//! - The manual's retry recipes hold through redis-py, ioredis and phpredis: `retry_recipes.rs`.
//! - Libraries for caches, sessions, locks and rate limits work: `frameworks.rs`.
//! - Redis Cluster clients spread their keys, and survive a node's death: `cluster_clients.rs`.
//! - HAProxy sends clients only to the nodes that can serve them: `haproxy.rs`.
//! - Redis's own protocol tests pass: `redis_suite.rs`.

mod client_libraries;
mod cluster_clients;
mod frameworks;
mod haproxy;
mod redis_suite;
mod redis_tools;
mod retry_recipes;
