//! `pliant-node` with a custom schema and API. It has the same commands, settings and protocols, and can be used as a
//! database image on Kubernetes.
//!
//! `cargo run -p pliantdb-server --example shop_node -- serve --data ./data` serves until it receives a signal.

use std::process::ExitCode;

use pliantdb_server::{
    Api, Collection, Connection, Database, DocumentId, Emit, Error, Map, Reduce, Schema, View,
};
use serde::{Deserialize, Serialize};

/// glibc's allocator retains much more memory under load.
#[global_allocator]
static ALLOCATOR: pliantdb_allocator::Jemalloc = pliantdb_allocator::Jemalloc;

#[derive(Schema)]
#[schema(name = "shop", collections = [Order])]
struct Shop;

#[derive(Debug, Serialize, Deserialize, Collection)]
#[collection(name = "orders", views = [ByCountry])]
struct Order {
    country: String,
    cents: u64,
}

/// Sales per country.
#[derive(View)]
#[view(collection = Order, name = "by-country", key = String, value = u64, reduce)]
struct ByCountry;

impl Map for ByCountry {
    fn map(_: &DocumentId, order: &Order, emit: &mut Emit<Self>) {
        emit.entry(order.country.clone(), order.cents);
    }
}

impl Reduce for ByCountry {
    fn reduce(cents: &[u64]) -> u64 {
        cents.iter().sum()
    }
}

/// Records a sale: `curl --json '{"country": "FR", "cents": 700}' localhost:6480/api/shop/sell`.
#[derive(Debug, Serialize, Deserialize, Api)]
#[api(name = "sell", response = u64, error = String)]
struct Sell {
    country: String,
    cents: u64,
}

/// Stores the order, publishes it on the topic `sales`, and returns the country's total sales.
fn sell(database: &Database, Sell { country, cents }: Sell) -> Result<u64, String> {
    let sell = || {
        let order = Order {
            country: country.clone(),
            cents,
        };
        let order = database.collection().insert(order)?;
        database.publish("sales", &order.contents)?;
        database.view::<ByCountry>().key(&country).reduce()
    };
    sell().map_err(|error: Error| error.to_string())
}

fn main() -> ExitCode {
    pliantdb_server::main(|server| server.schema::<Shop>().api(sell))
}
