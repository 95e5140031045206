//! Finds the settings of a source by its name. No request and no metadata contains an address or a secret.

use std::collections::BTreeMap;
use std::path::PathBuf;

use varve_config::BrokerConfig;
use varve_mirror::{Failure, SourceSettings};
use varve_protocol::records::DecompressLimits;
use varve_runtime::spawn;

const NAME_BYTES_MAX: usize = 64;

#[derive(Debug)]
pub struct Sources {
    folder: PathBuf,
    /// Replaces the folder.
    simulated: Option<BTreeMap<String, SourceSettings>>,
    /// The limit for a response, and for a batch after decompression. A client has the same one.
    pub bytes_max: usize,
}

/// The settings of a source, as they were read.
pub struct SourceFile {
    pub settings: SourceSettings,
    /// Only for finding out whether the file has changed.
    pub(super) text: String,
}

impl Sources {
    pub fn new(config: &BrokerConfig, simulated: Option<BTreeMap<String, SourceSettings>>) -> Self {
        let bytes_max = config.limits.request_bytes_max.as_usize();
        Self { folder: config.mirror.sources_dir.clone(), simulated, bytes_max }
    }

    /// Whether this broker can never have a source.
    pub fn is_empty(&self) -> bool {
        self.simulated.as_ref().is_some_and(BTreeMap::is_empty)
    }

    pub(super) fn decompress_limits(&self) -> DecompressLimits {
        DecompressLimits { output_max: self.bytes_max, ..DecompressLimits::default() }
    }

    pub async fn read(&self, name: &str) -> Result<SourceFile, Failure> {
        let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_".contains(&byte);
        if !(1..=NAME_BYTES_MAX).contains(&name.len()) || !name.bytes().all(is_allowed) {
            return Err(Failure::Request(format!(
                "the name of a source has up to {NAME_BYTES_MAX} letters, digits, '-' and '_'; its addresses are in {}",
                self.folder.join("NAME.properties").display()
            )));
        }
        let path = self.folder.join(format!("{name}.properties"));
        let unreadable = |error: std::io::Error| {
            Failure::Request(format!(
                "failed to read {}: {error}; give each broker that file, with the client properties for the source",
                path.display()
            ))
        };
        if let Some(simulated) = &self.simulated {
            let settings = simulated
                .get(name)
                .ok_or_else(|| unreadable(std::io::ErrorKind::NotFound.into()))?;
            return Ok(SourceFile { settings: settings.clone(), text: String::new() });
        }
        let file = path.clone();
        let text =
            spawn::blocking(move || std::fs::read_to_string(file)).await.map_err(unreadable)?;
        Ok(SourceFile { settings: SourceSettings::parse(&text, self.bytes_max), text })
    }
}
