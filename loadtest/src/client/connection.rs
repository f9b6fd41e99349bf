//! One TCP connection to one broker, one request at a time: for everything that is not measured.

use std::io;
use std::time::Duration;

use bytes::{Buf, BufMut, BytesMut};
use kafka_protocol::messages::{ApiKey, ApiVersionsRequest, RequestHeader};
use kafka_protocol::protocol::{Encodable, Request, StrBytes};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::task::JoinSet;

use super::access::{Access, Stream};
use super::read::{Reader, Truncated};
use super::{CLIENT_ID, version};
use crate::error::{LoadError, Result};

/// Who says nothing for so long hangs: to connect, and wherever another broker may lead by now.
pub const HANG_TIMEOUT_MS: u64 = 10_000;
/// Where others may answer, none is waited for longer.
const ANY_TIMEOUT_MS: u64 = 2_000;
/// After which the next one is asked, too: a host that is gone says nothing.
const ANY_NEXT_MS: u64 = 50;
/// Longer than the slowest CreateTopics.
const REQUEST_TIMEOUT_MS: u64 = 180_000;
/// Metadata of a hundred thousand partitions fits.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// What the harness needs served, by name for the error.
const NEEDED: [(ApiKey, &str, i16); 6] = [
    (ApiKey::Produce, "Produce", version::PRODUCE),
    (ApiKey::Fetch, "Fetch", version::FETCH),
    (ApiKey::ListOffsets, "ListOffsets", version::LIST_OFFSETS),
    (ApiKey::Metadata, "Metadata", version::METADATA),
    (ApiKey::CreateTopics, "CreateTopics", version::CREATE_TOPICS),
    (
        ApiKey::InitProducerId,
        "InitProducerId",
        version::INIT_PRODUCER_ID,
    ),
];

/// API key, oldest version, newest version.
pub type ServedApi = (i16, i16, i16);

pub struct Connection {
    pub address: String,
    /// A longer answer is refused.
    pub answer_bytes_max: usize,
    pub access: Access,
    stream: Stream,
    buffer: BytesMut,
    correlation_id: i32,
}

/// A bare stream that is logged in, for callers that write frames of their own.
pub async fn open_stream(access: &Access, address: &str) -> Result<Stream> {
    Ok(Connection::open(access, address).await?.stream)
}

async fn within<T>(ms: u64, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(Duration::from_millis(ms), work)
        .await
        .unwrap_or_else(|_| {
            Err(io::Error::new(
                io::ErrorKind::TimedOut,
                format!("no answer in {ms} ms"),
            ))
        })
}

/// What comes of `work` with a broker; one that hangs is as good as gone.
pub async fn in_time<T>(address: &str, work: impl Future<Output = Result<T>>) -> Result<T> {
    let done = within(HANG_TIMEOUT_MS, async { io::Result::Ok(work.await) }).await;
    done.unwrap_or_else(|cause| {
        Err(LoadError::Lost {
            address: address.to_string(),
            cause,
        })
    })
}

impl Connection {
    /// Connects to the first that can be reached of one or more brokers, as `bootstrap.servers` lists them, and logs in.
    pub async fn open(access: &Access, bootstrap: &str) -> Result<Self> {
        let mut brokers = bootstrap.split(',').map(str::trim).peekable();
        loop {
            let opened = Connection::open_one(access, brokers.next().unwrap_or_default()).await;
            if opened.is_ok() || brokers.peek().is_none() {
                return opened;
            }
        }
    }

    async fn open_one(access: &Access, address: &str) -> Result<Self> {
        let config = ottla_client::Config {
            client_id: CLIENT_ID.into(),
            security: access.security.clone(),
            max_response_bytes: ANSWER_BYTES_MAX,
        };
        let timeout = Duration::from_millis(HANG_TIMEOUT_MS);
        let opened = ottla_client::Connection::open(address, &config, timeout).await;
        Ok(Connection {
            address: address.to_string(),
            answer_bytes_max: ANSWER_BYTES_MAX,
            access: access.clone(),
            stream: opened.map_err(LoadError::opening)?.into_stream(),
            buffer: BytesMut::new(),
            correlation_id: 0,
        })
    }

    /// Connects and checks that the broker serves every version the harness speaks.
    pub async fn open_checked(access: &Access, address: &str) -> Result<Self> {
        let mut connection = Connection::open(access, address).await?;
        let served = connection.api_versions().await?;
        for (key, api, version) in NEEDED {
            let is_served =
                |(k, min, max): &ServedApi| *k == key as i16 && (*min..=*max).contains(&version);
            if !served.iter().any(is_served) {
                let address = address.to_string();
                return Err(LoadError::Unsupported {
                    address,
                    api,
                    version,
                });
            }
        }
        Ok(connection)
    }

    /// Connects to whichever of them answers.
    pub async fn open_any(access: &Access, addresses: &[String]) -> Result<Self> {
        let mut last = LoadError::Usage("no broker is known".into());
        let (mut asked, mut others) = (JoinSet::new(), addresses.iter());
        loop {
            let next = others.next().cloned();
            let wait_ms = next.as_ref().map_or(ANY_TIMEOUT_MS, |_| ANY_NEXT_MS);
            if let Some(address) = next {
                asked.spawn(Connection::open_soon(access.clone(), address));
            }
            match tokio::time::timeout(Duration::from_millis(wait_ms), asked.join_next()).await {
                Ok(Some(Ok(Ok(connection)))) => return Ok(connection),
                Ok(Some(Ok(Err(error)))) => last = error,
                Ok(Some(Err(panic))) => std::panic::resume_unwind(panic.into_panic()),
                Ok(None) => return Err(last),
                Err(_) => {}
            }
        }
    }

    async fn open_soon(access: Access, address: String) -> Result<Self> {
        let opened = Connection::open_checked(&access, &address);
        let opened = tokio::time::timeout(Duration::from_millis(ANY_TIMEOUT_MS), opened).await;
        opened.unwrap_or_else(|_| Err(LoadError::Timeout(format!("{address} does not answer"))))
    }

    pub async fn api_versions(&mut self) -> Result<Vec<ServedApi>> {
        let answer = self
            .request(version::API_VERSIONS, &ApiVersionsRequest::default())
            .await?;
        let (code, served) = self.parse(&answer, parse_api_versions)?;
        LoadError::check(code, || format!("{} refused ApiVersions", self.address))?;
        Ok(served)
    }

    /// Sends one request and returns the body of its answer.
    pub async fn request<R: Request>(&mut self, version: i16, request: &R) -> Result<BytesMut> {
        self.correlation_id = self.correlation_id.wrapping_add(1);
        let frame = encode(self.correlation_id, version, request)?;
        let answer = within(REQUEST_TIMEOUT_MS, self.exchange(&frame)).await;
        let mut answer = answer.map_err(|cause| self.lost(cause))?;
        if answer.len() < 4 || answer.get_i32() != self.correlation_id {
            return Err(self.malformed("an answer to another request"));
        }
        Ok(answer)
    }

    async fn exchange(&mut self, frame: &[u8]) -> io::Result<BytesMut> {
        self.stream.write.write_all(frame).await?;
        self.stream.write.flush().await?;
        read_frame(
            &mut self.stream.read,
            &mut self.buffer,
            self.answer_bytes_max,
        )
        .await
    }

    /// Reads an answer's body with one of the parsers of this module's neighbours.
    pub fn parse<T>(
        &self,
        body: &[u8],
        parser: impl FnOnce(&mut Reader<'_>) -> std::result::Result<T, Truncated>,
    ) -> Result<T> {
        parser(&mut Reader::new(body)).map_err(|Truncated| self.malformed("it ends too early"))
    }

    fn lost(&self, cause: io::Error) -> LoadError {
        LoadError::Lost {
            address: self.address.clone(),
            cause,
        }
    }

    fn malformed(&self, what: &str) -> LoadError {
        LoadError::Malformed {
            address: self.address.clone(),
            what: what.into(),
        }
    }
}

fn parse_api_versions(r: &mut Reader<'_>) -> std::result::Result<(i16, Vec<ServedApi>), Truncated> {
    let code = r.i16()?;
    let count = r.array_len(6)?;
    let served = (0..count).map(|_| Ok((r.i16()?, r.i16()?, r.i16()?)));
    Ok((code, served.collect::<std::result::Result<_, _>>()?))
}

/// A whole request frame: length, header, body.
pub fn encode<R: Request>(correlation_id: i32, version: i16, request: &R) -> Result<BytesMut> {
    let key = ApiKey::try_from(R::KEY).expect("a request of the crate has a key of the crate");
    let header = RequestHeader::default()
        .with_request_api_key(R::KEY)
        .with_request_api_version(version)
        .with_correlation_id(correlation_id)
        .with_client_id(Some(StrBytes::from_static_str(CLIENT_ID)));
    let mut frame = BytesMut::new();
    frame.put_i32(0);
    header
        .encode(&mut frame, key.request_header_version(version))
        .and_then(|()| request.encode(&mut frame, version))
        .map_err(|error| LoadError::Usage(format!("cannot encode {key:?}: {error}")))?;
    let length = (frame.len() - 4) as u32;
    frame[..4].copy_from_slice(&length.to_be_bytes());
    Ok(frame)
}

/// Reads one frame without its length. `buffer` keeps what was read beyond it.
pub async fn read_frame(
    stream: &mut (impl AsyncReadExt + Unpin),
    buffer: &mut BytesMut,
    bytes_max: usize,
) -> io::Result<BytesMut> {
    fill(stream, buffer, 4).await?;
    let length = usize::try_from(buffer.get_i32()).unwrap_or(usize::MAX);
    if length > bytes_max {
        let what = format!("a frame of {length} bytes, more than {bytes_max}");
        return Err(io::Error::new(io::ErrorKind::InvalidData, what));
    }
    fill(stream, buffer, length).await?;
    Ok(buffer.split_to(length))
}

async fn fill(
    stream: &mut (impl AsyncReadExt + Unpin),
    buffer: &mut BytesMut,
    bytes: usize,
) -> io::Result<()> {
    while buffer.len() < bytes {
        buffer.reserve(bytes - buffer.len());
        if stream.read_buf(buffer).await? == 0 {
            return Err(io::Error::new(
                io::ErrorKind::UnexpectedEof,
                "closed by the peer",
            ));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::start::free_address;
    use crate::stub::{Fault, Stub};

    #[tokio::test]
    async fn frames_are_split_and_bounded() {
        let mut wire: &[u8] = &[0, 0, 0, 2, 1, 2, 0, 0, 0, 1, 3, 0, 1, 0, 0];
        let mut buffer = BytesMut::new();
        assert_eq!(
            &read_frame(&mut wire, &mut buffer, 10).await.unwrap()[..],
            [1, 2]
        );
        assert_eq!(
            &read_frame(&mut wire, &mut buffer, 10).await.unwrap()[..],
            [3]
        );
        let error = read_frame(&mut wire, &mut buffer, 10).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        let mut short: &[u8] = &[0, 0, 0, 9, 1];
        let error = read_frame(&mut short, &mut BytesMut::new(), 10)
            .await
            .unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof);
        let mut negative: &[u8] = &[0xff, 0xff, 0xff, 0xff];
        let error = read_frame(&mut negative, &mut BytesMut::new(), 10)
            .await
            .unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    }

    #[tokio::test]
    async fn one_broker_of_the_list_is_enough() {
        let there = Stub::start(Fault::None).await;
        let gone = free_address().unwrap();
        let open = async |bootstrap: String| Connection::open(&Access::default(), &bootstrap).await;
        let opened = open(format!("{gone}, {there},{gone}")).await.unwrap();
        assert_eq!(opened.address, there);
        let error = open(format!("{gone},{gone}")).await.err().unwrap();
        assert!(error.to_string().contains(&gone.to_string()), "{error}");
    }

    #[tokio::test(start_paused = true)]
    async fn who_hangs_is_as_good_as_gone() {
        let hangs = std::future::pending::<Result<()>>();
        let error = in_time("x:1", hangs).await.unwrap_err();
        assert!(matches!(error, LoadError::Lost { .. }) && error.may_pass());
    }

    #[test]
    fn api_versions_are_parsed() {
        let body = [0, 0, 0, 0, 0, 2, 0, 0, 0, 3, 0, 13, 0, 18, 0, 0, 0, 4];
        let parsed = parse_api_versions(&mut Reader::new(&body)).unwrap();
        assert_eq!(parsed, (0, vec![(0, 3, 13), (18, 0, 4)]));
        assert!(parse_api_versions(&mut Reader::new(&body[..17])).is_err());
    }
}
