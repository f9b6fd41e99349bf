//! An HTTP endpoint in the test's own process, which answers as a closure says.

use std::collections::HashMap;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use serde_json::Value;

use super::rest::call;
use super::worker::Worker;

const WAIT: Duration = Duration::from_secs(120);

#[derive(Clone, Debug)]
pub struct Request {
    pub method: String,
    pub path: String,
    /// With lower-case names.
    pub headers: HashMap<String, String>,
    pub body: String,
}

/// Serves one request at a time until the process ends. `None` closes the connection without a response.
pub fn serve(
    mut respond: impl FnMut(Request) -> Option<(u16, String)> + Send + 'static,
) -> SocketAddr {
    serve_with_headers(move |request| {
        respond(request).map(|(status, body)| (status, Vec::new(), body))
    })
}

pub type Headers = Vec<(&'static str, &'static str)>;

/// As [`serve`], with response headers.
pub fn serve_with_headers(
    mut respond: impl FnMut(Request) -> Option<(u16, Headers, String)> + Send + 'static,
) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            if let Some((status, headers, body)) = read(&stream).and_then(&mut respond) {
                let length = body.len();
                let mut head =
                    format!("HTTP/1.1 {status} \r\nconnection: close\r\ncontent-length: {length}");
                for (name, value) in headers {
                    head += &format!("\r\n{name}: {value}");
                }
                // The worker may have been killed.
                let _ = stream.write_all(format!("{head}\r\n\r\n{body}").as_bytes());
            }
        }
    });
    address
}

fn read(stream: &TcpStream) -> Option<Request> {
    // The client may open a connection that it does not use.
    stream.set_read_timeout(Some(Duration::from_secs(5))).ok()?;
    let mut reader = BufReader::new(stream);
    let mut lines = (&mut reader).lines().map_while(Result::ok);
    let first = lines.next()?;
    let mut words = first.split(' ').map(str::to_owned);
    let (method, path) = (words.next()?, words.next()?);
    let headers: HashMap<_, _> = lines
        .map_while(|line| {
            let (name, value) = line.split_once(':')?;
            Some((name.to_lowercase(), value.trim().to_owned()))
        })
        .collect();
    let length = headers.get("content-length").map_or("0", String::as_str);
    let mut body = vec![0; length.parse().ok()?];
    reader.read_exact(&mut body).ok()?;
    Some(Request {
        method,
        path,
        headers,
        body: String::from_utf8(body).expect("UTF-8"),
    })
}

/// Waits until the connector has committed this offset of its only partition, or its task has failed with a trace.
pub async fn outcome(worker: &Worker, name: &str, offset: usize) -> Result<(), String> {
    let began = Instant::now();
    loop {
        let get = |what: &str| {
            call(
                worker,
                "GET",
                &format!("/connectors/{name}/{what}"),
                &Value::Null,
            )
            .1
        };
        let status = get("status");
        let task = &status["tasks"][0];
        if let Some(trace) = task["trace"].as_str().filter(|_| task["state"] == "FAILED") {
            return Err(trace.to_owned());
        }
        if get("lag")[0]["committed"] == offset {
            return Ok(());
        }
        assert!(began.elapsed() < WAIT, "{name}: {status}");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}
