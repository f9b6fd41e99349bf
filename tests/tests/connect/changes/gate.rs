//! A proxy in front of the S3 server that holds chosen uploads, so that a plan stays half uploaded.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinHandle;

#[derive(Default)]
struct State {
    /// Uploads whose request line contains it are held.
    pattern: Option<&'static str>,
    /// Held requests whose clients still wait.
    waiting: usize,
    /// Held requests whose clients have gone.
    abandoned: Vec<Vec<u8>>,
    /// While uploads time out: whether one has.
    timed_out: Option<bool>,
}

pub struct Gate {
    address: SocketAddr,
    server: SocketAddr,
    state: Arc<Mutex<State>>,
    accepting: JoinHandle<()>,
}

impl Gate {
    pub async fn start(server: SocketAddr) -> Gate {
        let listener = TcpListener::bind(("127.0.0.1", 0)).await.expect("a port");
        let address = listener.local_addr().expect("it is bound");
        let state = Arc::<Mutex<State>>::default();
        let shared = state.clone();
        let accepting = tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(serve(client, server, shared.clone()));
            }
        });
        Gate {
            address,
            server,
            state,
            accepting,
        }
    }

    pub fn url(&self) -> String {
        format!("http://{}", self.address)
    }

    pub fn hold(&self, pattern: Option<&'static str>) {
        self.state.lock().unwrap().pattern = pattern;
    }

    /// Uploads reach the server, but their clients get a gateway timeout.
    pub fn time_out(&self, is_on: bool) {
        self.state.lock().unwrap().timed_out = is_on.then_some(false);
    }

    pub fn has_timed_out(&self) -> bool {
        self.state.lock().unwrap().timed_out == Some(true)
    }

    pub fn waiting(&self) -> usize {
        self.state.lock().unwrap().waiting
    }

    /// Sends the abandoned uploads whose requests contain the text, as a paused worker does when it wakes. Returns
    /// their HTTP statuses.
    pub async fn deliver_late(&self, text: &str) -> Vec<u16> {
        let requests = self.state.lock().unwrap().abandoned.clone();
        let mut statuses = Vec::new();
        for request in requests
            .iter()
            .filter(|r| String::from_utf8_lossy(r).contains(text))
        {
            let mut server = TcpStream::connect(self.server).await.expect("a connection");
            server.write_all(request).await.expect("a request");
            let mut start = [0; "HTTP/1.1 200".len()];
            server.read_exact(&mut start).await.expect("a response");
            statuses.push(
                String::from_utf8_lossy(&start[9..])
                    .parse()
                    .expect("a status"),
            );
        }
        statuses
    }
}

impl Drop for Gate {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

async fn serve(
    mut client: TcpStream,
    server: SocketAddr,
    state: Arc<Mutex<State>>,
) -> std::io::Result<()> {
    let mut request = Vec::new();
    let line_end = loop {
        if let Some(at) = request.windows(2).position(|w| w == b"\r\n") {
            break at;
        }
        if client.read_buf(&mut request).await? == 0 {
            return Ok(());
        }
    };
    let line = String::from_utf8_lossy(&request[..line_end]).into_owned();
    // One request for each connection, so that every request is seen here.
    request.splice(line_end..line_end, *b"\r\nConnection: close");
    let pattern = state.lock().unwrap().pattern;
    if line.starts_with("PUT ") && pattern.is_some_and(|p| line.contains(p)) {
        state.lock().unwrap().waiting += 1;
        let _ = client.read_to_end(&mut request).await;
        let mut state = state.lock().unwrap();
        state.waiting -= 1;
        state.abandoned.push(request);
        return Ok(());
    }
    let mut server = TcpStream::connect(server).await?;
    server.write_all(&request).await?;
    if line.starts_with("PUT ") && state.lock().unwrap().timed_out.is_some() {
        let (mut response, mut body) = server.split();
        tokio::select! {
            _ = tokio::io::copy(&mut client, &mut body) => {}
            _ = response.read_u8() => {}
        }
        if let Some(has) = &mut state.lock().unwrap().timed_out {
            *has = true;
        }
        let timeout =
            b"HTTP/1.1 504 Gateway Timeout\r\nConnection: close\r\nContent-Length: 0\r\n\r\n";
        return client.write_all(timeout).await;
    }
    tokio::io::copy_bidirectional(&mut client, &mut server).await?;
    Ok(())
}
