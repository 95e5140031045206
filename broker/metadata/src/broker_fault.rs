//! Why a broker that is alive cannot serve its partitions well.

use std::fmt;

use varve_protocol::codec::{DecodeError, EncodeError, Field, Prefixed, Reader, Writer};

/// The numbers are stored in the metadata log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BrokerFault {
    /// A write or sync has failed.
    FailedDisk = 0,
    /// A sync does not finish.
    HungDisk = 1,
    FullDisk = 2,
    /// Syncs take many times as long as on other brokers.
    SlowDisk = 3,
    /// Messages to or from other brokers are late or lost.
    SlowLink = 4,
}

impl BrokerFault {
    const ALL: [Self; 5] =
        [Self::FailedDisk, Self::HungDisk, Self::FullDisk, Self::SlowDisk, Self::SlowLink];
}

impl fmt::Display for BrokerFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::FailedDisk => "failed disk",
            Self::HungDisk => "hung disk",
            Self::FullDisk => "full disk",
            Self::SlowDisk => "slow disk",
            Self::SlowLink => "slow link to other brokers",
        })
    }
}

impl Field for BrokerFault {
    fn decode(reader: &mut Reader, version: i16, flexible: bool) -> Result<Self, DecodeError> {
        let position = reader.position();
        let found = i8::decode(reader, version, flexible)?;
        let fault = Self::ALL.into_iter().find(|fault| *fault as i8 == found);
        fault.ok_or(DecodeError::UnknownVariant { position, found })
    }

    fn encode(&self, writer: &mut Writer, version: i16, flexible: bool) -> Result<(), EncodeError> {
        (*self as i8).encode(writer, version, flexible)
    }
}

impl Prefixed for BrokerFault {}
