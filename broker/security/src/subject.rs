//! Maps the certificate of a client to the name of a user, as Kafka does (KIP-371).

use std::fmt::Write as _;

use regex::Regex;
use rustls::pki_types::CertificateDer;
use x509_cert::Certificate;
use x509_cert::attr::AttributeTypeAndValue;
use x509_cert::der::{Decode as _, Encode as _, Tag, Tagged as _};

/// The attributes that RFC 2253 writes by name.
const KEYWORDS: [(&str, &str); 9] = [
    ("2.5.4.3", "CN"),
    ("2.5.4.6", "C"),
    ("2.5.4.7", "L"),
    ("2.5.4.8", "ST"),
    ("2.5.4.9", "STREET"),
    ("2.5.4.10", "O"),
    ("2.5.4.11", "OU"),
    ("0.9.2342.19200300.100.1.1", "UID"),
    ("0.9.2342.19200300.100.1.25", "DC"),
];

/// The parsed value of `security.principal_rules`.
#[derive(Clone, Debug, Default)]
pub struct PrincipalRules(Vec<Rule>);

#[derive(Clone, Debug)]
struct Rule {
    /// Matches the whole subject.
    pattern: Regex,
    replacement: String,
    case: fn(&str) -> String,
}

impl PrincipalRules {
    /// The error names the invalid rule.
    pub fn parse(rules: &[String]) -> Result<Self, String> {
        let parse = |text: &String| {
            Rule::parse(text).ok_or_else(|| {
                format!("{text:?} is neither DEFAULT nor RULE:PATTERN/REPLACEMENT/, with an optional L or U")
            })
        };
        rules.iter().map(parse).collect::<Result<_, _>>().map(Self)
    }

    /// The result of the first rule that matches.
    pub(super) fn apply(&self, subject: &str) -> Option<String> {
        let rule = self.0.iter().find(|rule| rule.pattern.is_match(subject))?;
        Some((rule.case)(&rule.pattern.replace(subject, &rule.replacement)))
    }
}

impl Rule {
    fn parse(text: &str) -> Option<Self> {
        let text = if text == "DEFAULT" { "RULE:(?s:.*)/$0/" } else { text };
        let form = Regex::new(r"^RULE:((?:\\.|[^\\/])*)/((?:\\.|[^\\/])*)/([LU]?)$").ok()?;
        let (_, [pattern, replacement, case]) = form.captures(text)?.extract();
        // Alone first. Otherwise `a)|(b` would be valid, because its parentheses match the added ones.
        Regex::new(pattern).ok()?;
        // In Java, `$1x` is the first group and an `x`.
        let replacement = Regex::new(r"\$(\d+)").ok()?.replace_all(replacement, "$${$1}");
        Some(Self {
            pattern: Regex::new(&format!("^(?:{pattern})$")).ok()?,
            replacement: replacement.replace("\\/", "/"),
            case: match case {
                "L" => str::to_lowercase,
                "U" => str::to_uppercase,
                _ => str::to_owned,
            },
        })
    }
}

/// The subject as Java writes it (RFC 2253), so that ACLs from Kafka keep working. Without a
/// readable subject, it is the SHA-256 fingerprint.
pub(super) fn subject(der: &CertificateDer<'_>) -> String {
    let name = Certificate::from_der(der).map(|certificate| {
        let parts = certificate.tbs_certificate().subject().iter_rdn();
        let parts = parts.map(|part| part.iter().map(attribute).collect::<Vec<_>>().join("+"));
        let mut parts: Vec<String> = parts.collect();
        parts.reverse();
        parts.join(",")
    });
    let fingerprint =
        || format!("SHA256={}", hex(ring::digest::digest(&ring::digest::SHA256, der).as_ref()));
    name.ok().filter(|name| !name.is_empty()).unwrap_or_else(fingerprint)
}

/// Whether a name has the form of a subject.
pub(super) fn is_subject(name: &str) -> bool {
    name.split_once('=').is_some_and(|(kind, _)| {
        let is_number =
            kind.contains('.') && kind.bytes().all(|byte| byte == b'.' || byte.is_ascii_digit());
        is_number || kind == "SHA256" || KEYWORDS.iter().any(|(_, keyword)| *keyword == kind)
    })
}

fn attribute(attribute: &AttributeTypeAndValue) -> String {
    let number = attribute.oid.to_string();
    let value = &attribute.value;
    let keyword = KEYWORDS.iter().find(|(known, _)| *known == number).map(|(_, keyword)| *keyword);
    let is_text = matches!(
        value.tag(),
        Tag::Utf8String | Tag::PrintableString | Tag::Ia5String | Tag::TeletexString
    );
    match keyword.zip(std::str::from_utf8(value.value()).ok().filter(|_| is_text)) {
        Some((keyword, text)) => format!("{keyword}={}", escape(text)),
        None => {
            format!("{}=#{}", keyword.unwrap_or(&number), hex(&value.to_der().unwrap_or_default()))
        }
    }
}

fn escape(text: &str) -> String {
    let inner = text.len() - text.trim_start_matches(' ').len()..text.trim_end_matches(' ').len();
    let mut escaped = String::new();
    for (position, character) in text.char_indices() {
        if ",=+<>#;\"\\".contains(character) || !inner.contains(&position) {
            escaped.push('\\');
        }
        if character == '\0' { escaped.push_str("\\00") } else { escaped.push(character) }
    }
    escaped
}

fn hex(bytes: &[u8]) -> String {
    bytes.iter().fold(String::new(), |mut text, byte| {
        let _ = write!(text, "{byte:02x}");
        text
    })
}

#[cfg(test)]
mod tests {
    use rcgen::DnType::{CommonName, CustomDnType, OrganizationName};
    use rcgen::{CertificateParams, DistinguishedName, DnType, KeyPair};

    use super::*;

    #[track_caller]
    fn check(parts: &[(DnType, &str)], expected: &str) {
        let mut params = CertificateParams::default();
        params.distinguished_name = DistinguishedName::new();
        parts.iter().for_each(|(kind, value)| params.distinguished_name.push(kind.clone(), *value));
        let found = subject(params.self_signed(&KeyPair::generate().unwrap()).unwrap().der());
        assert!(found.starts_with(expected) && (parts.is_empty() || found == expected), "{found}");
        assert!(is_subject(&found));
    }

    /// NATS CVE-2026-33248.
    #[test]
    fn different_subjects_are_different_users() {
        check(&[(OrganizationName, "b"), (CommonName, "a")], "CN=a,O=b");
        check(&[(CommonName, "a"), (OrganizationName, "b")], "O=b,CN=a");
        check(&[(CommonName, "a,O=b")], "CN=a\\,O\\=b");
        check(&[(CommonName, " a+b ")], "CN=\\ a\\+b\\ ");
        check(
            &[(CustomDnType(vec![1, 2, 840, 113_549, 1, 9, 1]), "a@b")],
            "1.2.840.113549.1.9.1=#0c03614062",
        );
        check(&[], "SHA256=");
        assert!(!is_subject("dXNlcg=="));
    }

    #[test]
    fn the_first_matching_rule_applies() {
        let rules = ["RULE:^CN=(.*?),OU=ops$/$1_ops/U", "RULE:CN=([^,]*)\\/x/$1/", "DEFAULT"]
            .map(str::to_owned);
        let apply = |count, subject| PrincipalRules::parse(&rules[..count]).unwrap().apply(subject);
        assert_eq!(apply(3, "CN=ann,OU=ops").unwrap(), "ANN_OPS");
        assert_eq!(apply(3, "CN=bob/x").unwrap(), "bob");
        assert_eq!(apply(3, "O=CN=bob/x").unwrap(), "O=CN=bob/x");
        assert_eq!(apply(2, "O=CN=bob/x"), None);
        for invalid in ["", "RULE:a/b", "RULE:a)|(b/c/", "RULE:a/b/X"] {
            assert!(PrincipalRules::parse(&[invalid.to_owned()]).is_err(), "{invalid}");
        }
    }
}
