//! Commands that ask a worker's REST API.

use std::collections::HashMap;
use std::process::ExitCode;
use std::time::Duration;

use ottla_security::tls::configure_http;
use reqwest::header::CONTENT_TYPE;
use reqwest::{Client, Method};
use serde_json::Value;

use super::{Outcome, Rest, runtime};
use crate::base::http::read_properties;
use crate::clients::egress_policy::path_part;
use crate::clients::http::exchange;

const ASK_WAIT: Duration = Duration::from_secs(60);
/// Longest answer of a worker: all its connectors with their configurations.
const ANSWER_BYTES_MAX: usize = 64 << 20;

/// The credentials and `ssl.*` keys from `--command-config`, the environment and `--ca-file`.
fn settings(worker: &Rest) -> Result<HashMap<String, String>, String> {
    let mut settings = HashMap::new();
    if let Some(file) = &worker.command_config {
        let entries = read_properties(file).map_err(|e| format!("{}: {e}", file.display()))?;
        settings.extend(entries);
    }
    for key in ["username", "password", "token"] {
        let variable = std::env::var(format!("OTTLA_CONNECT_{}", key.to_ascii_uppercase()));
        let value = variable.ok().filter(|value| !value.is_empty());
        if let Some(value) = value.or(settings.remove(key)) {
            settings.insert(key.to_owned(), value.trim().to_owned());
        }
    }
    if let Some(file) = &worker.ca_file {
        settings.retain(|key, _| !key.starts_with("ssl.truststore."));
        settings.insert("ssl.truststore.type".into(), "PEM".into());
        settings.insert("ssl.truststore.location".into(), file.display().to_string());
    }
    Ok(settings)
}

pub fn ask(method: Method, worker: &Rest, path: &str, body: &Value) -> Result<Value, String> {
    let address = format!("{}{path}", worker.url.trim_end_matches('/'));
    let wrong = |e: String| format!("{address}: {e}");
    let settings = settings(worker)?;
    let lookup = |key: &str| settings.get(key).cloned();
    let client = configure_http(Client::builder().timeout(ASK_WAIT), &lookup).map_err(|e| e.0)?;
    let client = client.build().map_err(|e| wrong(e.to_string()))?;
    let mut request = client.request(method, &address);
    match ["token", "username", "password"].map(lookup) {
        [None, None, None] => {}
        [Some(token), None, None] => request = request.bearer_auth(token),
        [None, Some(user), Some(password)] => request = request.basic_auth(user, Some(password)),
        _ => return Err("set either a token, or both a username and a password".into()),
    }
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
    if answer.status == 401 {
        return Err(wrong(
            "the login is missing or was rejected. Use --command-config, or set OTTLA_CONNECT_USERNAME and \
             OTTLA_CONNECT_PASSWORD, or OTTLA_CONNECT_TOKEN"
                .into(),
        ));
    }
    let message = json["message"].as_str().map(str::to_owned);
    Err(message.unwrap_or_else(|| answer.reason()))
}

pub fn get(worker: &Rest, path: &str) -> Result<Value, String> {
    ask(Method::GET, worker, path, &Value::Null)
}

pub fn list(worker: &Rest) -> Outcome {
    let all = get(worker, "/connectors?expand=status")?;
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

pub fn status(worker: &Rest, name: &str) -> Outcome {
    let status = get(worker, &format!("/connectors/{}/status", path_part(name)))?;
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

pub fn restart(worker: &Rest, name: &str, only_failed: bool) -> Outcome {
    let path = format!(
        "/connectors/{}/restart?includeTasks=true&onlyFailed={only_failed}",
        path_part(name)
    );
    ask(Method::POST, worker, &path, &Value::Null)?;
    Ok(ExitCode::SUCCESS)
}

pub fn lag(worker: &Rest, name: &str) -> Outcome {
    let lags = get(worker, &format!("/connectors/{}/lag", path_part(name)))?;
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
