//! The lag of consumer groups.
//!
//! A coordinator has the committed offsets, and the leaders have the logs. So `measure` collects the
//! positions of the groups, and asks each leader once. There, `count` reads the headers of batches.

mod count;
mod measure;

pub use measure::{LagMeter, Measurement};
