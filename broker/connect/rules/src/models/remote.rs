//! A model behind an HTTP endpoint: retries, and whether a row or the endpoint is at fault.

use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use bytes::Bytes;
use ottla_client::Backoff;
use ottla_client::http::Failed;
use ottla_connect::audit::hex;
use ottla_connect_sdk::clients::aws;
use ottla_connect_sdk::clients::http::{Answer, Signer, exchange};
use ottla_sql::model::{Model, PredictError};
use ottla_sql::value::{Column, DataError, Datum, Row, Type};
use reqwest::header::HeaderMap;
use reqwest::{Client, Method, Request, Url};
use sha2::{Digest, Sha256};

use super::options::{Options, column_name};
use super::{Access, network};

/// For one batch with all its requests.
const BATCH_TIMEOUT: Duration = Duration::from_secs(10);
/// The default and the greatest `batch-size`.
const BATCH_ROWS: usize = 256;
/// No retry of a request starts later than this.
const RETRY_TIME: Duration = Duration::from_secs(3);
const RESPONSE_BYTES_MAX: usize = 8 << 20;
const MESSAGE_CHARS_MAX: usize = 300;

pub trait Protocol: Send + Sync + 'static {
    /// The rows have no infinite number.
    fn encode(&self, rows: &[Row]) -> Vec<u8>;

    /// The outputs of this many rows, row by row, as text. `None` is NULL.
    fn decode(&self, body: &[u8], rows: usize) -> Result<Vec<Option<String>>, String>;

    /// The status with which the model itself answered, if the request reached it.
    fn model_status(&self, answer: &Answer) -> Option<u16>;
}

/// Where requests go, and how they log in.
pub struct Endpoint {
    pub url: Url,
    pub headers: HeaderMap,
    pub signer: Option<Signer>,
}

struct Caller {
    client: Client,
    endpoint: Endpoint,
    protocol: Box<dyn Protocol>,
    inputs: Vec<Column>,
    outputs: Vec<Column>,
    shows_records: bool,
    /// The last row that the endpoint has scored.
    accepted: Mutex<Option<Row>>,
    is_denied: AtomicBool,
}

struct Remote {
    caller: Arc<Caller>,
    hash: String,
    batch_rows: usize,
}

enum Failure {
    /// The model calls the request invalid, or has no score for a row.
    Rejected(String),
    /// With the delay that the server asks for.
    Transient(String, Duration),
    Lasting(String),
}

pub fn load(
    endpoint: Endpoint,
    protocol: impl Protocol,
    options: &Options,
    access: &Access,
) -> Result<Arc<dyn Model>, String> {
    let batch_rows = options
        .get("batch-size")
        .map_or(Some(BATCH_ROWS), |text| text.parse().ok());
    let batch_rows = batch_rows.filter(|rows| (1..=BATCH_ROWS).contains(rows));
    Ok(Arc::new(Remote {
        batch_rows: batch_rows.ok_or(format!(
            "'batch-size' must be a number from 1 to {BATCH_ROWS}"
        ))?,
        hash: hex(&Sha256::digest(endpoint.url.as_str())),
        caller: Arc::new(Caller {
            client: network::client(access)?,
            endpoint,
            protocol: Box::new(protocol),
            inputs: options.declaration.inputs.clone(),
            outputs: options.declaration.outputs.clone(),
            shows_records: access.shows_records,
            accepted: Mutex::default(),
            is_denied: AtomicBool::new(false),
        }),
    }))
}

/// The error for a response with this many values.
pub fn wrong_count(values: usize, rows: usize, outputs: usize) -> String {
    format!("the response has {values} values for {rows} rows, but OUTPUT has {outputs} columns")
}

fn output(text: Option<&str>, column: &Column) -> Result<Datum, String> {
    let Some(text) = text else {
        return Ok(Datum::Null);
    };
    let whole = || {
        text.parse::<f64>()
            .ok()
            .filter(|n| n.fract() == 0.0 && n.abs() < 9e15)
    };
    let datum = match column.ty {
        Type::Double => text.parse().ok().map(Datum::Double),
        Type::Integer => text
            .parse()
            .ok()
            .or(whole().map(|n| n as i64))
            .map(Datum::Integer),
        Type::Boolean => match text.to_ascii_lowercase().as_str() {
            "true" | "1" | "1.0" => Some(Datum::Boolean(true)),
            "false" | "0" | "0.0" => Some(Datum::Boolean(false)),
            _ => None,
        },
        _ => Some(Datum::text(text)),
    };
    datum.ok_or_else(|| {
        format!(
            "the response's `{}` is not a {}",
            column_name(column),
            column.ty
        )
    })
}

fn is_missing(value: &Datum, column: &Column) -> bool {
    column.ty != Type::Text && (value.is_null() || value.as_f64().is_some_and(f64::is_nan))
}

impl Caller {
    async fn exchange(&self, body: Bytes) -> Result<Answer, Failed> {
        let mut request = Request::new(Method::POST, self.endpoint.url.clone());
        *request.headers_mut() = self.endpoint.headers.clone();
        *request.body_mut() = Some(body.clone().into());
        self.is_denied.store(false, Ordering::Relaxed);
        if let Some(signer) = &self.endpoint.signer {
            let signed = signer.sign(&mut request, body).await;
            signed.inspect_err(|error| self.is_denied.store(error.is_denial, Ordering::Relaxed))?;
        }
        exchange(&self.client, request, RESPONSE_BYTES_MAX).await
    }

    fn failure(&self, answer: &Answer) -> Failure {
        let code = answer.headers.get("x-amzn-errortype");
        let code = code.and_then(|code| code.to_str().ok()?.split(':').next());
        let mut why = format!("status {}{}", answer.status, network::error_code(code));
        let json: serde_json::Value = serde_json::from_slice(&answer.body).unwrap_or_default();
        let mut fields = ["error", "message", "Message"].into_iter();
        if let Some(message) = fields.find_map(|name| json[name].as_str())
            && self.shows_records
        {
            why += ": ";
            why.extend(message.chars().take(MESSAGE_CHARS_MAX));
        }
        let is_denied = aws::is_denial(answer.status, code.unwrap_or_default());
        self.is_denied.store(is_denied, Ordering::Relaxed);
        let of_model = self.protocol.model_status(answer);
        match of_model {
            Some(400 | 413 | 422) => Failure::Rejected(why),
            _ if aws::is_transient(of_model.unwrap_or(answer.status), code.unwrap_or_default()) => {
                Failure::Transient(why, answer.retry_after())
            }
            _ => Failure::Lasting(why),
        }
    }

    async fn attempt(&self, rows: &[Row]) -> Result<Vec<Row>, Failure> {
        let answer = match self.exchange(self.protocol.encode(rows).into()).await {
            Ok(answer) if answer.status == 200 => answer,
            Ok(answer) => return Err(self.failure(&answer)),
            Err(failed) if failed.permanent => return Err(Failure::Lasting(failed.reason)),
            Err(failed) => return Err(Failure::Transient(failed.reason, Duration::ZERO)),
        };
        let values = self.protocol.decode(&answer.body, rows.len());
        let row = |values: &[Option<String>]| -> Result<Row, String> {
            let pairs = values.iter().zip(&self.outputs);
            pairs
                .map(|(text, column)| output(text.as_deref(), column))
                .collect()
        };
        let results =
            values.and_then(|values| values.chunks(self.outputs.len()).map(row).collect());
        let results: Vec<Row> = results.map_err(Failure::Lasting)?;
        // A condition on such a score would drop the row without a trace.
        let mut values = results.iter().flat_map(|row| row.iter().zip(&self.outputs));
        if let Some((_, column)) = values.find(|(value, column)| is_missing(value, column)) {
            let why = format!("its `{}` is NULL or NaN", column_name(column));
            return Err(Failure::Rejected(why));
        }
        *self.accepted.lock().unwrap_or_else(PoisonError::into_inner) = rows.last().cloned();
        Ok(results)
    }

    /// The inner error is a rejection, and the outer one any other failure.
    async fn call(&self, rows: &[Row]) -> Result<Result<Vec<Row>, String>, String> {
        let mut backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));
        let began = Instant::now();
        loop {
            match self.attempt(rows).await {
                Ok(results) => return Ok(Ok(results)),
                Err(Failure::Rejected(why)) => return Ok(Err(why)),
                Err(Failure::Lasting(why)) => return Err(why),
                Err(Failure::Transient(why, asked)) => {
                    let delay = backoff.next_delay().max(asked.min(RETRY_TIME));
                    tokio::time::sleep(delay).await;
                    if began.elapsed() > RETRY_TIME {
                        return Err(why);
                    }
                }
            }
        }
    }

    /// Rows that a working endpoint would probably accept: a known one, some of the batch, and zeros.
    fn probes(&self, rows: &[Row]) -> Vec<Row> {
        let accepted = self
            .accepted
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone();
        let zero = |column: &Column| match column.ty {
            Type::Text => Datum::text(""),
            Type::Boolean => Datum::Boolean(false),
            _ => Datum::Integer(0),
        };
        let sample = rows.iter().rev().step_by(rows.len().div_ceil(4)).cloned();
        let zeros = self.inputs.iter().map(zero).collect();
        accepted.into_iter().chain(sample).chain([zeros]).collect()
    }

    /// Some servers also answer 400 for a missing model or a wrong shape, which must not make every row a bad record.
    /// So a rejection counts only if the endpoint accepts another row, and then rejects these again.
    async fn score(&self, rows: &[Row]) -> Result<Result<Vec<Row>, String>, String> {
        let why = match self.call(rows).await? {
            Ok(results) => return Ok(Ok(results)),
            Err(why) => why,
        };
        for probe in self.probes(rows) {
            if self.call(&[probe]).await?.is_ok() {
                return self.call(rows).await;
            }
        }
        Err(format!("it rejects every row: {why}"))
    }
}

impl Remote {
    fn score(&self, rows: &[Row]) -> Result<Vec<Row>, PredictError> {
        let (caller, count, rows) = (self.caller.clone(), rows.len(), rows.to_vec());
        let scored = network::wait(BATCH_TIMEOUT, async move { caller.score(&rows).await });
        let scored = scored.map_err(|why| match count {
            1 => why,
            _ => {
                format!("{why} for {count} rows. If the model is that slow, lower its 'batch-size'")
            }
        });
        match scored.flatten() {
            Ok(Ok(results)) => Ok(results),
            Ok(Err(why)) => Err(bad_row(format!("the endpoint rejects the row: {why}"))),
            Err(why) => {
                let server = self.caller.endpoint.url.origin().ascii_serialization();
                Err(PredictError::Unavailable(format!(
                    "the endpoint at {server} is not usable: {why}"
                )))
            }
        }
    }
}

fn bad_row(why: String) -> PredictError {
    PredictError::Data(DataError::new(why))
}

impl Model for Remote {
    fn hash(&self) -> &str {
        &self.hash
    }

    fn is_remote(&self) -> bool {
        true
    }

    fn is_denied(&self) -> bool {
        self.caller.is_denied.load(Ordering::Relaxed)
    }

    fn predict(&self, rows: &[Row]) -> Result<Vec<Row>, PredictError> {
        let mut values = rows.iter().flatten();
        if values.any(|datum| matches!(datum, Datum::Double(number) if number.is_infinite())) {
            return Err(bad_row(
                "an infinite number cannot be sent to an endpoint".into(),
            ));
        }
        let mut results = Vec::with_capacity(rows.len());
        for batch in rows.chunks(self.batch_rows) {
            results.append(&mut self.score(batch)?);
        }
        Ok(results)
    }
}

impl fmt::Debug for Remote {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.hash)
    }
}
