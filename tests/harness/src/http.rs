//! Sends requests to the HTTP port of a broker.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::Duration;

/// How long a response may take.
const RESPONSE_MAX: Duration = Duration::from_secs(30);

/// Requests `path` and returns the status and the body.
///
/// # Panics
/// If there is no response.
pub fn get(address: SocketAddr, path: &str) -> (u16, String) {
    get_with(address, path, "Host: localhost")
}

/// As [`get`], with these lines in the header.
///
/// # Panics
/// If there is no response.
pub fn get_with(address: SocketAddr, path: &str, headers: &str) -> (u16, String) {
    exchange(address, &format!("GET {path} HTTP/1.1\r\n{headers}\r\nConnection: close\r\n\r\n"))
}

/// As [`get_with`], but submits an encoded form.
///
/// # Panics
/// If there is no response.
pub fn post(address: SocketAddr, path: &str, headers: &str, form: &str) -> (u16, String) {
    let kind = format!(
        "Content-Type: application/x-www-form-urlencoded\r\nContent-Length: {}",
        form.len()
    );
    exchange(address, &format!("POST {path} HTTP/1.1\r\n{headers}\r\n{kind}\r\n\r\n{form}"))
}

fn exchange(address: SocketAddr, request: &str) -> (u16, String) {
    let mut stream = TcpStream::connect(address).expect("the port is open");
    stream.set_read_timeout(Some(RESPONSE_MAX)).expect("a time that is not zero");
    stream.write_all(request.as_bytes()).expect("the request is taken");
    let mut response = String::new();
    stream.read_to_string(&mut response).expect("a response comes");
    let status = response.split(' ').nth(1).and_then(|status| status.parse().ok());
    let body = response.split_once("\r\n\r\n").map(|(_, body)| body.to_owned());
    (status.expect("a response has a status"), body.expect("a response has a body"))
}
