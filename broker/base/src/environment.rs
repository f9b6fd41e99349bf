//! Maps environment variables to configuration keys, as Kafka's container image does (KIP-975).

/// The key that a variable with this prefix sets; `None` for other variables and for service links.
pub fn key_with_prefix(prefix: &str, variable: &str, value: &str) -> Option<String> {
    let name = variable
        .strip_prefix(prefix)
        .filter(|name| !name.is_empty())?;
    (!is_service_link(variable, value)).then(|| decode(name))
}

fn decode(name: &str) -> String {
    let mut key = String::with_capacity(name.len());
    let mut rest = name;
    while !rest.is_empty() {
        let (part, len) = if rest.starts_with("___") {
            ('-', 3)
        } else if rest.starts_with("__") {
            ('_', 2)
        } else if rest.starts_with('_') {
            ('.', 1)
        } else {
            let c = rest.chars().next().expect("rest is not empty");
            (c.to_ascii_lowercase(), c.len_utf8())
        };
        key.push(part);
        rest = &rest[len..];
    }
    key
}

/// Kubernetes and Docker links describe a service called `kafka` to every container beside it, in
/// variables such as `KAFKA_SERVICE_HOST`, `KAFKA_PORT=tcp://10.0.0.1:9092` and
/// `KAFKA_PORT_9092_TCP_ADDR`.
fn is_service_link(variable: &str, value: &str) -> bool {
    if variable.ends_with("_SERVICE_HOST")
        || variable.ends_with("_SERVICE_PORT")
        || variable.contains("_SERVICE_PORT_")
    {
        return true;
    }
    let scheme = ["tcp://", "udp://", "sctp://"]
        .iter()
        .any(|s| value.starts_with(s));
    if variable.ends_with("_PORT") && scheme {
        return true;
    }
    let Some((_, rest)) = variable.rsplit_once("_PORT_") else {
        return false;
    };
    let mut parts = rest.split('_');
    let number = parts
        .next()
        .is_some_and(|p| !p.is_empty() && p.bytes().all(|b| b.is_ascii_digit()));
    number && matches!(parts.next(), Some("TCP" | "UDP" | "SCTP"))
}
