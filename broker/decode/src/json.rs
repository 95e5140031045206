//! Writes one line of JSON, up to [`JSON_BYTES_MAX`].

use std::io::{self, Write};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use serde::Serialize;

use crate::error::Invalid;
use crate::limits::JSON_BYTES_MAX;

const TOO_LARGE: Invalid = Invalid::TooLarge { bytes_max: JSON_BYTES_MAX };

#[derive(Debug, Default)]
pub(crate) struct Json(Vec<u8>);

impl Json {
    /// Appends text that is JSON already.
    pub(crate) fn raw(&mut self, text: &str) -> Result<(), Invalid> {
        self.write_all(text.as_bytes()).map_err(|_| TOO_LARGE)
    }

    pub(crate) fn scalar(&mut self, value: &(impl Serialize + ?Sized)) -> Result<(), Invalid> {
        serde_json::to_writer(self, value).map_err(|_| TOO_LARGE)
    }

    /// JSON has no numbers for NaN and infinity, so they become strings.
    pub(crate) fn float(
        &mut self,
        value: impl Serialize + Into<f64> + Copy,
    ) -> Result<(), Invalid> {
        let wide: f64 = value.into();
        if wide.is_finite() { self.scalar(&value) } else { self.scalar(&wide.to_string()) }
    }

    pub(crate) fn bytes(&mut self, bytes: &[u8]) -> Result<(), Invalid> {
        self.scalar(&STANDARD.encode(bytes))
    }

    pub(crate) fn array<T>(
        &mut self,
        items: impl IntoIterator<Item = T>,
        write: impl FnMut(&mut Self, T) -> Result<(), Invalid>,
    ) -> Result<(), Invalid> {
        self.raw("[")?;
        self.separated(items, write)?;
        self.raw("]")
    }

    pub(crate) fn object<T>(
        &mut self,
        members: impl IntoIterator<Item = (impl AsRef<str>, T)>,
        mut write: impl FnMut(&mut Self, T) -> Result<(), Invalid>,
    ) -> Result<(), Invalid> {
        self.raw("{")?;
        self.separated(members, |json, (name, value)| {
            json.scalar(name.as_ref())?;
            json.raw(":")?;
            write(json, value)
        })?;
        self.raw("}")
    }

    pub(crate) fn finish(self) -> String {
        String::from_utf8(self.0).expect("only text was appended")
    }

    fn separated<T>(
        &mut self,
        items: impl IntoIterator<Item = T>,
        mut write: impl FnMut(&mut Self, T) -> Result<(), Invalid>,
    ) -> Result<(), Invalid> {
        for (index, item) in items.into_iter().enumerate() {
            if index > 0 {
                self.raw(",")?;
            }
            write(self, item)?;
        }
        Ok(())
    }
}

impl Write for Json {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self.0.len() + bytes.len() <= JSON_BYTES_MAX {
            true => self.0.write(bytes),
            false => Err(io::ErrorKind::FileTooLarge.into()),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Checks JSON, and puts it on one line. serde_json skips nested values without recursion.
pub(crate) fn one_line(bytes: &[u8]) -> Result<String, Invalid> {
    let text = str::from_utf8(bytes).map_err(Invalid::malformed)?;
    serde_json::from_str::<serde::de::IgnoredAny>(text).map_err(Invalid::malformed)?;
    Ok(text.replace(['\n', '\r'], " "))
}
