//! The APIs, their keys and their versions, generated from the table in [`crate::messages`].

use std::ops::RangeInclusive;

use crate::codec::Message;
use crate::messages;

/// A request and the type of its response.
pub trait Request: Message + Send + Sync + 'static {
    /// The API of the request.
    const API: ApiKey;
    /// The type of the response.
    type Response: Message + Send + 'static;
}

/// The versions of an API that varve announces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ApiRange {
    /// The API to which the versions belong.
    pub api: ApiKey,
    /// The lowest announced version.
    pub min_version: i16,
    /// The highest version that is announced and served.
    pub max_version: i16,
}

macro_rules! api_keys {
    ($($section:ident {
        $($api:ident = $key:literal, $versions:expr, $module:ident::{$request:ident, $response:ident};)*
    })*) => {
        /// An API that the codec supports.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        #[repr(i16)]
        pub enum ApiKey {
            $($(#[doc = concat!("API key ", stringify!($key), ".")] $api = $key,)*)*
        }

        $($(impl Request for messages::$request {
            const API: ApiKey = ApiKey::$api;
            type Response = messages::$response;
        })*)*

        impl ApiKey {
            /// Returns the API with this code on the wire.
            #[must_use]
            pub fn from_code(code: i16) -> Option<ApiKey> {
                match code {
                    $($($key => Some(ApiKey::$api),)*)*
                    _ => None,
                }
            }

            /// The name in Kafka's schemas.
            #[must_use]
            pub fn name(self) -> &'static str {
                match self {
                    $($(ApiKey::$api => stringify!($api),)*)*
                }
            }

            /// The versions that varve announces to clients, or that brokers use. Produce starts at
            /// 0 although varve rejects the versions 0 to 2, because librdkafka concludes from
            /// version 0 that the broker supports compression.
            #[must_use]
            pub fn announced(self) -> ApiRange {
                let versions: RangeInclusive<i16> = match self {
                    $($(ApiKey::$api => $versions,)*)*
                };
                ApiRange { api: self, min_version: *versions.start(), max_version: *versions.end() }
            }

            /// The versions that the codec supports.
            #[must_use]
            pub fn codec_versions(self) -> RangeInclusive<i16> {
                match self {
                    $($(ApiKey::$api => messages::$request::VERSIONS,)*)*
                }
            }

            /// Whether `version` is flexible (KIP-482).
            #[must_use]
            pub fn is_flexible(self, version: i16) -> bool {
                version >= match self {
                    $($(ApiKey::$api => messages::$request::FLEXIBLE,)*)*
                }
            }
        }
    };
}

macro_rules! api_lists {
    (
        clients { $($client:ident = $_key:literal, $_versions:expr, $_module:ident::$_names:tt;)* }
        $($section:ident {
            $($api:ident = $key:literal, $versions:expr, $module:ident::$messages:tt;)*
        })*
    ) => {
        impl ApiKey {
            /// The APIs for clients, in the order of their codes.
            pub const ALL: &[ApiKey] = &[$(ApiKey::$client,)*];

            /// The APIs that only brokers use, in the order of their codes. Listeners for clients
            /// never serve or announce them.
            pub const INTERNAL: &[ApiKey] = &[$($(ApiKey::$api,)*)*];
        }
    };
}

crate::with_apis!(api_keys);
crate::with_apis!(api_lists);

impl ApiKey {
    /// Whether only brokers may send requests of this API.
    #[must_use]
    pub fn is_internal(self) -> bool {
        Self::INTERNAL.contains(&self)
    }

    /// Whether brokers send requests of this API to each other, in one of
    /// [`Self::broker_versions`]. Clients use some of these APIs too, in lower versions.
    #[must_use]
    pub fn is_sent_by_brokers(self) -> bool {
        self.is_internal() || matches!(self, ApiKey::AddPartitionsToTxn | ApiKey::WriteTxnMarkers)
    }

    /// The code on the wire.
    #[must_use]
    pub fn code(self) -> i16 {
        self as i16
    }

    /// The versions in requests between brokers. If clients use the API too, they are above the
    /// announced versions, so brokers can reject requests of clients.
    #[must_use]
    pub fn broker_versions(self) -> RangeInclusive<i16> {
        match self {
            ApiKey::AddPartitionsToTxn => 5..=5,
            ApiKey::WriteTxnMarkers => 2..=2,
            _ => self.announced().min_version..=self.announced().max_version,
        }
    }

    /// The version of the request header: 2 with tagged fields, else 1.
    #[must_use]
    pub fn request_header_version(self, version: i16) -> i16 {
        if self.is_flexible(version) { 2 } else { 1 }
    }

    /// The version of the response header: 1 with tagged fields, else 0. ApiVersions always has 0,
    /// because a client must be able to read the response to a version that is too new (KIP-511).
    #[must_use]
    pub fn response_header_version(self, version: i16) -> i16 {
        i16::from(self != ApiKey::ApiVersions && self.is_flexible(version))
    }
}
