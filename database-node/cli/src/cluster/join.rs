//! `pliant-node cluster join`.

use std::net::IpAddr;

use pliantdb_core::admin::{ENCRYPTED, JoinToken, NewJoinToken};
use serde_json::json;

use super::connection::{AdminArgs, parse_json};
use crate::failure::Failure;
use crate::output::Output;

#[derive(Debug, clap::Args)]
pub(crate) struct JoinArgs {
    /// Name of the new node [default: its host name]
    #[arg(long, value_name = "NAME")]
    name: Option<String>,

    /// Time until the token expires, at most 168h
    #[arg(long, value_name = "DURATION", default_value = "1h")]
    lifetime: String,

    #[command(flatten)]
    admin: AdminArgs,
}

/// Creates a join token and prints the command that uses it.
pub(super) fn run(args: &JoinArgs, out: Output) -> Result<(), Failure> {
    let request = NewJoinToken {
        lifetime: Some(args.lifetime.clone()),
    };
    let admin = args.admin.connect()?;
    let join_token = admin.send("POST", "/join-tokens", Some(json!(request)))?;
    let join_token: JoinToken = parse_json(&join_token)?;
    let status = admin.status()?;
    let mut http_addresses = status.nodes.iter().filter_map(|node| node.http.as_deref());
    let serves_remote_clients = http_addresses
        .any(|address| !is_loopback(address.split_once("://").map_or(address, |(_, rest)| rest)));
    let command = command(&join_token, args.name.as_deref(), serves_remote_clients);
    out.note(&format!(
        "the token is valid for one node until {}; run this on the new node's host:",
        join_token.expires
    ));
    if status
        .nodes
        .iter()
        .any(|node| node.attributes.contains_key(ENCRYPTED))
    {
        out.note(
            "the cluster uses encryption at rest: also give the new node a master key with --master-key-file",
        );
    }
    out.result(
        &command,
        &json!({"token": join_token.token, "seeds": join_token.seeds, "expires": join_token.expires, "command": command}),
    )
}

fn is_loopback(address: &str) -> bool {
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let host = host.trim_matches(['[', ']']);
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|host| host.is_loopback())
}

/// The command for the new node. The token goes in an environment variable, because other users of the host can see
/// arguments. `serves_remote_clients` says whether the existing nodes listen beyond loopback.
fn command(join_token: &JoinToken, name: Option<&str>, serves_remote_clients: bool) -> String {
    // If all seeds are loopback addresses, the whole cluster runs on one host.
    let mut listen = if join_token.seeds.iter().all(|seed| is_loopback(seed)) {
        "--nodes-listen 127.0.0.1:0".to_owned()
    } else {
        "--nodes-listen 0.0.0.0:6482 --advertise \"$(hostname)\"".to_owned()
    };
    if serves_remote_clients {
        listen.push_str(" --listen 0.0.0.0:6480 --quic-listen 0.0.0.0:6481");
    }
    let name = name
        .map(|name| format!(" --node-name {}", quoted(name)))
        .unwrap_or_default();
    let (token, seeds) = (&join_token.token, join_token.seeds.join(","));
    format!("PLIANT_JOIN_TOKEN={token} pliant-node serve {listen}{name} --join {seeds}")
}

/// Quotes a word for a POSIX shell.
fn quoted(word: &str) -> String {
    let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte);
    if !word.is_empty() && word.bytes().all(is_plain) {
        word.to_owned()
    } else {
        format!("'{}'", word.replace('\'', "'\\''"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn builds_join_command() {
        let join_token = |seeds: &[&str]| JoinToken {
            token: "pliant-join-v1.abc".to_owned(),
            seeds: seeds.iter().map(|seed| (*seed).to_owned()).collect(),
            expires: String::new(),
        };
        assert_eq!(
            command(&join_token(&["127.0.0.1:7", "[::1]:8"]), Some("b"), false),
            "PLIANT_JOIN_TOKEN=pliant-join-v1.abc pliant-node serve --nodes-listen 127.0.0.1:0 --node-name b --join \
             127.0.0.1:7,[::1]:8"
        );
        assert_eq!(
            command(&join_token(&["db-1:6482"]), None, true),
            "PLIANT_JOIN_TOKEN=pliant-join-v1.abc pliant-node serve --nodes-listen 0.0.0.0:6482 --advertise \"$(hostname)\" \
             --listen 0.0.0.0:6480 --quic-listen 0.0.0.0:6481 --join db-1:6482"
        );
        assert_eq!(quoted("it's"), "'it'\\''s'");
    }
}
