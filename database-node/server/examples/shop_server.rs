//! A custom server with a schema, a view and an API written in Rust, and a client that calls it.
//!
//! `cargo run -p pliantdb-server --example shop_server` starts the server, runs the client, and exits.

#![allow(clippy::print_stdout, reason = "an example prints its results")]

use std::error::Error;

use pliantdb_client::{AsyncClient, Options};
use pliantdb_server::config::{Inputs, Settings};
use pliantdb_server::{
    Api, Collection, Connection, DocumentId, Emit, Map, Reduce, Schema, Server, StorageConnection, View,
};
use serde::{Deserialize, Serialize};

#[derive(Schema)]
#[schema(name = "shop", collections = [Order])]
struct Shop;

#[derive(Debug, Serialize, Deserialize, Collection)]
#[collection(name = "orders", views = [ByCountry])]
struct Order {
    country: String,
    cents: u64,
}

/// Sales per country. The server maintains this view for all clients.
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

/// Requests a discount. The rule runs on the server, where clients cannot change it.
#[derive(Debug, Serialize, Deserialize, Api)]
#[api(name = "discount", response = u64, error = String)]
struct Discount {
    country: String,
}

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let directory = tempfile::tempdir()?;
    // A long-running program would read its settings from flags and environment variables, as pliant-node does.
    let any_port = || Some("127.0.0.1:0".to_owned());
    let settings = Settings::load(
        Inputs {
            data: Some(directory.path().join("data")),
            listen: any_port(),
            quic_listen: any_port(),
            admin_listen: any_port(),
            ..Inputs::default()
        },
        None,
    )?;
    let server = Server::builder(settings)
        .schema::<Shop>()
        .api(|database, request: Discount| {
            let sold = database.view::<ByCountry>().key(&request.country).reduce();
            match sold.map_err(|error| error.to_string())? {
                sold if sold >= 10_000 => Ok(15),
                sold => Err(format!("{sold} cents are not enough for a discount")),
            }
        })
        .start()
        .await?;
    let (address, fingerprint) = (server.addresses().quic, server.fingerprint());
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let serving = tokio::spawn(server.run(async {
        let _ = stopped.await;
    }));

    let url = format!("pliant://{address}?fingerprint={fingerprint}");
    let shop = AsyncClient::connect(&url, Options::default()).await?;
    let shop = shop.create_database::<Shop>("shop").await?;
    for (country, cents) in [("FR", 7_500), ("FR", 4_000), ("UK", 900)] {
        let country = country.to_owned();
        shop.collection::<Order>()
            .insert(Order { country, cents })
            .await?;
    }
    for country in ["FR", "UK"] {
        let country = country.to_owned();
        let discount = shop
            .call(&Discount {
                country: country.clone(),
            })
            .await?;
        println!("{country}: {discount:?}");
    }
    assert_eq!(shop.view::<ByCountry>().reduce().await?, 12_400);

    drop(shop);
    let _ = stop.send(());
    serving.await??;
    Ok(())
}
