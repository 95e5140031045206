//! The URLs of an OpenID provider.

use std::net::IpAddr;

/// Whether nobody in the network can read or change what is sent to this URL: it uses HTTPS, or a
/// loopback address.
#[must_use]
pub fn is_safe_url(url: &str) -> bool {
    let is_local = |rest: &str| {
        let authority = rest.split(['/', '?', '#']).next().unwrap_or_default();
        let host = authority.rsplit_once(':').filter(|(_, port)| port.parse::<u16>().is_ok());
        let host = host.map_or(authority, |(host, _)| host).trim_matches(['[', ']']);
        host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback())
    };
    url.starts_with("https://") || url.strip_prefix("http://").is_some_and(is_local)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plain_http_must_stay_on_the_machine() {
        for url in
            ["https://id.example", "http://localhost/a", "http://127.0.0.1:80", "http://[::1]:80/"]
        {
            assert!(is_safe_url(url), "{url}");
        }
        for url in [
            "http://id.example",
            "http://localhost:80@id.example",
            "http://localhost.example",
            "file:///a",
        ] {
            assert!(!is_safe_url(url), "{url}");
        }
    }
}
