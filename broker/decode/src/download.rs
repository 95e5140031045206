//! Fetches a schema and its references with the REST API of Confluent Schema Registry.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Instant;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Deserialize;
use serde::de::DeserializeOwned;
use ureq::http::Uri;
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use varve_config::{SchemaRegistryConfig, require_file};
use varve_net::listener::read_all;
use varve_protocol::tls::explain;
use varve_protocol::url::is_safe_url;
use varve_runtime::clock;

use crate::error::{DecodeError, Invalid, OpenError};
use crate::limits::{Budget, DOWNLOAD_BYTES_MAX, DOWNLOAD_TIMEOUT, REFERENCES_MAX};
use crate::schema::{Schema, SchemaId, Source};

/// The address of a registry, and how to connect to it. It has no `Debug`, because of the password.
pub(crate) struct Endpoint {
    url: String,
    authorization: Option<String>,
    agent: ureq::Agent,
}

impl Endpoint {
    /// Reads the files of `config`. It does not connect.
    pub(crate) fn open(url: &str, config: &SchemaRegistryConfig) -> Result<Self, OpenError> {
        let parsed: Uri = url.parse().map_err(|_| OpenError::Url)?;
        let is_https = url.starts_with("https://");
        if !(is_https || url.starts_with("http://"))
            || parsed.host().is_none_or(str::is_empty)
            || url.contains(['@', '?', '#', ','])
        {
            return Err(OpenError::Url);
        }
        let authorization = match (&config.user, &config.password_file) {
            (None, None) => None,
            (Some(_), Some(_)) if !is_safe_url(url) => return Err(OpenError::ExposedPassword),
            (Some(user), Some(path)) => {
                require_file("schema_registry.password_file", path)?;
                let password = std::fs::read_to_string(path)
                    .map_err(|source| OpenError::Password { path: path.clone(), source })?;
                let login = format!("{user}:{}", password.trim_end_matches(['\r', '\n']));
                Some(format!("Basic {}", STANDARD.encode(login)))
            }
            _ => return Err(OpenError::IncompleteLogin),
        };
        let roots = match &config.ca {
            Some(path) => {
                require_file("schema_registry.ca", path)?;
                read_all(path, "certificate").map_err(OpenError::Ca)?
            }
            None if is_https => rustls_native_certs::load_native_certs().certs,
            None => Vec::new(),
        };
        let roots = roots.iter().map(|root| Certificate::from_der(root).to_owned()).collect();
        let tls = TlsConfig::builder()
            .unversioned_rustls_crypto_provider(varve_net::crypto::provider())
            .root_certs(RootCerts::Specific(Arc::new(roots)));
        let agent = ureq::Agent::config_builder()
            .tls_config(tls.build())
            .http_status_as_error(false)
            .max_redirects(0)
            .max_idle_connections(1)
            .proxy(ureq::Proxy::try_from_env().filter(|_| is_https));
        Ok(Self {
            url: url.trim_end_matches('/').to_owned(),
            authorization,
            agent: varve_dns::http_agent(agent, DOWNLOAD_TIMEOUT),
        })
    }
}

/// The requests for one schema. They share the limits, and block on the network.
pub(crate) struct Download<'a> {
    endpoint: &'a Endpoint,
    id: SchemaId,
    began: Instant,
    received_bytes: usize,
    /// The progress of each subject and version.
    visited: BTreeMap<(String, i32), Progress>,
    /// Each comes after those that it uses.
    references: Vec<Source>,
}

enum Progress {
    WaitsForReferences,
    Complete,
}

#[derive(Deserialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Document {
    schema: String,
    /// Absent for Avro.
    schema_type: Option<String>,
    references: Option<Vec<Reference>>,
}

#[derive(Deserialize)]
struct Reference {
    name: String,
    subject: String,
    version: i32,
}

#[derive(Deserialize)]
struct SubjectVersion {
    subject: String,
}

impl<'a> Download<'a> {
    pub(crate) fn new(endpoint: &'a Endpoint, id: SchemaId) -> Self {
        Self {
            endpoint,
            id,
            began: clock::now(),
            received_bytes: 0,
            visited: BTreeMap::new(),
            references: Vec::new(),
        }
    }

    pub(crate) fn document(&mut self) -> Result<Document, DecodeError> {
        match self.get(&format!("schemas/ids/{}", self.id))? {
            Ok(document) => Ok(document),
            Err(404) => Err(DecodeError::Unknown(self.id)),
            Err(status) => Err(self.rejected(status)),
        }
    }

    /// The subjects that have the schema. Some registries do not have this request, or deny it.
    pub(crate) fn subjects(&mut self) -> Result<Vec<String>, DecodeError> {
        let path = format!("schemas/ids/{}/versions?deleted=true", self.id);
        match self.get::<Vec<SubjectVersion>>(&path)? {
            Ok(versions) => Ok(versions.into_iter().map(|version| version.subject).collect()),
            Err(400..=405 | 422 | 501) => Ok(Vec::new()),
            Err(status) => Err(self.rejected(status)),
        }
    }

    /// Fetches the references of the document, and parses all.
    pub(crate) fn parse(
        mut self,
        document: Document,
        budget: &mut Budget,
    ) -> Result<Schema, DecodeError> {
        let kind = document.schema_type.as_deref().unwrap_or("AVRO");
        if kind != "JSON" {
            self.add_references(document.references.unwrap_or_default())?;
        }
        Schema::parse(kind, &document.schema, &self.references, budget)
            .map_err(|source| self.invalid(source))
    }

    /// [`REFERENCES_MAX`] also limits the recursion.
    fn add_references(&mut self, references: Vec<Reference>) -> Result<(), DecodeError> {
        for Reference { name, subject, version } in references {
            let key = (subject.clone(), version);
            match self.visited.insert(key.clone(), Progress::WaitsForReferences) {
                Some(Progress::WaitsForReferences) => return Err(self.invalid(Invalid::Cycle)),
                Some(Progress::Complete) => {}
                None if self.visited.len() > REFERENCES_MAX => {
                    return Err(self.invalid(Invalid::TooManyReferences));
                }
                None => {
                    let document = self.version(&subject, version)?;
                    self.add_references(document.references.unwrap_or_default())?;
                    self.references.push(Source { name, text: document.schema });
                }
            }
            self.visited.insert(key, Progress::Complete);
        }
        Ok(())
    }

    fn version(&mut self, subject: &str, version: i32) -> Result<Document, DecodeError> {
        // The subject must stay one segment of the path.
        let segment = String::from_iter(form_urlencoded::byte_serialize(subject.as_bytes()));
        let segment = segment.replace('+', "%20");
        let path = format!("subjects/{segment}/versions/{version}?deleted=true");
        let is_segment = !["", ".", ".."].contains(&subject);
        match if is_segment { self.get(&path)? } else { Err(404) } {
            Ok(document) => Ok(document),
            Err(404) => Err(self.invalid(Invalid::malformed(format!(
                "the registry lacks its reference, version {version} of the subject {subject}"
            )))),
            Err(status) => Err(self.rejected(status)),
        }
    }

    /// Returns the body of a successful response, or the status of another one.
    fn get<T: DeserializeOwned>(&mut self, path: &str) -> Result<Result<T, u16>, DecodeError> {
        let Endpoint { url, authorization, agent } = self.endpoint;
        let mut request = agent.get(format!("{url}/{path}"));
        if let Some(authorization) = authorization {
            request = request.header("authorization", authorization);
        }
        let time_left = DOWNLOAD_TIMEOUT.saturating_sub(clock::since(self.began));
        let request = request.config().timeout_global(Some(time_left)).build();
        let mut response = request.call().map_err(|error| self.failed(&error))?;
        if response.status() != 200 {
            return Ok(Err(response.status().as_u16()));
        }
        let bytes_left = DOWNLOAD_BYTES_MAX.saturating_sub(self.received_bytes);
        let body = response.body_mut().with_config().limit(bytes_left as u64).read_to_vec();
        let body = body.map_err(|error| self.failed(&error))?;
        self.received_bytes += body.len();
        // The error of the parser could quote the response, which the user may not be allowed to see.
        let unexpected = |_| self.unavailable("the response is not that of a schema registry");
        serde_json::from_slice(&body).map(Ok).map_err(unexpected)
    }

    fn failed(&self, error: &ureq::Error) -> DecodeError {
        match error {
            ureq::Error::BodyExceedsLimit(_) => {
                self.invalid(Invalid::TooLarge { bytes_max: DOWNLOAD_BYTES_MAX })
            }
            _ => self.unavailable(&explain(error)),
        }
    }

    fn rejected(&self, status: u16) -> DecodeError {
        let advice =
            if matches!(status, 401 | 403) { "; check the user and the password" } else { "" };
        self.unavailable(&format!("status {status}{advice}"))
    }

    fn unavailable(&self, reason: &str) -> DecodeError {
        DecodeError::Unavailable { id: self.id, reason: reason.to_owned() }
    }

    fn invalid(&self, source: Invalid) -> DecodeError {
        DecodeError::Schema { id: self.id, source }
    }
}
