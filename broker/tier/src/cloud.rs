//! S3, Azure Blob Storage, Google Cloud Storage and directories, through the crate `object_store`.

use std::error::Error;
use std::ops::Range;
use std::panic::AssertUnwindSafe;
use std::path::PathBuf;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::Bytes;
use futures_util::TryStreamExt;
use object_store::aws::AmazonS3Builder;
use object_store::azure::MicrosoftAzureBuilder;
use object_store::client::{
    DnsFuture, DnsResolver, HttpClient, HttpConnector, HttpError, HttpRequest, HttpResponse,
    HttpService, ReqwestConnector,
};
use object_store::gcp::GoogleCloudStorageBuilder;
use object_store::local::LocalFileSystem;
use object_store::path::Path;
use object_store::prefix::PrefixStore;
use object_store::{ClientOptions, ObjectStore, ObjectStoreExt, PutPayload, RetryConfig};
use object_store::{GetOptions, GetResult, GetResultPayload};
use varve_dns::Resolver;
use varve_protocol::redaction::{redact_url, redact_urls};
use varve_runtime::{random, spawn};

use crate::bucket::{Bucket, BucketError, BucketFuture, OBJECT_BYTES_MAX, PutMode};

/// Longer than all deadlines of the callers.
const CLIENT_TIMEOUT: Duration = Duration::from_secs(600);
/// How long a request waits for the first answer for a name. The HTTP client allows 5 s for
/// connecting, but its error would not name DNS. A later answer serves the next request.
const LOOKUP_WAIT: Duration = Duration::from_secs(3);
/// R2 and Google Cloud Storage allow one write a second for each name.
const WRITE_INTERVAL: Duration = Duration::from_millis(1_100);
/// The headers with which S3 and Azure say that a deleted object still exists. R2 sends IDs of versions too, but
/// keeps none.
const KEEPING_HEADERS: [(&str, Option<&str>); 2] =
    [("x-amz-delete-marker", Some("true")), ("x-ms-version-id", None)];
/// Each deletion in Azure is a batch, whose response has this header in its body.
const SOFT_DELETION: &str = "x-ms-delete-type-permanent: false";
/// Parts of an error, and what the operator can do about it.
const REMEDIES: [(&str, &str); 4] = [
    (
        "URL scheme is not allowed",
        "for an endpoint without TLS, set AWS_ALLOW_HTTP=true or AZURE_ALLOW_HTTP=true",
    ),
    (
        "169.254.169.254",
        "the broker's environment has no credentials, such as AWS_ACCESS_KEY_ID for S3; add them, for the systemd \
         service in /etc/varve/environment, and restart the broker",
    ),
    ("Invalid URI", "an endpoint, such as AWS_ENDPOINT, needs the form https://HOST:PORT"),
    (
        "Object Lock",
        "a bucket with Object Lock needs a checksum for each write; set AWS_CHECKSUM_ALGORITHM=sha256 in the \
         environment of each broker, and restart them",
    ),
];
/// The characters of a store's error that are kept.
const ERROR_CHARACTERS_MAX: usize = 600;

/// Opens the bucket of a valid URL, without a request. Credentials and endpoints come from the environment
/// variables of each cloud, or from its metadata service.
///
/// # Errors
/// If a variable is invalid or missing, or if the directory does not exist.
pub fn open_bucket(url: &str) -> Result<Arc<dyn Bucket>, BucketError> {
    let invalid = || BucketError::Denied(format!("{} is not the URL of a bucket", redact_url(url)));
    let (scheme, rest) = url.split_once("://").ok_or_else(invalid)?;
    if scheme == "file" {
        // It is not created: a missing mount would look like an empty bucket.
        let directory = LocalFileSystem::new_with_prefix(rest).map_err(|error| {
            BucketError::Denied(format!("{}; create or mount the directory first", explain(error)))
        })?;
        return Ok(Arc::new(Cloud {
            store: Box::new(directory.with_fsync(true)),
            root: Some(rest.into()),
            keeps_deleted: Arc::default(),
        }));
    }
    // An error means that there is one already.
    #[expect(deprecated, reason = "the alternative, aws-lc-rs, is a large C library to build")]
    let _ = rustls::crypto::ring::default_provider().install_default();
    let (name, prefix) = rest.split_once('/').unwrap_or((rest, ""));
    // The callers retry, and the simulator tests them.
    let retry = RetryConfig { max_retries: 0, ..RetryConfig::default() };
    // Google Cloud Storage keeps deleted objects by default, and no response shows it.
    let keeps_deleted = Arc::new(AtomicBool::new(scheme == "gs"));
    let http = Http { resolver: Arc::default(), keeps_deleted: Arc::clone(&keeps_deleted) };
    let store: Box<dyn ObjectStore> = match scheme {
        "s3" => {
            let builder = AmazonS3Builder::from_env().with_bucket_name(name).with_retry(retry);
            let builder = builder.with_http_connector(http).with_disable_bulk_delete(true);
            Box::new(builder.build().map_err(explain)?)
        }
        "az" => {
            let builder =
                MicrosoftAzureBuilder::from_env().with_container_name(name).with_retry(retry);
            Box::new(builder.with_http_connector(http).build().map_err(explain)?)
        }
        "gs" => {
            let builder =
                GoogleCloudStorageBuilder::from_env().with_bucket_name(name).with_retry(retry);
            let builder = builder.with_http_connector(http).with_disable_bulk_delete(true);
            Box::new(builder.build().map_err(explain)?)
        }
        _ => return Err(invalid()),
    };
    Ok(Arc::new(Cloud {
        store: Box::new(PrefixStore::new(store, prefix)),
        root: None,
        keeps_deleted,
    }))
}

/// Makes the HTTP clients of a store and of its credentials, with the options from the environment.
#[derive(Debug)]
struct Http {
    resolver: Arc<Resolver>,
    keeps_deleted: Arc<AtomicBool>,
}

impl HttpConnector for Http {
    fn connect(&self, options: &ClientOptions) -> object_store::Result<HttpClient> {
        let names = Arc::new(Names(AssertUnwindSafe(Arc::clone(&self.resolver))));
        let options = options.clone().with_timeout(CLIENT_TIMEOUT).with_dns_resolver(names);
        let client = ReqwestConnector::default().connect(&options)?;
        Ok(HttpClient::new(VersionWatch { client, keeps_deleted: Arc::clone(&self.keeps_deleted) }))
    }
}

/// Looks for [`KEEPING_HEADERS`] and [`SOFT_DELETION`], which `object_store` does not return.
#[derive(Debug)]
struct VersionWatch {
    client: HttpClient,
    keeps_deleted: Arc<AtomicBool>,
}

impl HttpService for VersionWatch {
    fn call<'a, 'future>(
        &'a self,
        request: HttpRequest,
    ) -> Pin<Box<dyn Future<Output = Result<HttpResponse, HttpError>> + Send + 'future>>
    where
        'a: 'future,
    {
        Box::pin(async move {
            let is_batch = request.uri().query().is_some_and(|query| query.contains("comp=batch"));
            let mut response = self.client.execute(request).await?;
            if is_batch {
                let body = std::mem::replace(response.body_mut(), Bytes::new().into());
                let body = body.bytes().await?;
                let is_soft = String::from_utf8_lossy(&body).contains(SOFT_DELETION);
                self.keeps_deleted.fetch_or(is_soft, Ordering::Relaxed);
                *response.body_mut() = body.into();
            }
            let keeps = KEEPING_HEADERS.iter().any(|(name, wanted)| {
                let found = response.headers().get(*name);
                found.is_some_and(|value| wanted.is_none_or(|wanted| value == wanted))
            });
            self.keeps_deleted.fetch_or(keeps, Ordering::Relaxed);
            Ok(response)
        })
    }
}

#[derive(Debug)]
struct Names(AssertUnwindSafe<Arc<Resolver>>);

impl DnsResolver for Names {
    fn resolve(&self, host: &str) -> DnsFuture {
        let resolver = Arc::clone(&self.0.0);
        let host = host.to_owned();
        Box::pin(async move {
            let mut addresses = resolver.resolve(&host, 0, LOOKUP_WAIT).await?;
            // This spreads the connections over the servers of the store.
            let first = random::number() as usize % addresses.len();
            addresses.rotate_left(first);
            Ok(addresses.iter().map(|address| address.ip()).collect())
        })
    }
}

struct Cloud {
    store: Box<dyn ObjectStore>,
    /// Of a directory. A write would create it again, where it is in the way of the real one.
    root: Option<PathBuf>,
    keeps_deleted: Arc<AtomicBool>,
}

impl Bucket for Cloud {
    fn put<'a>(&'a self, path: &'a str, parts: Vec<Bytes>, mode: PutMode) -> BucketFuture<'a, ()> {
        let creates = mode == PutMode::Create;
        let mode = match mode {
            PutMode::Overwrite => object_store::PutMode::Overwrite,
            PutMode::Create => object_store::PutMode::Create,
        };
        Box::pin(async move {
            if let Some(root) = self.root.clone()
                && !spawn::blocking(move || root.is_dir()).await
            {
                return Err(BucketError::Denied(
                    "the directory of the bucket is missing".to_owned(),
                ));
            }
            let payload = PutPayload::from_iter(parts);
            self.store.put_opts(&Path::from(path), payload, mode.into()).await.map(drop).map_err(
                |error| match error {
                    // S3 has written nothing, because another request for the name was running.
                    error if error.to_string().contains("ConditionalRequestConflict") => {
                        BucketError::Failed("another write of the object has interfered".to_owned())
                    }
                    // Other requests get the same status, for example in a disabled container.
                    object_store::Error::AlreadyExists { .. } if creates => BucketError::Exists,
                    error if creates && status_of(&error) == Some(501) => BucketError::Denied(
                        "the store has no conditional writes (If-None-Match), so two clusters could overwrite each \
                         other; use another store"
                            .to_owned(),
                    ),
                    error => explain(error),
                },
            )
        })
    }

    fn get<'a>(&'a self, path: &'a str, range: Option<Range<u64>>) -> BucketFuture<'a, Bytes> {
        Box::pin(async move {
            let path = Path::from(path);
            let options =
                GetOptions { range: range.clone().map(Into::into), ..GetOptions::default() };
            let response = match (self.store.get_opts(&path, options).await.map_err(explain), range)
            {
                // Each store has its own error for a range that starts after the end.
                (Err(error @ (BucketError::Failed(_) | BucketError::Denied(_))), Some(range)) => {
                    let is_short =
                        self.store.head(&path).await.is_ok_and(|object| object.size <= range.start);
                    return if is_short { Ok(Bytes::new()) } else { Err(error) };
                }
                (response, _) => response?,
            };
            match response.range.end - response.range.start {
                size if size > OBJECT_BYTES_MAX => Err(BucketError::TooLarge(size)),
                size => read_body(response, size as usize).await.map_err(explain),
            }
        })
    }

    fn list<'a>(&'a self, directory: &'a str) -> BucketFuture<'a, Vec<String>> {
        Box::pin(async move {
            if let Some(directory) = self.root.as_ref().map(|root| root.join(directory)) {
                return match spawn::blocking(move || list_files(&directory)).await {
                    Err(error) if error.kind() == std::io::ErrorKind::NotFound => Ok(Vec::new()),
                    listed => listed.map_err(|error| BucketError::Denied(error.to_string())),
                };
            }
            let listed =
                self.store.list_with_delimiter(Some(&Path::from(directory))).await.map_err(|cause| match explain(cause) {
                    // A missing directory is just empty.
                    BucketError::NotFound => BucketError::Denied(
                        "the store does not know the bucket; check its name, and that the endpoint has no path".to_owned(),
                    ),
                    error => error,
                })?;
            let paths =
                listed.objects.iter().map(|object| &object.location).chain(&listed.common_prefixes);
            Ok(paths.filter_map(Path::filename).map(str::to_owned).collect())
        })
    }

    fn delete<'a>(&'a self, path: &'a str) -> BucketFuture<'a, ()> {
        Box::pin(async move {
            match self.store.delete(&Path::from(path)).await.map_err(explain) {
                Err(BucketError::NotFound) => Ok(()),
                deleted => deleted,
            }
        })
    }

    fn delete_unfinished<'a>(&'a self, directory: &'a str) -> BucketFuture<'a, ()> {
        Box::pin(async move {
            let Some(directory) = self.root.as_ref().map(|root| root.join(directory)) else {
                return Ok(());
            };
            match spawn::blocking(move || remove_staged_files(&directory)).await {
                Err(error) if error.kind() != std::io::ErrorKind::NotFound => {
                    Err(BucketError::Denied(error.to_string()))
                }
                _ => Ok(()),
            }
        })
    }

    fn write_interval(&self) -> Duration {
        if self.root.is_some() { Duration::ZERO } else { WRITE_INTERVAL }
    }

    fn keeps_deleted(&self) -> bool {
        self.keeps_deleted.load(Ordering::Relaxed)
    }
}

/// `LocalFileSystem` leaves out the entries that it fails to examine, so a purge would miss them.
fn list_files(directory: &std::path::Path) -> std::io::Result<Vec<String>> {
    let names = std::fs::read_dir(directory)?
        .map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned()));
    names.filter(|name| !name.as_ref().is_ok_and(|name| name.contains('#'))).collect()
}

/// A write to a directory goes to `NAME#NUMBER` first, which no listing shows. Also makes all earlier
/// deletions in the directory durable.
fn remove_staged_files(directory: &std::path::Path) -> std::io::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name().to_string_lossy().contains('#') {
            match std::fs::remove_file(entry.path()) {
                Err(error) if error.kind() == std::io::ErrorKind::NotFound => {}
                removed => removed?,
            }
        }
    }
    std::fs::File::open(directory)?.sync_all()
}

impl std::fmt::Debug for Cloud {
    /// The stores would show their credentials.
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "{}", self.store)
    }
}

/// [`GetResult::bytes`] keeps the first two chunks until the end, and each can hold a whole buffer of the connection.
async fn read_body(response: GetResult, size: usize) -> object_store::Result<Bytes> {
    let GetResultPayload::Stream(mut chunks) = response.payload else {
        return response.bytes().await;
    };
    let mut body = Vec::with_capacity(size);
    while let Some(chunk) = chunks.try_next().await? {
        body.extend_from_slice(&chunk);
    }
    Ok(body.into())
}

fn explain(error: object_store::Error) -> BucketError {
    match error {
        object_store::Error::NotFound { source, .. }
            if source.to_string().contains("NoSuchBucket") =>
        {
            BucketError::Denied("the bucket does not exist; create it first".to_owned())
        }
        object_store::Error::NotFound { .. } => BucketError::NotFound,
        error => {
            // Only the innermost error says what is wrong with a connection.
            let cause = std::iter::successors(error.source(), |cause| (*cause).source()).last();
            let mut text = error.to_string();
            if let Some(cause) =
                cause.map(ToString::to_string).filter(|cause| !text.contains(cause))
            {
                text = format!("{text}: {cause}");
            }
            // An endpoint can have a login, and Azure has its signature in the query.
            let text = redact_urls(&varve_protocol::tls::explain(&text));
            let remedy = REMEDIES.iter().find(|(sign, _)| text.contains(sign));
            let printable = text.chars().filter(|character| !character.is_control());
            let mut text: String = printable.take(ERROR_CHARACTERS_MAX).collect();
            text.extend(remedy.map(|(_, remedy)| format!("; {remedy}")));
            // The statuses that AWS and Google advise to repeat.
            match status_of(&error) {
                Some(429 | 503) => BucketError::Throttled(text),
                Some(408 | 500 | 502 | 504) => BucketError::Failed(text),
                Some(400) if text.contains("<Code>RequestTimeout<") => BucketError::Failed(text),
                None if is_of_connection(&error) => BucketError::Failed(text),
                _ => BucketError::Denied(text),
            }
        }
    }
}

/// `object_store` has the status only in the text of its error. The second form is that of a deletion in Azure.
fn status_of(error: &object_store::Error) -> Option<u16> {
    let text = error.to_string();
    let rest = ["status code: ", "(code: "].iter().find_map(|label| text.split_once(label))?.1;
    rest.get(..3)?.parse().ok()
}

fn is_of_connection(error: &object_store::Error) -> bool {
    let mut causes = std::iter::successors(error.source(), |cause| (*cause).source());
    causes.any(<dyn Error>::is::<HttpError>)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_directory_that_has_disappeared_is_not_created_again() {
        let directory = tempfile::tempdir().unwrap();
        let bucket = open_bucket(&format!("file://{}", directory.path().display())).unwrap();
        std::fs::remove_dir(directory.path()).unwrap();
        assert!(bucket.put("p/object", Vec::new(), PutMode::Overwrite).await.is_err());
        assert!(!directory.path().exists());
    }

    #[tokio::test]
    async fn a_listing_has_the_files_that_cannot_be_read() {
        let directory = tempfile::tempdir().unwrap();
        let bucket = open_bucket(&format!("file://{}", directory.path().display())).unwrap();
        assert_eq!(bucket.list("p").await.unwrap(), [""; 0]);
        let objects = directory.path().join("p");
        std::fs::create_dir(&objects).unwrap();
        std::fs::write(objects.join("unfinished#1"), "").unwrap();
        std::os::unix::fs::symlink("on a lost disk", objects.join("object")).unwrap();
        assert_eq!(bucket.list("p").await.unwrap(), ["object"]);
    }

    #[test]
    fn the_status_decides_whether_a_request_is_repeated() {
        let error_of = |status: &str| {
            let source = format!("Server returned non-2xx status code: {status}").into();
            explain(object_store::Error::Generic { store: "S3", source })
        };
        assert!(matches!(error_of("503 Service Unavailable"), BucketError::Throttled(_)));
        assert!(matches!(error_of("500 Internal Server Error"), BucketError::Failed(_)));
        let stalled = error_of("400 Bad Request: <Error><Code>RequestTimeout</Code></Error>");
        assert!(matches!(stalled, BucketError::Failed(_)));
        let source = "Bulk delete request failed for key a: busy (code: 503)".into();
        let in_batch = explain(object_store::Error::Generic { store: "Azure", source });
        assert!(matches!(in_batch, BucketError::Throttled(_)));
        let locked = error_of("400 Bad Request: a header is required with Object Lock parameters");
        assert!(matches!(locked, BucketError::Denied(text) if text.contains("AWS_CHECKSUM")));
    }

    /// Responds to each request with this body.
    #[derive(Debug)]
    struct FixedResponse(String);

    impl HttpService for FixedResponse {
        fn call<'a, 'future>(
            &'a self,
            _: HttpRequest,
        ) -> Pin<Box<dyn Future<Output = Result<HttpResponse, HttpError>> + Send + 'future>>
        where
            'a: 'future,
        {
            Box::pin(async { Ok(HttpResponse::new(self.0.clone().into())) })
        }
    }

    #[tokio::test]
    async fn a_soft_deletion_is_noticed_in_the_response_to_a_batch() {
        for is_permanent in [true, false] {
            let body = format!(
                "--part\r\n\r\nHTTP/1.1 202 Accepted\r\nx-ms-delete-type-permanent: {is_permanent}\r\n"
            );
            let client = HttpClient::new(FixedResponse(body.clone()));
            let watch = VersionWatch { client, keeps_deleted: Arc::default() };
            let mut request = HttpRequest::new(Bytes::new().into());
            *request.uri_mut() = "/container?restype=container&comp=batch".parse().unwrap();
            let response = watch.call(request).await.unwrap();
            assert_eq!(response.into_body().bytes().await.unwrap(), body);
            assert_eq!(watch.keeps_deleted.load(Ordering::Relaxed), !is_permanent);
        }
    }

    #[test]
    fn an_error_leaves_out_the_signature_in_a_url() {
        let source = "Error performing GET https://store/a?sv=1&sig=hunter2 in 2ms".into();
        let error = explain(object_store::Error::Generic { store: "Azure", source }).to_string();
        assert!(
            error.contains("https://store/a?*** in 2ms") && !error.contains("hunter2"),
            "{error}"
        );
    }
}
