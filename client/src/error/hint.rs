//! The likely cause of a failed connection, for programs that give their own advice.

use std::io;

/// What is probably wrong with the security settings. The most certain causes are the smallest.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum ConnectHint {
    /// The certificate of the broker has expired. With QUIC, it may also be not valid yet.
    BrokerCertificateExpired,
    /// The certificate of this client has expired, or is not valid yet.
    ClientCertificateExpired,
    /// The broker requires a certificate, and this client has sent none.
    ClientCertificateRequired,
    /// The broker disconnected at the first request of a client without a login.
    MayRequireLogin,
    /// The broker disconnected during the version handshake.
    MayRequireTls,
    /// The TLS handshake failed for another reason.
    TlsFailed,
}

impl ConnectHint {
    #[cfg(not(feature = "tls"))]
    pub(crate) fn of_io(_: &io::Error) -> Option<Self> {
        None
    }

    /// In TLS 1.3, a client receives the rejection of its certificate only after the handshake.
    #[cfg(feature = "tls")]
    pub(crate) fn of_io(error: &io::Error) -> Option<Self> {
        use rustls::CertificateError::{Expired, ExpiredContext};
        let inner = error.get_ref()?;
        #[cfg(feature = "quic")]
        if let Some(error) = inner.source().and_then(|source| source.downcast_ref()) {
            return Self::of_quic(error);
        }
        match inner.downcast_ref::<rustls::Error>()? {
            rustls::Error::AlertReceived(alert) => Self::of_received_alert(*alert),
            rustls::Error::InvalidCertificate(Expired | ExpiredContext { .. }) => {
                Some(Self::BrokerCertificateExpired)
            }
            _ => None,
        }
    }

    #[cfg(feature = "quic")]
    pub(crate) fn of_quic(error: &quinn::ConnectionError) -> Option<Self> {
        /// The error code of the TLS alert 0 (RFC 9001, section 4.8).
        const FIRST_ALERT: u64 = 0x100;
        let alert = |code: quinn::TransportErrorCode| {
            let number = u8::try_from(u64::from(code).checked_sub(FIRST_ALERT)?).ok()?;
            Some(rustls::AlertDescription::from(number))
        };
        match error {
            quinn::ConnectionError::ConnectionClosed(close) => {
                Self::of_received_alert(alert(close.error_code)?)
            }
            quinn::ConnectionError::TransportError(sent) => (alert(sent.code)?
                == rustls::AlertDescription::CertificateExpired)
                .then_some(Self::BrokerCertificateExpired),
            _ => None,
        }
    }

    #[cfg(feature = "tls")]
    fn of_received_alert(alert: rustls::AlertDescription) -> Option<Self> {
        match alert {
            rustls::AlertDescription::CertificateExpired => Some(Self::ClientCertificateExpired),
            rustls::AlertDescription::CertificateRequired => Some(Self::ClientCertificateRequired),
            _ => None,
        }
    }
}
