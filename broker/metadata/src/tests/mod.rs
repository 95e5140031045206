//! Tests of the records, of their encoding, and of the image that results from them. The crate
//! `varve-controller` tests the image with the records that a controller plans.

mod codec;
mod image;
