//! KServe's v2 protocol, also called the Open Inference Protocol, with JSON tensors.

use std::sync::Arc;

use ottla_connect_sdk::clients::http::{Answer, typed};
use ottla_sql::model::Model;
use ottla_sql::value::{Column, Datum, Row, Type};
use reqwest::header::{self, HeaderValue};
use serde::Deserialize;
use serde_json::{Value, json};

use super::keys::{AUTHORIZATION, PREFIX, secret};
use super::options::{Options, column_name};
use super::remote::{self, Endpoint, Protocol, wrong_count};
use super::{Access, network};

pub struct KServe {
    /// The name of the one tensor with all inputs. Without it, each column is a tensor.
    matrix: Option<String>,
    /// Of floating-point tensors.
    datatype: &'static str,
    inputs: Vec<Column>,
    outputs: Vec<String>,
}

#[derive(Deserialize)]
struct Response {
    outputs: Vec<Tensor>,
}

#[derive(Deserialize)]
struct Tensor {
    name: String,
    #[serde(default)]
    shape: Vec<i64>,
    data: Value,
}

pub fn load(options: &Options, access: &Access) -> Result<Arc<dyn Model>, String> {
    let address = options.required("endpoint")?;
    if address.contains("/v2/models/") {
        return Err("'endpoint' must end before /v2/models. Name the model in 'model-name'".into());
    }
    let mut path = vec!["v2", "models", options.required("model-name")?];
    path.extend(
        options
            .get("model-version")
            .into_iter()
            .flat_map(|version| ["versions", version]),
    );
    path.push("infer");
    let (model, mut headers) = (&options.declaration.name, typed("application/json"));
    if let Some(secret) = secret(access.props, model, AUTHORIZATION) {
        let mut value = HeaderValue::from_bytes(secret.as_bytes())
            .map_err(|_| format!("{PREFIX}{model}.{AUTHORIZATION} is not a valid header value"))?;
        value.set_sensitive(true);
        headers.insert(header::AUTHORIZATION, value);
    }
    let endpoint = Endpoint {
        url: network::url(address, path, access)?,
        headers,
        signer: None,
    };
    remote::load(endpoint, KServe::new(options)?, options, access)
}

impl KServe {
    pub fn new(options: &Options) -> Result<KServe, String> {
        let inputs = options.declaration.inputs.clone();
        let matrix = match options.one_of("input-format", ["matrix", "columns"])? {
            "matrix" if inputs.iter().any(|column| column.ty == Type::Text) => {
                return Err("a STRING input needs 'input-format' = 'columns'".into());
            }
            "matrix" => Some(options.get("input-name").unwrap_or("input-0").to_owned()),
            _ => options
                .refuse(&["input-name"], "to the input format matrix")
                .map(|()| None)?,
        };
        Ok(KServe {
            matrix,
            datatype: options.one_of("datatype", ["FP64", "FP32"])?,
            inputs,
            outputs: options
                .declaration
                .outputs
                .iter()
                .map(column_name)
                .collect(),
        })
    }
}

fn number(datum: &Datum) -> Value {
    match datum {
        Datum::Boolean(flag) => f64::from(*flag).into(),
        other => other.as_f64().into(),
    }
}

/// A tensor's data may be nested.
fn flatten(data: Value, values: &mut Vec<Option<String>>) {
    match data {
        Value::Array(items) => items.into_iter().for_each(|item| flatten(item, values)),
        Value::Null => values.push(None),
        Value::String(text) => values.push(Some(text)),
        other => values.push(Some(other.to_string())),
    }
}

impl Protocol for KServe {
    fn encode(&self, rows: &[Row]) -> Vec<u8> {
        let tensor = |name: &str, shape: &[usize], datatype: &str, data: Value| json!({"name": name, "shape": shape, "datatype": datatype, "data": data});
        let of_column = |(index, column): (usize, &Column)| {
            let datatype = match column.ty {
                Type::Text => "BYTES",
                Type::Integer => "INT64",
                Type::Boolean => "BOOL",
                _ => self.datatype,
            };
            let data = rows.iter().map(|row| match &row[index] {
                Datum::Text(text) => Value::from(text.as_str()),
                Datum::Integer(integer) => Value::from(*integer),
                Datum::Boolean(flag) => Value::from(*flag),
                other => number(other),
            });
            tensor(
                &column_name(column),
                &[rows.len()],
                datatype,
                data.collect(),
            )
        };
        let request = match &self.matrix {
            Some(name) => {
                let (shape, data) = ([rows.len(), self.inputs.len()], rows.iter().flatten());
                json!({"inputs": [tensor(name, &shape, self.datatype, data.map(number).collect())]})
            }
            None => {
                let inputs: Value = self.inputs.iter().enumerate().map(of_column).collect();
                // KServe and MLServer then build a data frame.
                json!({"parameters": {"content_type": "pd"}, "inputs": inputs})
            }
        };
        request.to_string().into_bytes()
    }

    fn decode(&self, body: &[u8], rows: usize) -> Result<Vec<Option<String>>, String> {
        let response = serde_json::from_slice::<Response>(body);
        let mut tensors = response
            .map_err(|_| "the response is not one of KServe's v2 protocol")?
            .outputs;
        let position = |tensor: &Tensor| self.outputs.iter().position(|name| *name == tensor.name);
        if tensors.iter().filter_map(position).count() == self.outputs.len() {
            tensors.retain(|tensor| position(tensor).is_some());
            tensors.sort_by_key(position);
        }
        for (index, tensor) in tensors.iter().enumerate() {
            if position(tensor).is_some_and(|position| position != index) {
                let name = &tensor.name;
                return Err(format!(
                    "the response has `{name}` at another position than OUTPUT, and lacks other columns. \
                     Name every column after its tensor"
                ));
            }
            if matches!(tensor.shape[..], [first, _, ..] if first != rows as i64) {
                return Err(format!(
                    "a tensor's first dimension is {}, but the request has {rows} rows",
                    tensor.shape[0]
                ));
            }
        }
        let tensors = Vec::from_iter(tensors.into_iter().map(|tensor| {
            let mut values = Vec::new();
            flatten(tensor.data, &mut values);
            values
        }));
        let count = tensors.iter().map(Vec::len).sum();
        if count != rows * self.outputs.len() || tensors.iter().any(|t| t.len() % rows != 0) {
            return Err(wrong_count(count, rows, self.outputs.len()));
        }
        let mut values = Vec::with_capacity(count);
        for row in 0..rows {
            for tensor in &tensors {
                let width = tensor.len() / rows;
                values.extend_from_slice(&tensor[row * width..][..width]);
            }
        }
        Ok(values)
    }

    fn model_status(&self, answer: &Answer) -> Option<u16> {
        Some(answer.status)
    }
}
