//! The fault at the end of a run, which lasts until health has named its victims.

use varve_test::simulation::Random;
use varve_test::{BucketOperation, Refusal};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LastingFault {
    /// Each step of one of the runner's jobs fails.
    Job,
    Bucket(Refusal),
    /// A sector of a partition's only replica.
    UnreadableSector,
    Down(Victims),
    Paused(Victims),
    FullDisk(Victims),
    HungDisk(Victims),
    /// One broker reaches only clients.
    Isolation,
    OneWayStall,
    WrongMtu,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Victims {
    One,
    AllButOne,
    All,
}

impl LastingFault {
    pub(super) fn draw(random: &mut Random, has_bucket: bool, has_disaster: bool) -> Self {
        use BucketOperation::{Delete, Get, List, Put};
        if has_bucket && random.one_in(2) {
            let operation = [None, Some(Put), Some(Get), Some(List), Some(Delete)][random.index(5)];
            return Self::Bucket(Refusal { operation, hangs: random.one_in(3) });
        }
        let of_processes = [Victims::One, Victims::AllButOne][random.index(2)];
        let of_disks = [Victims::One, Victims::AllButOne, Victims::All][random.index(3)];
        match random.below(12) {
            0 => Self::Down(of_processes),
            1 => Self::Paused(of_processes),
            2 => Self::FullDisk(of_disks),
            3 if random.one_in(2) => Self::HungDisk(of_disks),
            4 => Self::Isolation,
            5 => Self::OneWayStall,
            6 => Self::WrongMtu,
            // A disaster could destroy the only replica.
            7 if !has_disaster => Self::UnreadableSector,
            _ => Self::Job,
        }
    }
}
