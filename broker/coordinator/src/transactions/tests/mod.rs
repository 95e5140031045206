//! Scripts for the state machine, without tasks or disks. `script` runs them.

mod endings;
mod epochs;
mod failures;
mod owners;
mod requests;
mod script;
