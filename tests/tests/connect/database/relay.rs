//! Stands between the sink and PostgreSQL, and lets a test rewrite simple queries or lose their responses.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::{Arc, Mutex};

pub enum Step {
    Send(String),
    /// The server runs the query, but the client's connection is closed first.
    LoseResponse,
    /// Nothing more reaches the server, and its connection stays open, as when the client's machine is cut off.
    Abandon,
}

/// Serves until the process ends. Clients must not ask for TLS.
pub fn relay(server: SocketAddr, decide: impl FnMut(&str) -> Step + Send + 'static) -> SocketAddr {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let address = listener.local_addr().expect("an address");
    let decide = Arc::new(Mutex::new(decide));
    std::thread::spawn(move || {
        for client in listener.incoming().flatten() {
            let decide = decide.clone();
            std::thread::spawn(move || {
                let server = TcpStream::connect(server)?;
                let ended = forward(&client, &server, |query| {
                    decide.lock().expect("no panic")(query)
                });
                if ended.is_err() {
                    server.shutdown(Shutdown::Both)?;
                }
                ended
            });
        }
    });
    address
}

fn read_body(mut stream: &TcpStream) -> io::Result<Vec<u8>> {
    let mut length = [0; 4];
    stream.read_exact(&mut length)?;
    let mut body = vec![0; u32::from_be_bytes(length) as usize - length.len()];
    stream.read_exact(&mut body).map(|()| body)
}

fn send(mut stream: &TcpStream, tag: &[u8], body: &[u8]) -> io::Result<()> {
    stream.write_all(&[tag, &(body.len() as u32 + 4).to_be_bytes(), body].concat())
}

fn forward(
    mut client: &TcpStream,
    server: &TcpStream,
    decide: impl Fn(&str) -> Step,
) -> io::Result<()> {
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    let (mut from, mut to) = (server.try_clone()?, client.try_clone()?);
    std::thread::spawn(move || {
        let _ = io::copy(&mut from, &mut to);
        to.shutdown(Shutdown::Both)
    });
    send(server, b"", &read_body(client)?)?;
    loop {
        let mut tag = [0];
        client.read_exact(&mut tag)?;
        let body = read_body(client)?;
        if tag != *b"Q" {
            send(server, &tag, &body)?;
            continue;
        }
        match decide(&String::from_utf8_lossy(&body[..body.len() - 1])) {
            Step::Send(query) => send(server, &tag, format!("{query}\0").as_bytes())?,
            Step::LoseResponse => {
                client.shutdown(Shutdown::Both)?;
                return send(server, &tag, &body);
            }
            Step::Abandon => return client.shutdown(Shutdown::Both),
        }
    }
}
