//! Commands that ask a worker's REST API.

use std::process::ExitCode;
use std::time::Duration;

use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, Method};
use serde_json::Value;

use super::{Outcome, runtime};
use crate::clients::egress_policy::path_part;
use crate::clients::http::exchange;

const ASK_WAIT: Duration = Duration::from_secs(60);
/// Longest answer of a worker: all its connectors with their configurations.
const ANSWER_BYTES_MAX: usize = 64 << 20;

pub fn ask(method: Method, url: &str, path: &str, body: &Value) -> Result<Value, String> {
    let address = format!("{}{path}", url.trim_end_matches('/'));
    let wrong = |e: String| format!("{address}: {e}");
    let client = Client::builder().timeout(ASK_WAIT).build();
    let client = client.map_err(|e| wrong(e.to_string()))?;
    let mut request = client.request(method, &address);
    if !body.is_null() {
        request = request.header(CONTENT_TYPE, "application/json");
        request = request.body(body.to_string());
    }
    let request = request.build().map_err(|e| wrong(e.to_string()))?;
    let asked = exchange(&client, request, ANSWER_BYTES_MAX);
    let answer = runtime()?.block_on(asked).map_err(|e| wrong(e.reason))?;
    let json: Value = serde_json::from_slice(&answer.body).unwrap_or_default();
    if answer.is_success() {
        return Ok(json);
    }
    let message = json["message"].as_str().map(str::to_owned);
    Err(message.unwrap_or_else(|| answer.reason()))
}

pub fn get(url: &str, path: &str) -> Result<Value, String> {
    ask(Method::GET, url, path, &Value::Null)
}

pub fn list(url: &str) -> Outcome {
    let all = get(url, "/connectors?expand=status")?;
    for (name, entry) in all.as_object().into_iter().flatten() {
        let status = &entry["status"];
        let tasks = status["tasks"].as_array().map_or(&[][..], Vec::as_slice);
        let states: Vec<_> = tasks.iter().filter_map(|t| t["state"].as_str()).collect();
        println!(
            "{name}\t{}\t{}",
            text(&status["connector"]["state"]),
            states.join(",")
        );
    }
    Ok(ExitCode::SUCCESS)
}

fn text(value: &Value) -> &str {
    value.as_str().unwrap_or("?")
}

pub fn status(url: &str, name: &str) -> Outcome {
    let status = get(url, &format!("/connectors/{}/status", path_part(name)))?;
    println!("{name}\t{}", text(&status["connector"]["state"]));
    let mut failed = false;
    for task in status["tasks"].as_array().into_iter().flatten() {
        failed |= task["state"] == "FAILED";
        println!("task {}\t{}", task["id"], text(&task["state"]));
        for line in task["trace"].as_str().unwrap_or_default().lines() {
            println!("  {line}");
        }
    }
    Ok(if failed {
        ExitCode::FAILURE
    } else {
        ExitCode::SUCCESS
    })
}

pub fn restart(url: &str, name: &str, only_failed: bool) -> Outcome {
    let path = format!(
        "/connectors/{}/restart?includeTasks=true&onlyFailed={only_failed}",
        path_part(name)
    );
    ask(Method::POST, url, &path, &Value::Null)?;
    Ok(ExitCode::SUCCESS)
}

pub fn lag(url: &str, name: &str) -> Outcome {
    let lags = get(url, &format!("/connectors/{}/lag", path_part(name)))?;
    let number = |value: &Value| value.as_i64().unwrap_or_default();
    println!("TOPIC\tPARTITION\tCOMMITTED\tEND\tLAG");
    for lag in lags.as_array().into_iter().flatten() {
        let (topic, partition) = (text(&lag["topic"]), number(&lag["partition"]));
        let end = number(&lag["end"]);
        match lag["committed"].as_i64() {
            Some(committed) => {
                let left = end - committed;
                println!("{topic}\t{partition}\t{committed}\t{end}\t{left}");
            }
            None => println!("{topic}\t{partition}\t-\t{end}\t-"),
        }
    }
    Ok(ExitCode::SUCCESS)
}
