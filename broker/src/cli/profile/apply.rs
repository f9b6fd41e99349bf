//! `--profile`: gives the connection options of any command their defaults from a profile.

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, Command};
use ottla_admin::{Error, Result};

use super::store::{self, Properties};
use super::{BROKERS, CONNECT_URL, METRICS_URL, REGISTRY_URL};

pub const VARIABLE: &str = "OTTLA_PROFILE";
const OPTION: &str = "profile";
const CLIENT_FILE: &str = "command-config";

/// Adds the option to the commands that connect to something.
pub fn with_option(program: Command) -> Command {
    let option = Arg::new(OPTION)
        .long(OPTION)
        .global(true)
        .value_name("NAME")
        .help_heading("Common options")
        .help("Connect with the addresses and the login of this profile [default: $OTTLA_PROFILE]");
    program.mut_subcommands(|noun| match takes_client_file(&noun) {
        true => noun.arg(option.clone()),
        false => noun,
    })
}

fn takes_client_file(command: &Command) -> bool {
    command
        .get_arguments()
        .any(|arg| arg.get_long() == Some(CLIENT_FILE))
        || command.get_subcommands().any(takes_client_file)
}

/// Parses the command line, a second time if it selects a profile. Exits on a usage error.
pub fn matches(program: Command) -> Result<ArgMatches> {
    let program = with_option(program);
    let matches = program.clone().get_matches();
    let Some((noun, mut verb)) = matches.subcommand() else {
        return Ok(matches);
    };
    while let Some((_, inner)) = verb.subcommand() {
        verb = inner;
    }
    let has = |id: &str| verb.try_contains_id(id).unwrap_or(false);
    let is_given = |id: &str| has(id) && verb.value_source(id) == Some(ValueSource::CommandLine);
    let name = match verb.try_get_one::<String>(OPTION).ok().flatten() {
        Some(_) if is_given("command_config") => {
            return Err(Error::invalid(
                "a profile is a client file. Use --profile or --command-config",
            ));
        }
        Some(name) => Some(name.clone()),
        // A profile's login goes to another cluster only if the command line names both.
        None if ["command_config", "bootstrap_server", "url"]
            .into_iter()
            .any(is_given) =>
        {
            None
        }
        None if !connects(&program, &matches) => None,
        None => std::env::var(VARIABLE).ok().filter(|name| !name.is_empty()),
    };
    let Some(name) = name else {
        return Ok(matches);
    };
    let mut properties = store::read(&name)?;
    let required = match noun {
        "connector" if has("url") && !is_given("url") => Some(CONNECT_URL),
        "schema" if !is_given("registry_url") => Some(REGISTRY_URL),
        "connector" | "schema" => None,
        _ => Some(BROKERS).filter(|_| !is_given("bootstrap_server")),
    };
    let path = store::path(&name)?.display().to_string();
    if let Some(key) = required.filter(|key| !properties.contains_key(*key)) {
        return Err(Error::invalid(format!(
            "profile {name} has no {key}. Add it to {path}"
        )));
    }
    properties.insert(CLIENT_FILE.to_owned(), path);
    // The defaults are in effect until the process ends.
    let properties: &'static Properties = Box::leak(Box::new(properties));
    Ok(with_defaults(program, properties).get_matches())
}

/// Whether the chosen verb, or a noun above it, takes a client file.
fn connects(command: &Command, matches: &ArgMatches) -> bool {
    let inner = |(name, matches)| {
        command
            .find_subcommand(name)
            .is_some_and(|c| connects(c, matches))
    };
    command
        .get_arguments()
        .any(|arg| arg.get_long() == Some(CLIENT_FILE))
        || matches.subcommand().is_some_and(inner)
}

fn with_defaults(command: Command, properties: &'static Properties) -> Command {
    let command = command.mut_args(|arg| {
        let key = match arg.get_long() {
            Some(CLIENT_FILE) => CLIENT_FILE,
            // Without a default, the option is read from the client file or enables something.
            Some("bootstrap-server") if !arg.get_default_values().is_empty() => BROKERS,
            Some("url" | "connect-url") => CONNECT_URL,
            Some("registry-url") => REGISTRY_URL,
            Some("metrics-url") => METRICS_URL,
            _ => return arg,
        };
        match properties.get(key).map(String::as_str) {
            // As for Confluent's serializers, this key can be a list.
            Some(list) if key == REGISTRY_URL => {
                arg.default_value(list.split(',').next().unwrap_or(list))
            }
            Some(value) => arg.default_value(value),
            None => arg,
        }
    });
    command.mut_subcommands(|inner| with_defaults(inner, properties))
}
