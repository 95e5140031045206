//! The voters of the metadata quorum in the configuration file.

use std::fmt;

use crate::value::{ConfigValue, Raw, is_host_port};

/// A broker that votes in the metadata quorum: `ID@HOST:PORT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Voter {
    /// The broker ID. Not negative.
    pub id: i32,
    /// The `host:port` of its internal listener.
    pub address: String,
}

impl Voter {
    fn parse(text: &str) -> Option<Voter> {
        let (id, address) = text.trim().split_once('@')?;
        let id = id.parse().ok().filter(|id| *id >= 0)?;
        is_host_port(address).then(|| Voter { id, address: address.to_owned() })
    }

    /// Returns the problem of a list of voters, or `None` if it is valid. An empty list is valid.
    pub(super) fn problem(voters: &[Voter]) -> Option<String> {
        for (location, voter) in voters.iter().enumerate() {
            for earlier in &voters[..location] {
                if earlier.id == voter.id {
                    return Some(format!("has voter {} twice", voter.id));
                }
                if earlier.address == voter.address {
                    let one = earlier.id;
                    let other = voter.id;
                    let address = &voter.address;
                    return Some(format!(
                        "has the same address {address} for the voters {one} and {other}"
                    ));
                }
            }
        }
        let is_possible = matches!(voters.len(), 0 | 1 | 3 | 5);
        (!is_possible).then(|| {
            format!(
                "has {} voters; use one, three or five: an even number tolerates no more failures \
                 than one voter less, and more than five make every change slower",
                voters.len()
            )
        })
    }
}

impl fmt::Display for Voter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.id, self.address)
    }
}

impl ConfigValue for Vec<Voter> {
    const EXPECTED: &'static str = "a list such as [\"1@10.0.0.1:9192\", \"2@10.0.0.2:9192\", \"3@10.0.0.3:9192\"], or [] for none";

    fn read(raw: &Raw) -> Option<Self> {
        match raw {
            Raw::Array(items) => items
                .iter()
                .map(|item| match item {
                    Raw::Text(text) => Voter::parse(text),
                    _ => None,
                })
                .collect(),
            // Options and environment variables may omit the brackets and quotes.
            Raw::Word(text) if !raw.is_blank() => {
                let list = text.trim().trim_start_matches('[').trim_end_matches(']').trim();
                let items = list.split_terminator(',');
                items.map(|item| Voter::parse(item.trim().trim_matches('"'))).collect()
            }
            _ => None,
        }
    }

    fn show(&self) -> String {
        let items: Vec<String> = self.iter().map(|voter| format!("\"{voter}\"")).collect();
        format!("[{}]", items.join(", "))
    }
}
