//! The schema and custom APIs that the tests use.

use pliantdb_core::{Api, Collection, Connection, DocumentId, Emit, Error, Map, Reduce, Schema, View};
use pliantdb_storage::{Apis, Database};
use serde::{Deserialize, Serialize};

#[derive(Schema)]
#[schema(name = "shop", collections = [User, Order, Invoice, Page])]
pub struct Shop;

/// A customer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Collection)]
#[collection(name = "users", views = [ByCountry, ByAge, ByEmail, Words])]
pub struct User {
    /// The email address, which is unique.
    pub email: String,
    /// The country of residence.
    pub country: String,
    /// The age in years.
    pub age: u32,
}

impl User {
    #[must_use]
    pub fn new(email: &str, country: &str, age: u32) -> Self {
        Self {
            email: email.to_owned(),
            country: country.to_owned(),
            age,
        }
    }
}

/// A lazy view that counts users by country.
#[derive(View)]
#[view(collection = User, name = "by-country", key = String, value = u64, reduce)]
pub struct ByCountry;

impl Map for ByCountry {
    fn map(_: &DocumentId, user: &User, emit: &mut Emit<Self>) {
        emit.entry(user.country.clone(), 1);
    }
}

impl Reduce for ByCountry {
    fn reduce(counts: &[u64]) -> u64 {
        counts.iter().sum()
    }
}

/// An eager view of users by age, which sums the ages.
#[derive(View)]
#[view(collection = User, name = "by-age", key = u32, value = u64, policy = eager, reduce)]
pub struct ByAge;

impl Map for ByAge {
    fn map(_: &DocumentId, user: &User, emit: &mut Emit<Self>) {
        emit.entry(user.age, u64::from(user.age));
    }
}

impl Reduce for ByAge {
    fn reduce(ages: &[u64]) -> u64 {
        ages.iter().sum()
    }
}

/// A unique view of email addresses. Empty addresses are not indexed.
#[derive(View)]
#[view(collection = User, name = "by-email", key = String, policy = unique)]
pub struct ByEmail;

impl Map for ByEmail {
    fn map(_: &DocumentId, user: &User, emit: &mut Emit<Self>) {
        if !user.email.is_empty() {
            emit.entry(user.email.clone(), ());
        }
    }
}

/// A lazy view with one entry for each word of the country's name, including repeated words.
#[derive(View)]
#[view(collection = User, name = "words", key = String, value = u64, reduce)]
pub struct Words;

impl Map for Words {
    fn map(_: &DocumentId, user: &User, emit: &mut Emit<Self>) {
        for word in user.country.split_whitespace() {
            emit.entry(word.to_owned(), 1);
        }
    }
}

impl Reduce for Words {
    fn reduce(counts: &[u64]) -> u64 {
        counts.iter().sum()
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Collection)]
#[collection(name = "orders")]
pub struct Order {
    /// The ID of the buyer.
    pub user: DocumentId,
    pub item: String,
}

/// A document with a natural ID.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Collection)]
#[collection(name = "invoices", id = u64, natural_id = number)]
pub struct Invoice {
    /// The natural ID.
    pub number: u64,
    /// The amount.
    pub total: i64,
}

/// A document with a name.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Collection)]
#[collection(name = "pages", named_by = title)]
pub struct Page {
    /// Its name.
    pub title: String,
    pub text: String,
}

/// A custom API.
#[derive(Debug, Serialize, Deserialize, Api)]
#[api(name = "greet", response = String, error = GreetError)]
pub struct Greet {
    pub name: String,
}

#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum GreetError {
    /// The name is empty.
    Nameless,
}

/// Handles [`Greet`].
///
/// # Errors
/// [`GreetError`] if the name is empty.
pub fn greet(_: &Database, request: Greet) -> Result<String, GreetError> {
    match request.name.as_str() {
        "" => Err(GreetError::Nameless),
        name => Ok(format!("Hello {name}")),
    }
}

/// A custom API that reads and writes its database.
#[derive(Debug, Serialize, Deserialize, Api)]
#[api(name = "enrol", response = u64, error = String)]
pub struct Enrol {
    /// The new user's email address, which must be unique.
    pub email: String,
}

/// Inserts a [`User`], publishes the address on the topic `users.new`, and returns the number of users.
///
/// # Errors
/// The database's error, as a string.
pub fn enrol(database: &Database, request: Enrol) -> Result<u64, String> {
    let enrol = || {
        let user = database
            .collection()
            .insert(User::new(&request.email, "de", 36))?;
        database.publish("users.new", &user.contents.email)?;
        database.collection::<User>().list().count()
    };
    enrol().map_err(|error: Error| error.to_string())
}

/// All custom APIs of the tests.
#[must_use]
pub fn apis() -> Apis {
    Apis::default().with(greet).with(enrol)
}

/// A server builder that accepts schemas. A server needs them to run their views.
pub trait Register: Sized {
    #[must_use]
    fn schema<S: Schema>(self) -> Self;
}

/// Registers all schemas of the tests, older versions first.
pub fn register<R: Register>(server: R) -> R {
    server
        .schema::<Shop>()
        .schema::<crate::views::later::Shop>()
        .schema::<Order>()
        .schema::<crate::views::panicking::Note>()
}
