//! A function for the server's tests. It writes a document, and then does what its parameter `action` says.

use std::hint::black_box;
use std::time::Duration;

use pliantdb::function::database;
use serde_json::{Value, json};

wit_bindgen::generate!({ world: "function", path: "../../../functions/wit" });

struct Probe;

impl Guest for Probe {
    fn handle(parameters: String, user: String) -> Result<String, Failure> {
        let parameters: Value = serde_json::from_str(&parameters).unwrap();
        let (action, argument) = (
            parameters["action"].as_str().unwrap(),
            parameters["argument"].as_str().unwrap_or_default(),
        );
        database::insert("calls", &json!({"action": action}).to_string());
        Ok(match action {
            "user" => user,
            "count" => {
                let count = database::get("counters", "a").map_or(0, |count| count.parse().unwrap()) + 1;
                database::put("counters", "a", &count.to_string());
                database::get("counters", "a").unwrap()
            }
            "delete" => {
                database::delete("counters", argument);
                json!(database::get("counters", argument)).to_string()
            }
            "get" => json!(database::get(argument, "a")).to_string(),
            "query" => database::query(argument, "{}"),
            "claim" => {
                let is_free = !database::query("gates", "{}").contains(argument);
                if is_free {
                    database::insert("gates", &json!({"name": argument}).to_string());
                }
                is_free.to_string()
            }
            "wait" => {
                while !database::query("gates", "{}").contains(argument) {
                    std::thread::sleep(Duration::from_millis(50));
                }
                "true".to_owned()
            }
            "sandbox" => json!([
                std::fs::read(argument).is_ok(),
                std::net::TcpStream::connect(argument).is_ok(),
                std::env::vars().count()
            ])
            .to_string(),
            "verbose" => {
                for line in 0..1000 {
                    // Padding the unbuffered stream would call the host once per character.
                    let padded = format!("{line:0100}");
                    eprintln!("{padded}");
                }
                assert!(argument.is_empty(), "{argument}");
                "true".to_owned()
            }
            "reject" => return Err(Failure::Rejected(argument.to_owned())),
            "retry" => return Err(Failure::Retry(argument.to_owned())),
            "loop" => loop {
                black_box(());
            },
            "sleep" => loop {
                std::thread::sleep(Duration::from_secs(3600));
            },
            "allocate" => black_box(vec![1_u8; 100 << 20]).len().to_string(),
            "flood" => "1".repeat(2 << 20),
            "garble" => r#"1],"next":[1"#.to_owned(),
            _ => panic!("unknown action {action}"),
        })
    }
}

export!(Probe);
