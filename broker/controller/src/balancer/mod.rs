//! Decides where the replicas, the preferred leaders and the votes should be.
//!
//! - `situation`: the input. `moves`: the output. `plans`: from the one to the other.
//! - `layout`: the model that plans change. `spread`: the search for a balanced one.
//! - `voters`: the next change of the quorum.
//! - `schedule`: what the controller starts when.
//!
//! A plan follows from the metadata and the reported loads. No plan is stored: each tick computes
//! it again, and a new controller does the same.

mod layout;
mod moves;
mod plans;
mod schedule;
mod situation;
mod spread;
mod voters;

pub use moves::{Blocked, Move, MoveReason, Obstacle, Plan};
pub use plans::{PlacementError, plan_intent, plan_moves, plan_replication_factor};
pub use schedule::{Actions, Balancer, STOP_PERMIT_MS, why_not_balancing, why_waiting};
pub use situation::Situation;
pub use voters::VoterStep;
