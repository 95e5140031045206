//! Tests of the internal listener together with the connections and fetchers of other brokers.

mod peers;
