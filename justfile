# The commands of this repository. `just` lists them, each with the last line of its comment.

default:
    @just --list

# Starts a broker, kills it while a client produces, restarts it and checks every record
demo:
    cargo run -- demo

# Runs all tests that need only Rust
test:
    cargo test --workspace

# Before each commit: formatting, lints and all tests
check:
    cargo fmt --all --check
    cargo clippy --workspace --all-targets -- -D warnings
    cargo test --workspace

# Runs all checks that a change must pass
ci:
    .ci/run

# Runs the checks that take hours: new seeds, the fault bed, the release build, the engines, loom, fuzzing
nightly *steps:
    .ci/nightly {{steps}}

# Generates config/varve.toml, docs/reference/configuration.md and docs/reference/metrics.md
reference:
    BLESS=1 cargo test -p varve-config
    BLESS=1 cargo test --workspace --test it every_required_series_exists

# Builds target/release/varve
release:
    cargo build --release

# Builds a static binary, a Debian package and an OCI image in target/dist
dist:
    config/dist

# The documentation as a website in target/book (needs mdbook)
book:
    mdbook build docs

# Criterion benches: encode, decode, append, read, group commit, the balancer, the simulator
bench *filter:
    cargo bench -p varve-benches {{filter}}

# --short: two tests with a cold Kafka; --nodes 3: three brokers; needs Java 25, Maven, a C compiler and the headers of OpenSSL
# Measures varve and a warm Apache Kafka in turn: prints a table, and writes target/compare.html with the latencies
compare *options: release
    cargo run --release -p varve-benches --features compare -- compare {{options}}

# Needs root, 12 GiB of memory, FUSE, loop devices, iptables and the headers of OpenSSL
# Measures three brokers on emulated cloud volumes: rates, latencies, and the bytes that the volumes write
cloud *options: release
    cargo run --release -p varve-benches --features compare -- cloud {{options}}

# Runs two varve programs at the same time under the same loads, and prints the ratio of their processor times
compare-builds old new *options:
    cargo run --release -p varve-benches -- compare-builds {{quote(old)}} {{quote(new)}} {{options}}

# varve-client beside rdkafka and the Java client (--short: three rows; needs a JDK 25, Maven and a C compiler)
compare-clients *options: release
    cargo run --release -p varve-benches --features compare-clients -- compare-clients {{options}}

# --only memory|processor|lag; needs Java 25, Maven and 8 GB of disk
# Copies topics of an Apache Kafka with mirrors and with a warm MirrorMaker 2: processor time, memory and lag
compare-mirrors *options: release
    tests/suites/compare-mirrors {{options}}

# The responses of varve and of Apache Kafka to the same requests, of transactions, groups and denied users, in every version (needs Java 25 and Maven)
compare-answers *options:
    tests/suites/compare-answers {{options}}

# Runs the complete test suites of other Kafka clients and tools, and prints the result of each test
suites: (suite "kafka-tools") (suite "librdkafka") (suite "kafka-python") (suite "rdkafka") (suite "kafkajs")

# Fuzzes one decoder for some seconds (needs a nightly toolchain and a C++ compiler)
fuzz target seconds="600":
    .ci/fuzz {{seconds}} {{target}}

# Fuzzes every decoder for some seconds each
fuzz-all seconds="30":
    .ci/fuzz {{seconds}}

# Tests under the thread or the address sanitizer (needs a nightly toolchain); by default those of storage
sanitize sanitizer *arguments:
    .ci/sanitize {{sanitizer}} {{arguments}}

# Advisories, licences and sources of the dependencies (needs cargo-deny)
deny:
    cargo deny check

# Another project's tests against a broker: kafka-python, kafkajs, librdkafka, rdkafka, kafka-tools, groups
suite name *options:
    tests/suites/{{name}} {{options}}

# --long: minutes of calm clients and rare faults; --groups: only consumer groups and queues; --threads 1; --report SECONDS; 0 seeds: runs until it is stopped
# Simulates one cluster of three to seven brokers for each seed; a seed that fails prints the command that replays it
simulate seeds="1000" *options:
    cargo run --profile simulate -p varve-simulator -- --seeds {{seeds}} {{options}}

# Runs the stored seed of each deliberate bug and each rare branch
[positional-arguments]
sabotages *options:
    cargo run --profile simulate -p varve-simulator -- --sabotages replay "$@"

# Replaces the stored seeds that no longer show their bug or branch
[positional-arguments]
update-seeds *options:
    cargo run --profile simulate -p varve-simulator -- --sabotages update "$@"

# 200 rounds of produce and consume while the broker is killed with SIGKILL
crash-rounds *options: release
    cargo run --release -p varve-harness -- crash-rounds {{options}}

# --list, --short; needs root, and installs faketime and nftables from the distribution where it can
# Real brokers in network namespaces, a different fault in each round; then checks the histories of the clients
fault-bed *options:
    tests/suites/fault-bed {{options}}

# --rounds 20; needs root
# Loses a site of three brokers under load, fails over and returns; prints the seconds of records that each failover lost
lost-site *options: release
    tests/suites/lost-site {{options}}

# Checks histories that clients wrote, as Jepsen's Kafka workload does, transactions included (--format json)
check-history *options:
    cargo run --quiet --release -p varve-harness -- check-history {{options}}

# Different Kafka clients on three brokers whose leaders fail
mixed *options:
    tests/suites/mixed {{options}}

# Three brokers and 10,000 partitions: creation, failover and restart under load, memory, idle cost
many-partitions *options: release
    cargo run --release -p varve-benches -- many-partitions {{options}}

# Tiered topics with MinIO and 30 ms for each request: producers, consumers, new replicas, requests, memory
tiering *options: release
    cargo run --release -p varve-benches -- tiering {{options}}

# Three brokers with 5,000 idle connections, 1,000 groups, and 1,000 members of one group: the cost of each client
many-clients *options: release
    cargo run --release -p varve-benches -- many-clients {{options}}

# --fault kill|pause|terminate|kill-all; --client crate|crate-quic|librdkafka|java|franz-go
# Three brokers, 30 leader failures: measures pauses of the producer, checks for lost records, compares all replicas
failover-rounds *options: release
    cargo run --release -p varve-harness -- failover-rounds {{options}}

# --kills 200; --client crate|librdkafka
# Three brokers and an application that copies records exactly once; one of their processes is killed every 4 s
exactly-once-rounds *options: release
    cargo run --release -p varve-harness -- exactly-once-rounds {{options}}

# --kills 200
# Three brokers and the workers of a queue are killed in turn; checks that each record is accepted or is a dead letter
queue-rounds *options: release
    cargo run --release -p varve-harness -- queue-rounds {{options}}

# Three brokers with 10,000 partitions and 10,000 groups: the time for each page of the console, and for a scrape
monitoring *options: release
    cargo run --release -p varve-benches -- monitoring {{options}}

# Restart after SIGKILL with 2,000 partitions and 5 GB stored (needs 6 GB of disk)
restart-time *options: release
    cargo run --release -p varve-benches -- restart-time {{options}}

# TCP, TLS and QUIC on loopback, QUIC also with lost datagrams: rates, processor time, latencies
transports *options: release
    cargo run --release -p varve-benches -- transports {{options}}

# One broker with logins: a tenant above its quota, 1,000 logins at once, and the cost of 10,000 ACLs
tenants *options: release
    cargo run --release -p varve-benches -- tenants {{options}}

# --requests 1000000
# Hostile requests of every API, before and after a login, beside an ordinary producer
hostile-requests *options: release
    cargo run --release -p varve-harness -- hostile-requests {{options}}
