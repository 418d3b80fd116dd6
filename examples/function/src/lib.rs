//! A template for PliantDB functions. Build it with `cargo build --release --target wasm32-wasip2`.
//!
//! This one adds an amount to an account. `wit/function.wit` describes what a function can call.

use std::time::Duration;

use pliantdb::function::database;
use serde::{Deserialize, Serialize};

wit_bindgen::generate!({ world: "function" });

/// The endpoint has validated these, and filled in their defaults.
#[derive(Deserialize)]
struct Parameters {
    account: String,
    amount: i64,
    seconds: u64,
}

#[derive(Default, Serialize, Deserialize)]
struct Account {
    balance: i64,
}

struct Deposit;

impl Guest for Deposit {
    fn handle(parameters: String, _user: String) -> Result<String, Failure> {
        let Parameters {
            account: id,
            amount,
            seconds,
        } = serde_json::from_str(&parameters)?;
        let mut account = match database::get("accounts", &id) {
            Some(stored) => serde_json::from_str(&stored)?,
            None => Account::default(),
        };
        let balance = account
            .balance
            .checked_add(amount)
            .filter(|balance| *balance >= 0);
        account.balance = balance
            .ok_or_else(|| Failure::Rejected(format!("the balance of {id} is {}", account.balance)))?;
        let account = serde_json::to_string(&account)?;
        database::put("accounts", &id, &account);
        // Stands in for slow work. Nothing is committed until the function returns.
        std::thread::sleep(Duration::from_secs(seconds));
        Ok(account)
    }
}

impl From<serde_json::Error> for Failure {
    fn from(error: serde_json::Error) -> Self {
        Self::Rejected(error.to_string())
    }
}

export!(Deposit);
