//! Raft mode: several nodes with `--raft`.

mod failover;
mod joining;
mod persistence;
mod state_transfer;
