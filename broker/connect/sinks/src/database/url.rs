//! Reads a JDBC URL. No error quotes it, because it can hold a password.

use super::sql::Dialect;

const REDSHIFT_DOMAINS: [&str; 2] = [
    ".redshift.amazonaws.com",
    ".redshift-serverless.amazonaws.com",
];

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Host {
    /// A name or an IP address, without brackets.
    pub name: String,
    pub port: u16,
}

#[derive(Debug, PartialEq, Eq)]
pub struct JdbcUrl {
    pub dialect: Dialect,
    pub hosts: Vec<Host>,
    /// Empty for the database that has the user's name.
    pub database: String,
    pub parameters: Vec<(String, String)>,
}

impl Host {
    pub fn parse(text: &str, default_port: u16) -> Result<Host, String> {
        let (name, port) = match text.rsplit_once(':') {
            Some((name, port)) if !text.ends_with(']') => {
                (name, port.parse().ok().filter(|port| *port > 0))
            }
            _ => (text, Some(default_port)),
        };
        let ipv6 = name.strip_prefix('[').and_then(|n| n.strip_suffix(']'));
        let is_valid = match ipv6 {
            Some(address) => address.parse::<std::net::Ipv6Addr>().is_ok(),
            None => name
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || b"-_.".contains(&b)),
        };
        let name = match ipv6.unwrap_or(name) {
            "" => "localhost",
            name => name,
        };
        match port.filter(|_| is_valid) {
            Some(port) => Ok(Host {
                name: name.to_ascii_lowercase(),
                port,
            }),
            None if text.contains('@') => {
                Err("give the user and password as parameters or keys, not before the host".into())
            }
            None => Err("expected HOST or HOST:PORT".into()),
        }
    }
}

impl std::fmt::Display for Host {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self.name.contains(':') {
            true => write!(f, "[{}]:{}", self.name, self.port),
            false => write!(f, "{}:{}", self.name, self.port),
        }
    }
}

fn decoded(text: &str) -> String {
    let pair = format!("={}", text.replace('&', "%26"));
    let values = form_urlencoded::parse(pair.as_bytes());
    values.map(|(_, value)| value.into_owned()).collect()
}

impl JdbcUrl {
    pub fn parse(url: &str) -> Result<JdbcUrl, String> {
        let scheme = url
            .strip_prefix("jdbc:")
            .and_then(|rest| rest.split_once(':'));
        let (mut dialect, port, separators, rest): (_, _, &[char], _) = match scheme {
            Some(("postgresql", rest)) => (Dialect::Postgres, 5432, &['&'], rest),
            Some(("redshift", rest)) if rest.starts_with("iam:") => {
                return Err("IAM login is not supported; use a database user and password".into());
            }
            Some(("redshift", rest)) => (Dialect::Redshift, 5439, &['&', ';'], rest),
            _ => {
                return Err(
                    "the URL must begin with jdbc:postgresql: or jdbc:redshift:. For other \
                            databases, run the JDBC connector on Apache Kafka Connect"
                        .into(),
                );
            }
        };
        let ends_address = |c| c == '?' || separators.contains(&c);
        let (address, query) = rest.split_once(ends_address).unwrap_or((rest, ""));
        let (hosts, database) = match address.strip_prefix("//") {
            Some(address) => address.split_once('/').unwrap_or((address, "")),
            None => ("", address.trim_start_matches('/')),
        };
        let hosts = hosts.split(',').map(|host| Host::parse(host, port));
        let hosts = hosts.collect::<Result<Vec<_>, _>>()?;
        // PostgreSQL's driver is often pointed at Redshift.
        if REDSHIFT_DOMAINS
            .iter()
            .any(|domain| hosts[0].name.contains(domain))
        {
            dialect = Dialect::Redshift;
        }
        let parameters = query.split(separators).filter(|pair| !pair.is_empty());
        let parameters = parameters.map(|pair| match pair.split_once('=') {
            Some((name, value)) => Ok((name.to_owned(), decoded(value))),
            None if pair == "ssl" => Ok((pair.to_owned(), "true".to_owned())),
            None => Err("a parameter has no value; write & in a password as %26".to_owned()),
        });
        Ok(JdbcUrl {
            dialect,
            hosts,
            database: decoded(database),
            parameters: parameters.collect::<Result<_, _>>()?,
        })
    }
}
