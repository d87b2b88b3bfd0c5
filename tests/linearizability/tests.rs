//! Tests of the checker: against brute force, with planted faults, and for speed.

mod brute_force;
mod generated;
mod planted;
