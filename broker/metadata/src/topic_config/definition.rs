//! The definition of a configuration key.

/// The definition of one key.
#[derive(Debug, Clone, Copy)]
pub struct ConfigDefinition {
    /// The name in Kafka, or varve's own name.
    pub name: &'static str,
    /// The type of the value.
    pub kind: ConfigKind,
    /// The built-in default. `None` if the key is unset by default.
    pub default: Option<&'static str>,
    /// Which values of the type are valid.
    pub validator: Validator,
    /// For topics and groups: the broker configuration that provides the default.
    pub synonym: Option<&'static str>,
    /// How the key can be changed.
    pub scope: ConfigScope,
    /// Whether the key has an effect in varve.
    pub support: Support,
    /// Whether responses omit the value.
    pub is_sensitive: bool,
    /// The documentation: one or two sentences.
    pub documentation: &'static str,
}

/// The types of configuration values in Kafka.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfigKind {
    /// `true` or `false`, ignoring case.
    Boolean,
    /// A text, without leading and trailing white space.
    String,
    /// A 32-bit integer.
    Int,
    /// A 64-bit integer.
    Long,
    /// A floating point number.
    Double,
    /// A list, separated by commas.
    List,
}

impl ConfigKind {
    /// Returns the type's code in DescribeConfigs responses.
    #[must_use]
    pub fn code(self) -> i8 {
        match self {
            Self::Boolean => 1,
            Self::String => 2,
            Self::Int => 3,
            Self::Long => 5,
            Self::Double => 6,
            Self::List => 7,
        }
    }

    /// Returns the type's name in Kafka's messages.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Boolean => "BOOLEAN",
            Self::String => "STRING",
            Self::Int => "INT",
            Self::Long => "LONG",
            Self::Double => "DOUBLE",
            Self::List => "LIST",
        }
    }
}

/// Which values of a type are valid.
#[derive(Debug, Clone, Copy)]
pub enum Validator {
    /// Every value of the type.
    Any,
    /// An integer of at least this value.
    AtLeast(i64),
    /// An integer in this range. Both bounds are included.
    Between(i64, i64),
    /// A number from 0 to 1.
    Ratio,
    /// One of these words.
    OneOf(&'static [&'static str]),
    /// A list of these words.
    EachOf(&'static [&'static str]),
    /// -1, or a valid gzip compression level.
    GzipLevel,
    /// `*`, or a list of `partition:broker` pairs.
    ThrottledReplicas,
    /// `earliest`, `latest`, or `by_duration:` and a duration.
    OffsetReset,
    /// Empty, or the name of a topic that starts with `dlq.` (KIP-1191).
    DeadLetterTopic,
    /// See [`is_bucket_url`](super::is_bucket_url).
    BucketUrl,
}

/// How a key can be changed while the broker runs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ConfigScope {
    /// For each topic.
    Topic,
    /// For each group.
    Group,
    /// For one broker, or for all brokers.
    Dynamic,
    /// For all brokers, not for one.
    Cluster,
    /// Not at all. It changes only through the configuration file and a restart.
    ReadOnly,
}

/// Whether a key has an effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Support {
    /// The key has the documented effect.
    Applied,
    /// The key is stored and returned, but has no effect. The text explains why.
    Ignored(&'static str),
}
