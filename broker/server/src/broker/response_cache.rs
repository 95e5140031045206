//! Encoded Metadata responses.
//!
//! After a broker has failed, all clients request metadata at once. Equal requests share one encoded
//! response until the metadata changes. The first request creates it, and the others wait.

use std::collections::HashMap;
use std::ops::RangeInclusive;
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;
use parking_lot::Mutex;
use varve_metadata::MetadataImage;
use varve_protocol::messages::metadata::MetadataResponse;
use varve_protocol::wire::{DecodeError, EncodeError, Field, Message, Reader, Writer};

/// The maximum size of the cache. A single response can be larger.
const CACHE_BYTES_MAX: usize = 32 << 20;

/// An encoded [`MetadataResponse`].
#[derive(Clone, Debug)]
pub(crate) struct EncodedResponse {
    /// The first error code of a topic; 0 if there is none.
    pub(crate) error_code: i16,
    pub(crate) body: Bytes,
    throttle_time_ms: i32,
}

impl EncodedResponse {
    pub(crate) fn new(response: &MetadataResponse, version: i16) -> Self {
        let mut error_codes = response.topics.iter().map(|topic| topic.error_code);
        let error_code = error_codes.find(|code| *code != 0).unwrap_or(0);
        Self { error_code, body: encode(response, version), throttle_time_ms: 0 }
    }
}

/// Encodes a request that was decoded from this version, or the response to it.
pub(crate) fn encode<M: Message>(message: &M, version: i16) -> Bytes {
    let mut writer = Writer::new();
    Message::encode(message, &mut writer, version).expect("the version and the strings are valid");
    writer.into_bytes()
}

impl Field for EncodedResponse {
    fn decode(reader: &mut Reader, version: i16, flexible: bool) -> Result<Self, DecodeError> {
        let response = <MetadataResponse as Field>::decode(reader, version, flexible)?;
        Ok(Self::new(&response, version))
    }

    fn encode(&self, writer: &mut Writer, version: i16, _: bool) -> Result<(), EncodeError> {
        // From version 3 on, the body starts with the throttle time.
        let throttle_bytes = if version < 3 { 0 } else { size_of::<i32>() };
        writer.put(&self.throttle_time_ms.to_be_bytes()[..throttle_bytes]);
        writer.put_bytes(&self.body.slice(throttle_bytes..));
        Ok(())
    }
}

impl Message for EncodedResponse {
    const NAME: &'static str = MetadataResponse::NAME;
    const VERSIONS: RangeInclusive<i16> = MetadataResponse::VERSIONS;
    const FLEXIBLE: i16 = MetadataResponse::FLEXIBLE;

    fn set_throttle_time_ms(&mut self, time_ms: i32) {
        self.throttle_time_ms = time_ms;
    }
}

/// What a response depends on, besides the image: the version, the encoded request, and the encoded
/// response without topics.
pub(crate) type ResponseKey = (i16, Bytes, Bytes);

/// The responses that belong to one image.
#[derive(Debug, Default)]
pub(crate) struct ResponseCache {
    /// Guards the responses. Held for a lookup, but not while a response is created.
    entries: Mutex<Entries>,
}

#[derive(Debug, Default)]
struct Entries {
    /// While this exists, no other image has the same address.
    image: Weak<MetadataImage>,
    responses: HashMap<ResponseKey, Arc<OnceLock<EncodedResponse>>>,
    /// The size of `responses`. Can include responses that were removed while they were created.
    bytes: usize,
}

impl ResponseCache {
    /// Returns the cached response. If there is none, caches the result of `describe`.
    pub(crate) fn get_or_insert_with(
        &self,
        image: &Arc<MetadataImage>,
        key: ResponseKey,
        describe: impl FnOnce() -> EncodedResponse,
    ) -> EncodedResponse {
        let key_bytes = key.1.len() + key.2.len();
        let entry =
            Arc::clone(self.entries.lock().of_image(image).responses.entry(key).or_default());
        let mut is_new = false;
        let response = entry.get_or_init(|| {
            is_new = true;
            describe()
        });
        if is_new {
            self.entries.lock().on_described(&entry, key_bytes + response.body.len());
        }
        response.clone()
    }

    /// Removes the responses if they belong to another image.
    pub(crate) fn remove_outdated(&self, image: &Arc<MetadataImage>) {
        self.entries.lock().of_image(image);
    }
}

impl Entries {
    /// Removes the responses if they belong to another image.
    fn of_image(&mut self, image: &Arc<MetadataImage>) -> &mut Self {
        if !std::ptr::eq(self.image.as_ptr(), Arc::as_ptr(image)) {
            *self = Self { image: Arc::downgrade(image), ..Self::default() };
        }
        self
    }

    /// Counts the new response. If the cache is too large then, removes the others.
    fn on_described(&mut self, entry: &Arc<OnceLock<EncodedResponse>>, bytes: usize) {
        self.bytes += bytes;
        if self.bytes > CACHE_BYTES_MAX {
            self.responses.retain(|_, other| Arc::ptr_eq(other, entry));
            self.bytes = bytes;
        }
    }
}

#[cfg(test)]
mod tests {
    use varve_protocol::messages::metadata::{MetadataResponseBroker, MetadataResponseTopic};
    use varve_protocol::wire::decode_body;

    use super::*;

    #[test]
    fn only_the_throttle_time_changes() {
        let topic = MetadataResponseTopic { error_code: 5, ..MetadataResponseTopic::default() };
        let mut response = MetadataResponse {
            brokers: vec![MetadataResponseBroker::default()],
            topics: vec![MetadataResponseTopic::default(), topic],
            ..MetadataResponse::default()
        };
        for version in MetadataResponse::VERSIONS {
            response.throttle_time_ms = 0;
            let mut encoded: EncodedResponse =
                decode_body(encode(&response, version), version).unwrap();
            assert_eq!(encoded.error_code, 5);
            assert_eq!(encode(&encoded, version), encode(&response, version));
            encoded.set_throttle_time_ms(70);
            response.throttle_time_ms = 70;
            assert_eq!(encode(&encoded, version), encode(&response, version));
        }
    }

    #[test]
    fn responses_are_cached_for_one_image_up_to_a_size() {
        let cache = ResponseCache::default();
        let is_cached = |image, version, size| {
            let mut is_cached = true;
            cache.get_or_insert_with(image, (version, Bytes::new(), Bytes::new()), || {
                is_cached = false;
                let body = Bytes::from(vec![0; size]);
                EncodedResponse { error_code: 0, body, throttle_time_ms: 0 }
            });
            is_cached
        };
        let [old, new] = [(); 2].map(|()| Arc::new(MetadataImage::default()));
        let small = [(&old, 1), (&old, 1), (&old, 2), (&old, 1), (&new, 1), (&new, 1)];
        let cached = small.map(|(image, version)| is_cached(image, version, 9));
        assert_eq!(cached, [false, true, false, true, false, true]);
        assert!(!is_cached(&new, 2, CACHE_BYTES_MAX));
        assert!(is_cached(&new, 2, CACHE_BYTES_MAX));
        assert!(!is_cached(&new, 1, 9), "the large response has replaced it");
    }
}
